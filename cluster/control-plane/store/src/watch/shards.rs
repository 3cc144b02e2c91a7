//! Data that is split among several mutexes, so that no lock is shared by all watches.

use crate::common::locks::{Mutex, MutexGuard};

const SHARDS: usize = 16;

/// Values with one mutex each.
#[derive(Default)]
pub(super) struct Shards<T>([Mutex<T>; SHARDS]);

impl<T> Shards<T> {
    /// Locks the shard of a key.
    pub(super) fn lock(&self, key: u64) -> MutexGuard<'_, T> {
        self.0[key as usize % SHARDS].lock()
    }

    /// Locks one shard after the other.
    pub(super) fn each(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        self.0.iter().map(Mutex::lock)
    }
}
