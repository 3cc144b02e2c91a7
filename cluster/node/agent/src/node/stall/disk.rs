//! The test write and the test read that show whether a disk works.

use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The file is unlinked as soon as it is open.
const FILE: &str = ".disk-check";
const BLOCK_BYTES: usize = 4096;

/// A buffer with the alignment that direct I/O needs.
#[repr(align(4096))]
struct Block([u8; BLOCK_BYTES]);

/// Removes the directories that are on the file system of an earlier one. Blocking.
pub fn keep_one_per_file_system(dirs: &mut Vec<PathBuf>) {
    let mut devices = HashSet::new();
    dirs.retain(|dir| dir.metadata().ok().is_none_or(|found| devices.insert(found.dev())));
}

/// Overwrites one block on the disk of `dir`. Returns the file for the next call. Blocking.
pub fn write(dir: &Path, file: Option<File>) -> io::Result<File> {
    let file = file.map_or_else(|| create(&dir.join(FILE)), Ok)?;
    file.write_all_at(&[b'\n'; BLOCK_BYTES], 0)?;
    file.sync_data()?;
    Ok(file)
}

/// Checks the disk of a file that [`write()`] has returned, without wearing it. Blocking.
///
/// It blocks if the file system is frozen or the device hangs. After any sign of a problem it returns false, and a write must
/// decide. It cannot find a device that only fails writes while nobody writes.
pub fn seems_healthy(file: &File) -> bool {
    let check = || -> io::Result<bool> {
        // An empty write waits for a frozen file system, and the sync sends a flush to the device.
        let _empty = file.write_at(&[], 0)?;
        file.sync_data()?;
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        // A read-only file system refuses to open the file for writing.
        let direct = File::options()
            .read(true)
            .write(true)
            .custom_flags(libc::O_DIRECT | libc::O_NOATIME)
            .open(path)?;
        let mut block = Block([0; BLOCK_BYTES]);
        direct.read_exact_at(&mut block.0, 0)?;
        Ok(!has_writes_in_flight(file.metadata()?.dev()))
    };
    check().unwrap_or(false)
}

/// Returns true if the device has unfinished writes, which may hang. Some file systems, such as btrfs, name no device.
fn has_writes_in_flight(device: u64) -> bool {
    let path = format!("/sys/dev/block/{}:{}/inflight", rustix::fs::major(device), rustix::fs::minor(device));
    std::fs::read_to_string(path).is_ok_and(|counts| counts.split_whitespace().nth(1) != Some("0"))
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
    fn the_read_changes_nothing_and_notices_a_lost_block() {
        let dir = tempfile::tempdir().unwrap();
        let file = write(dir.path(), None).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        // The result depends on the writes of other processes.
        seems_healthy(&file);
        assert_eq!(file.metadata().unwrap().mtime(), 0);
        file.set_len(0).unwrap();
        assert!(!seems_healthy(&file));
    }

    #[test]
    fn the_write_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = write(dir.path(), None).unwrap();
        assert_eq!(write(dir.path(), Some(file)).unwrap().metadata().unwrap().len(), BLOCK_BYTES as u64);
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }
}
