//! Records for every running member: the leader it reports, a checksum of its state at each revision, its committed log
//! entries, and all events.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use store::{Consistency, EventKind, Object, View, WatchError, WatchItem, WatchRequest};

use super::process::RunningMember;
use super::world::World;
use crate::history::{self, Token, What};

/// Part of the message of a member whose state differs.
pub const OTHER_OBJECTS: &str = "other objects than the majority";

/// Interval at which state and log are recorded.
const LOOK: Duration = Duration::from_millis(1_000);

/// Starts recording a member, until its process is killed.
pub fn start(world: &Arc<World>, running: &RunningMember) {
    let spawn = |task: futures::future::BoxFuture<'static, ()>| {
        let end = running.process.end.clone();
        tokio::spawn(async move {
            end.run_until_cancelled(task).await;
        });
    };
    spawn(Box::pin(follow_leader(world.clone(), running.clone())));
    spawn(Box::pin(follow_state(world.clone(), running.clone())));
    spawn(Box::pin(follow_log(world.clone(), running.clone())));
    spawn(Box::pin(follow_events(world.clone(), running.clone())));
}

async fn follow_leader(world: Arc<World>, running: RunningMember) {
    let mut leadership = running.store.leadership();
    let start = world.id();
    loop {
        let now = *leadership.borrow_and_update();
        if let Some(leader) = now.leader {
            let member = running.process.member;
            world.record(What::Leader { member, start, leader, term: now.term });
        }
        if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Checksum over all objects of a view.
fn hash_of(view: &View) -> u64 {
    let mut hash = 0u64;
    let mut add = |bytes: &[u8]| {
        for part in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..part.len()].copy_from_slice(part);
            hash = (hash.rotate_left(7) ^ u64::from_le_bytes(word)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        }
    };
    for object in view.range("", None) {
        add(object.key.as_bytes());
        add(&object.revision.to_le_bytes());
        add(&object.create_revision.to_le_bytes());
        add(&object.value.bytes());
    }
    hash
}

/// Records the state at every new revision, at most the last 200 per interval, and that the member has other objects
/// than the majority.
async fn follow_state(world: Arc<World>, running: RunningMember) {
    let member = running.process.member;
    let mut seen = 0;
    let mut was_wrong = false;
    loop {
        let is_wrong = running.store.status().healthy.is_err_and(|problem| problem.contains(OTHER_OBJECTS));
        if is_wrong && !std::mem::replace(&mut was_wrong, true) {
            world.problem(format!("member {member} has {OTHER_OBJECTS}"));
        }
        if let Ok(view) = running.store.view(Consistency::Local).await {
            let newest = view.revision();
            if newest < seen {
                world.problem(format!("revision of member {member} went back from {seen} to {newest}"));
            }
            for revision in (seen + 1).max(newest.saturating_sub(200))..newest {
                if let Ok(view) = running.store.view_at(revision) {
                    world.record(What::State { member, revision, hash: hash_of(&view) });
                }
            }
            if newest > seen {
                world.record(What::State { member, revision: newest, hash: hash_of(&view) });
            }
            seen = newest;
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// Records applied entries: these are committed.
async fn follow_log(world: Arc<World>, running: RunningMember) {
    let member = running.process.member;
    let mut seen = 0;
    loop {
        let applied = running.store.status().applied;
        if applied > seen
            && let Ok(records) = running.store.log(seen + 1, applied + 1).await
        {
            for record in records {
                let index = record.index;
                let term = record.term;
                let check = u64::from(record.check);
                world.record(What::Log { member, index, term, check });
            }
            seen = applied;
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// Records all events, with one watch of all keys at a time.
async fn follow_events(world: Arc<World>, running: RunningMember) {
    let mut from = 0;
    loop {
        let prefix = "/".to_owned();
        let request = WatchRequest { prefix: prefix.clone(), from, field: None };
        let mut stream = match running.store.watch(request) {
            Ok(stream) => stream,
            Err(WatchError::Compacted(compacted)) => {
                from = compacted.oldest;
                continue;
            }
            Err(WatchError::NoQuorum { .. }) => {
                tokio::time::sleep(LOOK).await;
                continue;
            }
        };
        let watch = world.id();
        world.record(What::Watch { watch, member: running.process.member, prefix, from, node: None });
        while let Some(item) = stream.next().await {
            if running.process.is_killed() {
                return;
            }
            match item {
                Ok(item) => from = record_item(&world, watch, &item).max(from),
                Err(end) => {
                    world.record(What::End { watch, reason: end.to_string(), whole: false });
                    if end == store::WatchEnd::Shutdown {
                        return;
                    }
                }
            }
        }
        from = from.saturating_sub(1);
    }
}

/// Records an item of a watch and returns its revision.
pub fn record_item(world: &World, watch: u64, item: &WatchItem) -> u64 {
    match item {
        WatchItem::Progress(revision) => {
            world.record(What::Progress { watch, revision: *revision });
            *revision
        }
        WatchItem::Event(event) => {
            if event.object.revision != event.revision {
                world.problem(format!(
                    "event of revision {} contains an object of another revision",
                    event.revision
                ));
            }
            world.record(What::Event(history::Event {
                watch,
                revision: event.revision,
                key: event.object.key.to_string(),
                delete: event.kind == EventKind::Delete,
                token: token_of(&event.object),
                previous: event.previous.as_deref().map(token_of),
                epoch: event.object.field("epoch").map(str::to_owned),
            }));
            event.revision
        }
    }
}

/// Token in an object's value; 0 if there is none.
#[must_use]
pub fn token_of(object: &Object) -> Token {
    let value = object.value.bytes();
    let text = String::from_utf8_lossy(&value);
    let digits = text.split_once("\"token\":").map(|(_, rest)| rest.split(',').next().unwrap_or(""));
    digits.and_then(|digits| digits.parse().ok()).unwrap_or(0)
}
