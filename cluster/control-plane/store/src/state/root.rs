//! One immutable state of the store, shared by all readers.
//!
//! A value can be kept as a delta of its previous version, or of one of its two neighbours by key within its resource and namespace.
//! A base stays in memory while a delta refers to it, even after its own object was deleted or moved to a file.

use std::sync::Arc;

use imbl::{OrdMap, Vector};

use crate::common::member::MemberId;
use crate::common::version::{CLUSTER_VERSION_KEY, Version};
use crate::error::Compacted;
use crate::object::{EventKind, Object, PREFETCH_DISTANCE, Revision};
use crate::raft::{LogId, StoredMembership};
use crate::state::view::View;

/// All objects, by key.
pub(crate) type Objects = OrdMap<Arc<str>, Arc<Object>>;

/// Iterates over objects whose values are all going to be read.
pub(crate) fn prefetched(objects: &Objects) -> impl Iterator<Item = &Arc<Object>> {
    let mut ahead = objects.values().skip(PREFETCH_DISTANCE);
    objects.values().inspect(move |_| ahead.next().into_iter().for_each(|object| object.value.prefetch()))
}

/// One change of one object in the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Change {
    pub revision: Revision,
    /// Time of the change, by the log's clock.
    pub at_ms: u64,
    pub kind: EventKind,
    pub object: Arc<Object>,
    pub previous: Option<Arc<Object>>,
}

/// Longest time between two changes that counts, in milliseconds. A longer time is an outage, a jump of a clock, or an
/// idle cluster with a small history: see [`crate::Store::needs_writes`].
const MAX_PAUSE_MS: u64 = 10_000;

/// Number of changes that the history retains whatever their age, if their size permits it.
pub(super) const MIN_CHANGES: usize = 1000;
/// Size of the history, in bytes, that an idle store may keep.
const IDLE_HISTORY_BYTES: u64 = 32 << 20;

impl Change {
    /// Returns the time since the change before this one, in milliseconds, without pauses.
    pub(crate) fn ms_since(&self, before: &Change) -> u64 {
        self.at_ms.saturating_sub(before.at_ms).min(MAX_PAUSE_MS)
    }

    /// Size in bytes of the values that only the history references because of this change.
    pub(crate) fn history_bytes(&self) -> u64 {
        let previous = self.previous.as_ref().map_or(0, |p| p.memory_bytes());
        let deleted = if self.kind == EventKind::Delete { self.object.memory_bytes() } else { 0 };
        previous + deleted
    }
}

/// All objects at one revision: starting point for reconstructing earlier revisions.
#[derive(Debug, Clone)]
pub(crate) struct Checkpoint {
    pub revision: Revision,
    pub objects: Objects,
}

/// State after a log entry.
#[derive(Debug, Clone, Default)]
pub(crate) struct Root {
    /// Last applied entry.
    pub applied: Option<LogId>,
    pub membership: StoredMembership,
    pub revision: Revision,
    /// Log clock, in milliseconds since the Unix epoch.
    pub clock_ms: u64,
    pub objects: Objects,
    /// Size of all objects in bytes.
    pub bytes: u64,
    /// All changes after `oldest_revision`, oldest first.
    pub history: Vector<triomphe::Arc<Change>>,
    /// Size in bytes of the values that only the history references.
    pub history_bytes: u64,
    /// Time between the oldest and the newest change of the history, in milliseconds, without pauses.
    pub history_ms: u64,
    /// Oldest revision that can be read, and from which watches can start.
    pub oldest_revision: Revision,
    pub checkpoints: Vector<Checkpoint>,
    /// Expiry time of the next object that expires.
    pub next_expiry_ms: Option<u64>,
}

impl Root {
    /// Returns the log index of the membership, if `member` is part of it.
    pub(crate) fn membership_index(&self, member: MemberId) -> Option<u64> {
        self.membership.get_node(&member)?;
        self.membership.log_id().as_ref().map(|id| id.index)
    }

    /// Returns the index of the last applied entry; 0 before any.
    pub(crate) fn applied_index(&self) -> u64 {
        self.applied.as_ref().map_or(0, |id| id.index)
    }

    /// Returns the cluster version.
    pub(crate) fn cluster_version(&self) -> Version {
        let stored = self.objects.get(CLUSTER_VERSION_KEY);
        let stored =
            stored.and_then(|object| Version::parse(std::str::from_utf8(&object.value.bytes()).ok()?));
        stored.unwrap_or(Version::FIRST)
    }

    /// Returns true if small changes would free memory by pushing others out of the history.
    pub(crate) fn has_large_history(&self) -> bool {
        self.history.len() > MIN_CHANGES || self.history_bytes > IDLE_HISTORY_BYTES
    }

    pub(crate) fn view(&self) -> View {
        View { revision: self.revision, clock_ms: self.clock_ms, objects: self.objects.clone() }
    }

    pub(crate) fn compacted(&self, requested: Revision) -> Compacted {
        Compacted { requested, oldest: self.oldest_revision, newest: self.revision }
    }

    /// Returns the state at exactly `revision`: the nearest later checkpoint, with the changes after `revision`
    /// undone.
    pub(crate) fn view_at(&self, revision: Revision) -> Result<View, Compacted> {
        if revision < self.oldest_revision || revision > self.revision {
            return Err(self.compacted(revision));
        }
        let next = position_after(self.checkpoints.len(), |i| self.checkpoints[i].revision < revision);
        let (from, mut objects) = match self.checkpoints.get(next) {
            Some(checkpoint) => (checkpoint.revision, checkpoint.objects.clone()),
            None => (self.revision, self.objects.clone()),
        };
        let first = self.position_after(revision);
        let last = self.position_after(from);
        for index in (first..last).rev() {
            let change = &self.history[index];
            match &change.previous {
                Some(previous) => objects.insert(previous.key.clone(), previous.clone()),
                None => objects.remove(&change.object.key),
            };
        }
        Ok(View { revision, clock_ms: self.clock_ms, objects })
    }

    /// Returns the index in the history of the first change after `revision`.
    pub(crate) fn position_after(&self, revision: Revision) -> usize {
        let len = self.history.len();
        let is_before = |index: usize| self.history[index].revision <= revision;
        // Most revisions have one change.
        let guess = len.saturating_sub(self.revision.saturating_sub(revision) as usize);
        let mut distance = 0;
        loop {
            let (low, high) = (guess.saturating_sub(distance), len.min(guess + distance));
            if (low == 0 || is_before(low - 1)) && (high == len || !is_before(high)) {
                return low + position_after(high - low, |offset| is_before(low + offset));
            }
            distance = 4 * distance + 2;
        }
    }
}

/// Returns the number of leading indexes for which `before` holds, by binary search.
fn position_after(len: usize, before: impl Fn(usize) -> bool) -> usize {
    let mut low = 0;
    let mut high = len;
    while low < high {
        let middle = low + (high - low) / 2;
        if before(middle) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}
