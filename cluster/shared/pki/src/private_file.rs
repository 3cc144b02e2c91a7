//! Files that only their owner can read.

use std::path::Path;

use base::atomic_file::{self, Durability, FileMode};

use super::error::PkiError;

/// Writes a file that only its owner can read, atomically and durably.
pub fn write_private(path: &Path, text: &str) -> Result<(), PkiError> {
    let write = || {
        atomic_file::create_parents(path)?;
        atomic_file::write(path, text, FileMode::Private, Durability::Durable)
    };
    write().map_err(|source| PkiError::File { path: path.to_owned(), source })
}
