//! The test write that shows whether a disk works.

use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The file is unlinked as soon as it is open.
const FILE: &str = ".disk-check";

/// Removes the directories that are on the file system of an earlier one. Blocking.
pub fn keep_one_per_file_system(dirs: &mut Vec<PathBuf>) {
    let mut devices = HashSet::new();
    dirs.retain(|dir| dir.metadata().ok().is_none_or(|found| devices.insert(found.dev())));
}

/// Overwrites one block on the disk of `dir`. Returns the file for the next call. Blocking.
pub fn write(dir: &Path, file: Option<File>) -> io::Result<File> {
    let file = file.map_or_else(|| create(&dir.join(FILE)), Ok)?;
    file.write_all_at(b"\n", 0)?;
    file.sync_data()?;
    Ok(file)
}

fn create(path: &Path) -> io::Result<File> {
    let file = File::create(path)?;
    std::fs::remove_file(path)?;
    Ok(file)
}

/// Returns whether the error means a broken disk or file system. A lack of space or of another resource does not.
pub fn is_broken(error: &io::Error) -> bool {
    use libc::{EBADMSG, EIO, ENODEV, ENOTCONN, ENXIO, EROFS, ESTALE, EUCLEAN};
    matches!(error.raw_os_error(), Some(EIO | EROFS | EUCLEAN | EBADMSG | ENXIO | ENODEV | ESTALE | ENOTCONN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_not_broken() {
        for (code, expected) in
            [(libc::EIO, true), (libc::EROFS, true), (libc::ENOSPC, false), (libc::EDQUOT, false)]
        {
            assert_eq!(is_broken(&io::Error::from_raw_os_error(code)), expected, "{code}");
        }
    }

    #[test]
    fn the_write_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = write(dir.path(), None).unwrap();
        assert_eq!(write(dir.path(), Some(file)).unwrap().metadata().unwrap().len(), 1);
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }
}
