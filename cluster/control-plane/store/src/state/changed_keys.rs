//! Keys of the objects that an incremental snapshot has to write.

use std::sync::Arc;

use super::root::{Change, Root};
use crate::object::Revision;

/// Keys of the changes after a revision that have left the history.
#[derive(Debug, Clone)]
pub(crate) struct ChangedKeys {
    pub since: Revision,
    /// Not a set, which would slow down each write. A key is repeated only if its object is created again.
    keys: Vec<Arc<str>>,
}

impl ChangedKeys {
    pub(crate) fn since(revision: Revision) -> ChangedKeys {
        ChangedKeys { since: revision, keys: Vec::new() }
    }

    /// Records a change that leaves the history.
    pub(super) fn record(&mut self, change: &Change) {
        let is_first = change.previous.as_ref().is_none_or(|previous| previous.revision <= self.since);
        if is_first && change.revision > self.since {
            self.keys.push(change.object.key.clone());
        }
    }

    /// Returns the keys that changed up to the oldest revision of `root`, sorted.
    pub(crate) fn until_oldest_revision(mut self, root: &Root) -> Vec<Arc<str>> {
        // The history can still have a part of the transaction of that revision.
        for change in root.history.iter().take_while(|change| change.revision <= root.oldest_revision) {
            self.record(change);
        }
        self.keys.sort_unstable();
        self.keys.dedup();
        self.keys
    }
}
