//! Application of log entries: deterministic, without a clock. The only I/O is reading the value of a deleted object.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use crate::common::codec;
use crate::common::member::MemberId;
use crate::error::Rejection;
use crate::object::{Applied, EventKind, Head, Object, Pairs, Revision, expiry, spliced};
use crate::raft::{
    Batch, Body, Entry, OpRef, Payload, PreconditionRef, Proposal, PutRef, StoredMembership, Ticket, TxnRef,
};
use crate::sabotage::{self, Sabotage, invariant};
use crate::state::changed_keys::ChangedKeys;
use crate::state::deltas::share_value;
use crate::state::root::{Change, Checkpoint, MIN_CHANGES, Root};

/// Minimum number of changes between two checkpoints of the history. A large store has as many changes between
/// them as objects: undoing these costs no more than listing the objects, and a checkpoint keeps a copy of every
/// tree node changed since.
const CHECKPOINT_CHANGES: u64 = 4096;

/// Name of the field that a lease precondition compares.
const EPOCH_FIELD: &str = "epoch";

/// Retention limits of the history.
#[derive(Debug, Clone)]
pub(crate) struct HistoryLimits {
    /// Time during which the cluster ran: pauses do not count.
    pub window: Duration,
    pub changes: usize,
    pub bytes: u64,
}

/// Result of applying one proposal.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// Applied or rejected now.
    Done(Result<Applied, Rejection>),
    /// Applied before, or already settled by its proposer: nothing was changed.
    Duplicate,
}

/// Applied proposals of one start of one member, for deduplication.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Session {
    pub boot: u64,
    /// All lower numbers are settled.
    pub floor: u64,
    /// Applied proposals at or above the floor.
    pub applied: BTreeSet<u64>,
}

impl Session {
    /// Records the proposal; returns whether it is new.
    fn record(&mut self, ticket: &Ticket) -> bool {
        if ticket.boot < self.boot {
            return false;
        }
        if ticket.boot > self.boot {
            *self = Session { boot: ticket.boot, ..Session::default() };
        }
        if ticket.floor > self.floor {
            self.floor = ticket.floor;
            while self.applied.first().is_some_and(|seq| *seq < ticket.floor) {
                self.applied.pop_first();
            }
        }
        (ticket.seq >= self.floor && self.applied.insert(ticket.seq))
            || sabotage::is(Sabotage::RepeatedTicketApplied)
    }
}

/// State with the indexes that only its changes need; readers see [`State::root`].
#[derive(Debug, Clone, Default)]
pub(crate) struct State {
    pub root: Root,
    pub sessions: BTreeMap<MemberId, Session>,
    /// Expiry times, with the keys of the objects.
    pub expiries: BTreeSet<(u64, Arc<str>)>,
    /// Recorded while snapshots are incremental.
    pub changed_keys: Option<ChangedKeys>,
}

impl State {
    /// Applies one log entry, and reports the outcome of each proposal from this start of the member.
    pub(crate) fn apply_entry(
        &mut self,
        entry: &Entry,
        boot: u64,
        mut done: impl FnMut(Ticket, Outcome),
    ) -> io::Result<()> {
        let applied = self.root.applied;
        let next = entry.log_id;
        invariant!(
            applied.is_none_or(|id| id.index + 1 == next.index),
            "entry {next} is applied after {applied:?}"
        );
        match &entry.payload {
            Payload::Blank => {}
            Payload::Membership(membership) => {
                self.root.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
            }
            Payload::Normal(command) => {
                let batch = Batch::decode(command).map_err(io::Error::other)?;
                for raw in &batch.proposals {
                    let proposal: Proposal<'_> = codec::decode(raw.0).map_err(io::Error::other)?;
                    if sabotage::is(Sabotage::AppliedTwiceAfterRestart)
                        && boot > 1
                        && entry.log_id.index.is_multiple_of(32)
                    {
                        let mut again: Proposal<'_> = codec::decode(raw.0).map_err(io::Error::other)?;
                        again.ticket.member = 0;
                        self.apply(batch.now_ms, &again);
                    }
                    let outcome = self.apply(batch.now_ms, &proposal);
                    self.checkpoint();
                    done(proposal.ticket, outcome);
                }
            }
        }
        self.root.applied = Some(entry.log_id);
        // So rarely that the cost for each entry is constant.
        let size = (self.root.objects.len() + self.root.history.len()).next_power_of_two();
        if cfg!(debug_assertions) && next.index.is_multiple_of(size as u64 / 4 + 1) {
            self.assert_consistent();
        }
        Ok(())
    }

    /// Compares the sizes and indexes with the objects and the history.
    fn assert_consistent(&self) {
        let root = &self.root;
        let objects = || root.objects.values();
        let history = || root.history.iter();
        invariant!(
            root.bytes == objects().map(|object| object.memory_bytes()).sum::<u64>(),
            "wrong size of the objects"
        );
        invariant!(
            root.history_bytes == history().map(|change| change.history_bytes()).sum::<u64>(),
            "wrong size of the history"
        );
        invariant!(
            objects().all(|object| object.revision <= root.revision),
            "an object is newer than its state"
        );
        invariant!(history().is_sorted_by_key(|change| change.revision), "the history is out of order");
        let expiries = objects().filter_map(|object| Some((object.expires_ms?.get(), object.key.clone())));
        invariant!(self.expiries == expiries.collect(), "wrong expiry times");
    }

    /// Applies one proposal, at the time in its entry.
    pub(crate) fn apply(&mut self, now_ms: u64, proposal: &Proposal<'_>) -> Outcome {
        self.root.clock_ms = self.root.clock_ms.max(now_ms);
        let session = self.sessions.entry(proposal.ticket.member).or_default();
        if !session.record(&proposal.ticket) {
            return Outcome::Duplicate;
        }
        match &proposal.body {
            Body::Txn(txn) => Outcome::Done(self.apply_txn(txn)),
            Body::Expire { before_ms, limit } => {
                self.expire(*before_ms, *limit);
                Outcome::Done(Ok(Applied { revision: self.root.revision, objects: Vec::new() }))
            }
        }
    }

    fn apply_txn(&mut self, txn: &TxnRef<'_>) -> Result<Applied, Rejection> {
        for (index, precondition) in txn.preconditions.iter().enumerate() {
            let checked = self.check(index as u32, precondition);
            if checked.is_err() && sabotage::is(Sabotage::RejectedApplied) {
                self.apply_ops(txn);
            }
            checked?;
        }
        for op in &txn.ops {
            if let OpRef::Delete { key } = op
                && !self.root.objects.contains_key(*key)
            {
                return Err(Rejection::Conflict {
                    precondition: None,
                    key: (*key).to_owned(),
                    current: None,
                });
            }
        }
        Ok(self.apply_ops(txn))
    }

    fn apply_ops(&mut self, txn: &TxnRef<'_>) -> Applied {
        let reused = sabotage::is(Sabotage::RevisionReused) && self.root.revision % 64 == 63;
        let revision = self.root.revision + u64::from(!reused);
        self.root.revision = revision;
        let mut objects = Vec::with_capacity(txn.ops.len());
        for op in &txn.ops {
            if sabotage::is(Sabotage::TransactionSplit) && !objects.is_empty() {
                break;
            }
            let done = match op {
                OpRef::Put(put) => Some(self.put(revision, put)),
                OpRef::Delete { key } => self.delete(revision, key),
            };
            objects.extend(done);
        }
        Applied { revision, objects }
    }

    fn check(&self, index: u32, precondition: &PreconditionRef<'_>) -> Result<(), Rejection> {
        let conflict = |key: &str, current: Option<&Arc<Object>>| Rejection::Conflict {
            precondition: Some(index),
            key: key.to_owned(),
            current: current.map(|object| object.revision),
        };
        match precondition {
            PreconditionRef::Absent { key } => match self.root.objects.get(*key) {
                None => Ok(()),
                found => Err(conflict(key, found)),
            },
            PreconditionRef::AtRevision { .. } if sabotage::is(Sabotage::PreconditionIgnored) => Ok(()),
            PreconditionRef::Lease { .. } if sabotage::is(Sabotage::EpochIgnored) => Ok(()),
            PreconditionRef::AtRevision { key, revision } => match self.root.objects.get(*key) {
                Some(object) if object.revision == *revision => Ok(()),
                found => Err(conflict(key, found)),
            },
            PreconditionRef::Lease { key, epoch } => {
                let current = self.root.objects.get(*key).and_then(|lease| lease.field(EPOCH_FIELD));
                if current == Some(*epoch) {
                    return Ok(());
                }
                let current = current.map(str::to_owned);
                Err(Rejection::StaleEpoch { precondition: index, key: (*key).to_owned(), current })
            }
        }
    }

    fn put(&mut self, revision: Revision, put: &PutRef<'_>) -> Arc<Object> {
        let expires_ms = put.ttl_ms.map(|ttl| expiry(self.root.clock_ms, ttl));
        // A single lookup in the tree, as most puts replace an existing object.
        let (object, previous) = match self.root.objects.get_mut(put.key) {
            Some(slot) => {
                let object = Arc::new(object_of(revision, put, Some(slot), expires_ms));
                let previous = std::mem::replace(slot, object.clone());
                (object, Some(previous))
            }
            None => {
                let object = Arc::new(object_of(revision, put, None, expires_ms));
                self.root.objects.insert(object.key.clone(), object.clone());
                (object, None)
            }
        };
        self.record_change(Change {
            revision,
            at_ms: self.root.clock_ms,
            kind: EventKind::Put,
            object: object.clone(),
            previous,
        });
        object
    }

    fn delete(&mut self, revision: Revision, key: &str) -> Option<Arc<Object>> {
        let previous = self.root.objects.get(key)?.clone();
        let object = Arc::new(previous.with_revision(revision));
        self.apply_change(Change {
            revision,
            at_ms: self.root.clock_ms,
            kind: EventKind::Delete,
            object: object.clone(),
            previous: Some(previous),
        });
        Some(object)
    }

    /// Deletes expired objects. Every deletion has its own revision, so that a watcher can resume between any two
    /// of them.
    fn expire(&mut self, before_ms: u64, limit: u32) {
        let due = self.expiries.iter().take_while(|(at_ms, _)| *at_ms <= before_ms);
        let due: Vec<_> = due.take(limit as usize).cloned().collect();
        due.iter()
            .filter_map(|(_, key)| self.root.objects.get(key))
            .for_each(|object| object.value.prefetch());
        for (at_ms, key) in due {
            self.root.revision += 1;
            if self.delete(self.root.revision, &key).is_none() {
                self.expiries.remove(&(at_ms, key));
            }
        }
    }

    /// Applies a change to objects, sizes, expiry times and history together. Also replays the history of a
    /// snapshot.
    pub(crate) fn apply_change(&mut self, change: Change) {
        match change.kind {
            EventKind::Put => {
                self.root.objects.insert(change.object.key.clone(), change.object.clone());
            }
            EventKind::Delete => {
                self.root.objects.remove(&change.object.key);
            }
        }
        self.record_change(change);
    }

    /// Updates sizes, expiry times and history after a change of the objects.
    fn record_change(&mut self, change: Change) {
        let root = &mut self.root;
        share_value(&root.objects, &change.object, change.previous.as_ref());
        if let Some(previous) = &change.previous {
            root.bytes -= previous.memory_bytes();
            if let Some(at_ms) = previous.expires_ms {
                self.expiries.remove(&(at_ms.get(), previous.key.clone()));
            }
        }
        if change.kind == EventKind::Put {
            root.bytes += change.object.memory_bytes();
            if let Some(at_ms) = change.object.expires_ms {
                self.expiries.insert((at_ms.get(), change.object.key.clone()));
            }
        }
        root.next_expiry_ms = self.expiries.first().map(|(at_ms, _)| *at_ms);
        root.history_bytes += change.history_bytes();
        root.history_ms += root.history.back().map_or(0, |last| change.ms_since(last));
        root.history.push_back(triomphe::Arc::new(change));
    }

    /// Inserts or replaces an object of a snapshot's oldest revision, without history.
    pub(crate) fn load_object(&mut self, object: Arc<Object>) {
        share_value(&self.root.objects, &object, None);
        let expiry = object.expires_ms.map(|at_ms| (at_ms.get(), object.key.clone()));
        self.root.bytes += object.memory_bytes();
        let replaced = self.root.objects.insert(object.key.clone(), object);
        self.forget_loaded(replaced);
        self.expiries.extend(expiry);
        self.root.next_expiry_ms = self.expiries.first().map(|(at_ms, _)| *at_ms);
    }

    /// Removes such an object, if it exists.
    pub(crate) fn unload_object(&mut self, key: &str) {
        let removed = self.root.objects.remove(key);
        self.forget_loaded(removed);
        self.root.next_expiry_ms = self.expiries.first().map(|(at_ms, _)| *at_ms);
    }

    fn forget_loaded(&mut self, object: Option<Arc<Object>>) {
        let Some(object) = object else { return };
        self.root.bytes -= object.memory_bytes();
        if let Some(at_ms) = object.expires_ms {
            self.expiries.remove(&(at_ms.get(), object.key.clone()));
        }
    }

    /// Adds a checkpoint if enough has changed. Called between proposals, never within one.
    pub(crate) fn checkpoint(&mut self) {
        let root = &mut self.root;
        let last = root.checkpoints.back().map_or(root.oldest_revision, |c| c.revision);
        let interval = CHECKPOINT_CHANGES.max(root.objects.len() as u64);
        if root.revision >= last + interval {
            let checkpoint = Checkpoint { revision: root.revision, objects: root.objects.clone() };
            root.checkpoints.push_back(checkpoint);
        }
    }

    /// Continues from a later revision, without the history up to it.
    pub(crate) fn reset_history(&mut self, revision: Revision) {
        let root = &mut self.root;
        root.revision = revision;
        root.oldest_revision = revision;
        root.history.clear();
        root.history_bytes = 0;
        root.history_ms = 0;
        root.checkpoints.clear();
        self.changed_keys = None;
    }

    /// Removes history that exceeds the retention limits.
    pub(crate) fn trim_history(&mut self, limits: &HistoryLimits) {
        let root = &mut self.root;
        let window_ms = limits.window.as_millis() as u64;
        while let Some(first) = root.history.front() {
            let are_few = root.history.len() <= MIN_CHANGES && !sabotage::is(Sabotage::HistoryByAgeOnly);
            let is_recent = root.history_ms <= window_ms || are_few;
            if is_recent && root.history.len() <= limits.changes && root.history_bytes <= limits.bytes {
                break;
            }
            self.changed_keys.iter_mut().for_each(|keys| keys.record(first));
            root.oldest_revision = first.revision;
            root.history_bytes -= first.history_bytes();
            root.history_ms -= root.history.get(1).map_or(0, |second| second.ms_since(first));
            root.history.pop_front();
        }
        while root.checkpoints.front().is_some_and(|c| c.revision < root.oldest_revision) {
            root.checkpoints.pop_front();
        }
    }
}

/// Returns the object that a put creates, given the one that it replaces.
fn object_of(
    revision: Revision,
    put: &PutRef<'_>,
    old: Option<&Arc<Object>>,
    expires_ms: Option<NonZeroU64>,
) -> Object {
    let (value, splice) = match put.splice_at {
        Some(at) => {
            let (head, tail) = put.value.0.split_at((at as usize).min(put.value.0.len()));
            let (value, range) = spliced(head, tail, revision);
            (value, Some(range))
        }
        None => (put.value.0.into(), None),
    };
    let head = Head {
        key: old.map_or_else(|| Arc::from(put.key), |o| o.key.clone()),
        revision,
        create_revision: old.map_or(revision, |o| o.create_revision),
        expires_ms,
    };
    Object {
        head,
        value,
        labels: old
            .and_then(|old| unchanged(&old.labels, &put.labels))
            .unwrap_or_else(|| Pairs::new(put.labels.iter().copied())),
        fields: old
            .and_then(|old| unchanged(&old.fields, &put.fields))
            .unwrap_or_else(|| Pairs::with_interned_names(put.fields.iter().copied())),
        splice,
    }
}

/// Returns the pairs of the previous version of an object if they equal the new ones, so that both share them.
fn unchanged(old: &Pairs, new: &[(&str, &str)]) -> Option<Pairs> {
    let new = new.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()));
    old.iter_bytes().eq(new).then(|| old.clone())
}
