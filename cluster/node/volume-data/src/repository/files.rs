//! The storage of one repository.

use std::io;
use std::ops::Range;

/// Files of a repository. Calls block, and come from several threads.
///
/// `kind` is `config`, `keys`, `snapshots`, `index` or `data`. `id` has 64 hexadecimal digits: the SHA-256 of the content, or
/// zeros for `config`. An error ends the operation, so retries and timeouts belong to the implementation.
pub trait Files: Send + Sync {
    /// Returns the ID and the size of each file of a kind.
    fn list(&self, kind: &str) -> io::Result<Vec<(String, u64)>>;

    /// Returns a file, or a range of it.
    fn read(&self, kind: &str, id: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>>;

    /// Stores a new file atomically and durably.
    fn add(&self, kind: &str, id: &str, content: Vec<u8>) -> io::Result<()>;

    /// Deletes a file durably. Backups, checks and restores delete nothing.
    fn remove(&self, kind: &str, id: &str) -> io::Result<()>;
}
