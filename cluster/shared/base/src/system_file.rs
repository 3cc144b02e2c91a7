//! Text files of the operating system. They have no encoding: comments, paths and process names may contain any byte.

use std::io;
use std::path::Path;

/// Reads a file, and replaces the bytes that are not UTF-8, so that they affect only their own line.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&std::fs::read(path)?).into_owned())
}
