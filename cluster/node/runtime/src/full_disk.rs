//! Writes on a full disk. Space that is freed first may be taken at once, so nothing here frees any.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use base::atomic_file::{self, Durability, FileMode};

/// Returns whether the error means that no block or no inode is left.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Replaces a JSON file whose content ends with the boot. On a full disk it is overwritten, if its blocks have room.
pub(crate) fn replace_json(path: &Path, mut json: Vec<u8>) -> io::Result<()> {
    match atomic_file::write(path, &json, FileMode::Ordinary, Durability::UntilReboot) {
        Err(error) if is_disk_full(&error) => {
            let Ok(file) = File::options().write(true).open(path) else { return Err(error) };
            let old = file.metadata()?;
            // Padded instead of truncated, so that one system call makes the whole change.
            json.resize(json.len().max(old.len() as usize), b' ');
            if json.len() as u64 > old.blocks() * 512 { Err(error) } else { file.write_all_at(&json, 0) }
        }
        written => written,
    }
}
