//! Snapshots of the state.
//!
//! `format.rs` is their format on disk and on the wire; `files.rs` manages a member's snapshot files, which
//! `incremental_sync.rs` syncs while they are written; `stream.rs` streams a snapshot of the running store.
//! A large store appends what has changed (`incremental.rs`) to a file with its objects (`objects_file.rs`).

mod files;
mod format;
mod incremental;
mod incremental_sync;
#[cfg(test)]
mod incremental_tests;
mod objects_file;
pub(crate) mod stream;
#[cfg(test)]
mod tests;

pub(crate) use self::files::{SnapshotFile, SnapshotFiles};
#[cfg(test)]
pub(crate) use self::format::write;
pub(crate) use self::format::{read, verify, verify_items};
pub use self::stream::SnapshotStream;
pub(crate) use self::stream::stream;
