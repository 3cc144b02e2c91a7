//! Compares the records with the catalog: at the start, when the leadership of this server changes, when somebody has deleted a
//! record, and every hour.
//!
//! The leader counts the hours for which a volume has been deleted with its monotonic clock. After [`KEEP_HOURS`], each server
//! deletes its backups of that volume. A volume that exists keeps its backups, even if it stops asking for new ones.

use std::collections::BTreeSet;
use std::time::Duration;

use backup::Storage;
use base::Backoff;
use futures::{FutureExt, StreamExt};
use tokio::sync::watch;
use tokio::time::Instant;

use super::catalog::{self, Synced};
use super::runs::deletion;
use super::state::ServerState;
use crate::error::VolumeError;
use crate::kinds::{ATTACHED, Record, split_attached};

const HOUR: Duration = Duration::from_secs(3600);
const RETRY: Backoff = Backoff::exact(Duration::from_secs(2), Duration::from_secs(300));
/// Interval at which a restored cluster looks for a target that it has not seen yet.
const SEARCH: Duration = Duration::from_secs(10);
pub(super) const KEEP_HOURS: u64 = 30 * 24;

pub(super) async fn run(state: &ServerState, mut leads: watch::Receiver<bool>) {
    let (started, mut has_seen_target) = (Instant::now(), false);
    let mut counted = started;
    let mut retry = RETRY;
    let mut losses = state.records.losses();
    loop {
        let is_leader = *leads.borrow_and_update();
        let counts_hour = is_leader && counted.elapsed() >= HOUR;
        if counts_hour {
            counted = Instant::now();
        }
        let mut delay = HOUR;
        if is_leader || !state.is_shared() {
            match scan(state, counts_hour).await {
                Ok(is_present) => {
                    has_seen_target |= is_present;
                    retry.reset();
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot compare the backups of volumes with their records");
                    delay = retry.next_delay();
                }
            }
            if !has_seen_target && (state.membership)().was_restored {
                delay = delay.min(SEARCH.max(started.elapsed() / 10));
            }
        }
        tokio::select! {
            Ok(()) = leads.changed() => counted = Instant::now(),
            Some(()) = losses.next() => while losses.next().now_or_never().flatten().is_some() {},
            () = tokio::time::sleep(delay) => {}
        }
    }
}

/// Returns the volumes that have an entry or an origin in the directory of a cluster.
async fn stored_volumes(root: &Storage) -> Result<BTreeSet<String>, VolumeError> {
    let files = [root.below("catalog").walk().await?, root.below("origins").walk().await?].concat();
    let names = files.iter().filter_map(|file| file.name.split('/').next());
    // Names become paths.
    Ok(names.filter(|name| api::formats::names::subdomain(name).is_empty()).map(str::to_owned).collect())
}

/// Visits all volumes with a backup or a record, and returns the first error, or else whether the target exists.
pub(super) async fn scan(state: &ServerState, counts_hour: bool) -> Result<bool, VolumeError> {
    let is_present = state.label().await?.is_some();
    let mut volumes = if is_present { stored_volumes(&state.root()?).await? } else { BTreeSet::new() };
    volumes.extend(state.records.cached().iter().map(|record| record.volume.clone()));
    volumes.retain(|name| api::formats::names::subdomain(name).is_empty() && split_attached(name).is_none());
    state.revisions.lock().retain(|name, _| volumes.contains(name) || split_attached(name).is_some());
    let mut result = Ok(());
    if !volumes.is_empty() {
        let running = running_servers(state).await?;
        for volume in &volumes {
            let visited = async {
                age(state, compare(state, volume, &running).await?.record, &running, counts_hour).await
            };
            result = result.and(visited.await);
        }
    }
    result.map(|()| is_present)
}

async fn running_servers(state: &ServerState) -> Result<Vec<String>, VolumeError> {
    Ok(state.servers().await?.into_iter().map(|server| server.name).collect())
}

/// Creates the records that the cluster lacks, as after a restore.
pub async fn discover(state: &ServerState) -> Result<(), VolumeError> {
    if state.label().await?.is_none() {
        return Ok(());
    }
    for volume in stored_volumes(&state.root()?).await? {
        if state.records.cached_one(&volume).volume.is_empty() {
            catalog::sync(state, &volume, &[]).await?;
        }
    }
    Ok(())
}

/// Brings the records of some volumes up to date, before a backup is chosen. Returns the ID of this server's target, if that exists.
pub async fn refresh(state: &ServerState, volumes: &[String]) -> Result<Option<String>, VolumeError> {
    let running = running_servers(state).await?;
    for volume in volumes.iter().filter(|name| api::formats::names::subdomain(name).is_empty()) {
        if let Some(id) = compare(state, volume, &running).await?.unreadable {
            return Err(VolumeError::Entry { volume: volume.clone(), id });
        }
    }
    Ok(state.label().await?.map(|label| label.id))
}

/// Reads the catalog of an attached target into records. Returns the number of its volumes, and the problems of single ones. Fails
/// if each has one.
pub async fn read_attached(
    state: &ServerState,
    target: &str,
) -> Result<(usize, Vec<VolumeError>), VolumeError> {
    let prefix = format!("{ATTACHED}{target}.");
    state.label_of(&prefix).await?;
    let mut repositories = BTreeSet::new();
    for volume in stored_volumes(&state.root_of(&prefix)?.0).await? {
        repositories.insert(format!("{prefix}{volume}"));
    }
    let (count, mut problems) = (repositories.len(), Vec::new());
    let recorded = state.records.cached().into_iter().map(|record| record.volume.clone());
    repositories.extend(recorded.filter(|name| name.starts_with(&prefix)));
    for repository in repositories {
        let record = state.records.cached_one(&repository);
        let servers = Vec::from_iter(record.backups.iter().map(|backup| backup.server.clone()));
        let volume = repository[prefix.len()..].to_owned();
        match catalog::sync(state, &repository, &servers).await {
            Ok(synced) => problems.extend(synced.unreadable.map(|id| VolumeError::Entry { volume, id })),
            Err(error) => problems.push(error),
        }
    }
    if problems.len() >= count.max(1) { Err(problems.swap_remove(0)) } else { Ok((count, problems)) }
}

/// Syncs a record, and marks the backups that only a removed server has.
async fn compare(state: &ServerState, volume: &str, running: &[String]) -> Result<Synced, VolumeError> {
    let known = state.records.cached_one(volume);
    let servers = known.backups.iter().map(|backup| backup.server.clone());
    let absent =
        Vec::from_iter(servers.filter(|name| !running.contains(name) && *name != state.options.server));
    let Synced { mut record, unreadable } = catalog::sync(state, volume, &absent).await?;
    // If as many servers run as there are members, the absent ones are none.
    let are_removed = !state.is_shared()
        && split_attached(volume).is_none()
        && running.len() >= (state.membership)().ids.len();
    if are_removed && record.backups.iter().any(|backup| !backup.is_lost && absent.contains(&backup.server)) {
        let mark = |record: &mut Record| {
            record.backups.iter_mut().for_each(|backup| backup.is_lost |= absent.contains(&backup.server));
        };
        record = state.records.update(volume, mark).await?;
    }
    Ok(Synced { record, unreadable })
}

async fn age(
    state: &ServerState,
    mut record: Record,
    running: &[String],
    counts_hour: bool,
) -> Result<(), VolumeError> {
    let volume = record.volume.clone();
    let exists = state.caches.volumes.get("", &volume).is_some();
    if (exists && record.deleted_hours > 0) || (!exists && counts_hour) {
        let count = |record: &mut Record| {
            record.deleted_hours = if exists { 0 } else { record.deleted_hours.saturating_add(1) };
        };
        record = state.records.update(&volume, count).await?;
    }
    if record.deleted_hours > KEEP_HOURS
        && (counts_hour || record.backups.iter().any(|backup| state.is_own(backup)))
        && let Some(left) = deletion::remove(state, &volume).await?
        // An absent server creates the record again when it returns.
        && !left.backups.iter().any(|backup| backup.is_available() && running.contains(&backup.server))
    {
        state.records.delete(&volume).await?;
    }
    Ok(())
}
