//! Newest applied state, for readers.

use std::collections::VecDeque;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::Compacted;
use crate::object::Revision;
use crate::sabotage::invariant;
use crate::state::root::Root;
use crate::state::view::View;

/// Number of old revisions whose views are kept: lists that are read in pages need the same one for every page.
const MAX_OLD_VIEWS: usize = 8;

/// Time of the newest log entry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogTime {
    /// Milliseconds since the Unix epoch, by the clock of the leader that created the entry.
    pub ms: u64,
    /// When this member applied it.
    pub applied_at: Instant,
}

/// State that readers see.
pub(crate) struct Published {
    log_time: Mutex<Option<LogTime>>,
    root: ArcSwap<Root>,
    /// Views of old revisions, the last one used at the end. All are within the history, which has their objects.
    old_views: Mutex<VecDeque<View>>,
    applied: watch::Sender<u64>,
    expiry: watch::Sender<Option<u64>>,
}

impl Published {
    pub(crate) fn new() -> Arc<Published> {
        let applied = watch::Sender::new(0);
        let expiry = watch::Sender::new(None);
        Arc::new(Published {
            log_time: Mutex::default(),
            root: ArcSwap::default(),
            old_views: Mutex::default(),
            applied,
            expiry,
        })
    }

    /// Returns the newest state.
    pub(crate) fn root(&self) -> Arc<Root> {
        self.root.load_full()
    }

    /// Returns the state at exactly `revision`. Undoes all changes since, unless this revision was read recently.
    pub(crate) fn view_at(&self, revision: Revision) -> Result<View, Compacted> {
        let root = self.root();
        if revision < root.oldest_revision || revision > root.revision {
            return Err(root.compacted(revision));
        }
        if revision == root.revision {
            return Ok(root.view());
        }
        let mut old_views = self.old_views.lock();
        let found = old_views.iter().position(|view| view.revision == revision);
        if let Some(view) = found.and_then(|index| old_views.remove(index)) {
            old_views.push_back(view.clone());
            return Ok(view);
        }
        drop(old_views);
        let view = root.view_at(revision)?;
        let mut old_views = self.old_views.lock();
        if old_views.len() >= MAX_OLD_VIEWS {
            old_views.pop_front();
        }
        old_views.push_back(view.clone());
        Ok(view)
    }

    /// Returns the time of the newest log entry; `None` before any.
    pub(crate) fn log_time(&self) -> Option<LogTime> {
        *self.log_time.lock()
    }

    /// Returns the index of the last entry whose effect is in [`Published::root`], as it changes.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Returns when the next object expires, in milliseconds since the Unix epoch, as it changes.
    pub(crate) fn expiry(&self) -> watch::Receiver<Option<u64>> {
        self.expiry.subscribe()
    }

    /// Replaces the newest state.
    pub(crate) fn publish(&self, root: &Root) {
        let before = self.root.load().revision;
        let revision = root.revision;
        invariant!(revision >= before, "revision {revision} is published after {before}");
        let newest = root.history.back().map_or(root.oldest_revision, |change| change.revision);
        invariant!(
            (root.oldest_revision..=revision).contains(&newest),
            "the history of {revision} ends at {newest}"
        );
        let mut log_time = self.log_time.lock();
        if log_time.map_or(0, |log| log.ms) < root.clock_ms {
            *log_time = Some(LogTime { ms: root.clock_ms, applied_at: Instant::now() });
        }
        drop(log_time);
        self.root.store(Arc::new(root.clone()));
        self.old_views.lock().retain(|view| view.revision >= root.oldest_revision);
        self.expiry.send_if_modified(|next| {
            let changed = *next != root.next_expiry_ms;
            *next = root.next_expiry_ms;
            changed
        });
        self.applied.send_replace(root.applied_index());
    }
}
