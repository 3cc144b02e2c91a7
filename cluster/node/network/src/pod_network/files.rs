//! Files in the state directory.

use std::path::PathBuf;

use crate::NetworkError;

/// Removes a file or directory; succeeds if it does not exist.
pub fn remove_path(path: PathBuf) -> Result<(), NetworkError> {
    match if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) } {
        Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
            Err(NetworkError::File { path, source })
        }
        _ => Ok(()),
    }
}
