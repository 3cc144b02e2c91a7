//! Lock of a data directory. The store shares it with its disk operations, which can outlast the store.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Keeps the directory locked while it exists.
pub(crate) struct LockGuard {
    // Dropped in this order.
    _file: Box<dyn Send + Sync>,
    _released: DropGuard,
}

/// The store's share of the lock.
pub(crate) struct DirectoryLock {
    guard: Mutex<Option<Arc<LockGuard>>>,
    released: CancellationToken,
}

impl DirectoryLock {
    /// Takes over a locked file.
    pub(crate) fn new(file: Box<dyn Send + Sync>) -> Arc<DirectoryLock> {
        let released = CancellationToken::new();
        let guard = LockGuard { _file: file, _released: released.clone().drop_guard() };
        Arc::new(DirectoryLock { guard: Mutex::new(Some(Arc::new(guard))), released })
    }

    /// Returns another share, or `None` if the store has given up its own.
    pub(crate) fn share(&self) -> Option<Arc<LockGuard>> {
        self.guard.lock().clone()
    }

    /// Gives up the store's share, and returns when the last disk operation has ended.
    pub(crate) async fn release(&self) {
        self.guard.lock().take();
        self.released.cancelled().await;
    }
}
