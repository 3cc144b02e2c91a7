//! Imports a directory of archives, for machines without a registry.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use base::atomic_file::{self, Durability, FileMode};
use serde::{Deserialize, Serialize};

use super::archive;
use super::store::{Store, io_error};
use crate::error::ImageError;

/// Endings of the files that are imported. Checksums and unfinished copies have others.
const ENDINGS: [&str; 11] = [
    ".tar", ".tar.gz", ".tgz", ".tar.zst", ".tzst", ".tar.bz2", ".tbz", ".tbz2", ".tar.lz4", ".tar.xz",
    ".txz",
];

/// Result of the last import without a failure.
#[derive(Deserialize, Serialize)]
struct Imported {
    /// Path, size and time of change of each archive.
    archives: Vec<String>,
    /// The names of the imported images, and the IDs of those without one.
    images: Vec<String>,
}

/// Imports the archives in the order of their names, and returns the errors of those that fail. Does nothing if the file
/// `record` shows that neither the archives nor their images have changed. Only one call may run at a time.
pub fn import(store: &Store, dir: &Path, record: &Path) -> Result<Vec<ImageError>, ImageError> {
    let paths = list(dir)?;
    let version = |path: &PathBuf| {
        format!("{path:?} {:?}", path.metadata().map(|m| (m.len(), m.ctime(), m.ctime_nsec())))
    };
    let archives: Vec<String> = paths.iter().map(version).collect();
    // A later import may have given the name to another image, which must keep it.
    let is_present = |name: &String| store.find(name).is_some();
    // A missing or damaged record only causes another import.
    let last: Option<Imported> =
        std::fs::read(record).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    if paths.is_empty()
        || last.is_some_and(|last| last.archives == archives && last.images.iter().all(is_present))
    {
        return Ok(Vec::new());
    }
    let mut images = Vec::new();
    let mut errors = Vec::new();
    for path in paths {
        match archive::import(store, &path) {
            Ok(found) => {
                tracing::info!(archive = %path.display(), images = found.len(), "archive imported");
                images.extend(found);
            }
            Err(error @ ImageError::Archive { .. }) => errors.push(error),
            Err(other) => errors.push(ImageError::Archive { path, reason: other.to_string() }),
        }
    }
    if errors.is_empty() {
        let references = images
            .into_iter()
            .flat_map(|image| if image.names.is_empty() { vec![image.id] } else { image.names });
        let imported = Imported { archives, images: references.collect() };
        let bytes = serde_json::to_vec(&imported).map_err(|e| ImageError::Document(e.to_string()))?;
        atomic_file::write(record, bytes, FileMode::Ordinary, Durability::BestEffort)
            .map_err(io_error(record))?;
    }
    Ok(errors)
}

fn list(dir: &Path) -> Result<Vec<PathBuf>, ImageError> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(io_error(dir))?,
    };
    let mut paths = Vec::new();
    for entry in entries {
        let path = entry.map_err(io_error(dir))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
        if path.is_file() && !name.starts_with('.') && ENDINGS.iter().any(|ending| name.ends_with(ending)) {
            paths.push(path);
        } else {
            tracing::info!(path = %path.display(), "file not imported: it is not named like an archive");
        }
    }
    paths.sort();
    Ok(paths)
}
