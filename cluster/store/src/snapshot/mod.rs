//! Snapshots of the whole state.
//!
//! `format.rs` is their format on disk and on the wire; `files.rs` manages a member's snapshot files, which
//! `incremental_sync.rs` syncs while they are written; `stream.rs` streams a snapshot of the running store.

mod files;
mod format;
mod incremental_sync;
mod stream;
#[cfg(test)]
mod tests;

pub(crate) use self::files::{SnapshotFile, SnapshotFiles};
#[cfg(test)]
pub(crate) use self::format::write;
pub(crate) use self::format::{read, verify, verify_items};
pub use self::stream::SnapshotStream;
pub(crate) use self::stream::stream;
