//! The place where an addition records writes in their own transactions.

use std::sync::Arc;

use api::json::Value;
use futures::future::BoxFuture;
use store::{Op, Put, Txn};

use crate::served::ServedCell;
use crate::storage::{Object, Store, View, WriteError};
use crate::write::{Stored, TxnAdditions, Write};

/// Adds an entry about a change to its transaction. No write may fail because of its entry.
pub trait WriteRecorder: Send + Sync {
    /// Returns the entry for a new object, which `put` writes.
    fn created(&self, write: &Write<'_>, new: &Value, put: &Put) -> Option<Op>;

    /// Adds the entry for an update to `new`, which `put` writes.
    fn updated(
        &self,
        write: &Write<'_>,
        view: &View,
        old: &Stored,
        new: &Value,
        put: &Put,
        additions: &mut TxnAdditions,
    );

    /// Returns the entry for the start of a deletion.
    fn deleted(&self, write: &Write<'_>, old: &Stored, view: &View, served: &ServedCell) -> Option<Op>;

    /// Returns whether the object of a write has entries.
    fn is_tracked(&self, write: &Write<'_>, object: &Value) -> bool;

    /// Notes an update of a tracked object that gets no entry.
    fn pass_over(&self, view: &View, old: &Object, put: &Put, additions: &mut TxnAdditions);

    /// Returns the size of the entries in a transaction.
    fn bytes_in(&self, txn: &Txn) -> u64;

    /// Counts entries after their commit.
    fn count_bytes(&self, bytes: u64);

    /// Returns a smaller transaction to try if the store refuses this one; `None` if it has no entry.
    fn fallback(&self, txn: &Txn) -> Option<Txn>;

    /// Returns whether an entry may be the reason for an error.
    fn may_have_caused(&self, error: &WriteError) -> bool;

    /// Returns the work that runs as long as the server.
    fn run(self: Arc<Self>, store: Arc<Store>) -> BoxFuture<'static, ()>;
}
