//! Disk interface of the store: few operations with precise semantics, so that a simulator can replace the real
//! disk.
//!
//! `blocking` executes its operations, `disk_space` watches its free space, and `directory_lock` locks the data directory.

pub(crate) mod blocking;
pub(crate) mod directory_lock;
pub(crate) mod disk_space;

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// File system for the data directory. Blocking: called from threads that may block.
pub trait Disk: Send + Sync + 'static {
    /// Creates a directory and its parents, accessible to its owner only.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    /// Returns the names in a directory, sorted.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;
    /// Opens a file for reading and writing; creates it if missing.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens an existing file without changing it or its permissions.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path)
    }
    /// Creates a file without a name on the disk of a directory. Its space is freed when it is dropped, or the process ends.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    fn temporary(&self, dir: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let _ = dir;
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Removes a directory with its contents, if it exists.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        let _ = path;
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Renames a file or directory, atomically replacing an existing file.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes created, renamed and removed names of a directory survive a power failure.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Returns the space on the disk of a directory; `None` if it is unknown.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    fn space(&self, path: &Path) -> io::Result<Option<DiskSpace>> {
        let _ = path;
        Ok(None)
    }
    /// Creates a file of this size with all its space allocated; leaves nothing behind on an error.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    fn reserve(&self, path: &Path, bytes: u64) -> io::Result<()> {
        let _ = (path, bytes);
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Returns the length of a file; `None` if it does not exist.
    fn length(&self, path: &Path) -> Option<u64> {
        let _ = path;
        None
    }
    /// Acquires the lock file of a data directory until the value is dropped; `None` if another process holds it.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Send + Sync>>>;
}

/// Space on a disk, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DiskSpace {
    /// Space available to this process.
    pub free: u64,
    /// Total size.
    pub total: u64,
}

/// Open file.
pub trait DiskFile: Send + Sync + 'static {
    /// Returns the length of the file.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    fn len(&self) -> io::Result<u64>;
    /// Returns whether the file is empty.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    fn is_empty(&self) -> io::Result<bool> {
        self.len().map(|len| len == 0)
    }
    /// Fills the buffer from the position.
    ///
    /// # Errors
    /// I/O errors of the operating system; `UnexpectedEof` beyond the end.
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<()>;
    /// Like [`DiskFile::read_at`], but only from the page cache. Returns false if that fails for any reason.
    fn read_cached_at(&self, _buffer: &mut [u8], _position: u64) -> bool {
        false
    }
    /// Writes all bytes at the position.
    ///
    /// # Errors
    /// I/O errors of the operating system. Part of the bytes may have been written.
    fn write_at(&self, bytes: &[u8], position: u64) -> io::Result<()>;
    /// Writes zeros that small writes will replace.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    fn write_zeros(&self, position: u64, len: u64) -> io::Result<()> {
        self.write_at(&vec![0; len as usize], position)
    }
    /// Allocates space for later writes, without changing the length. A truncation frees it.
    ///
    /// # Errors
    /// I/O errors of the operating system. Part of the space may have been allocated.
    fn allocate(&self, _position: u64, _len: u64) -> io::Result<()> {
        Ok(())
    }
    /// Syncs the file, so that written data survives a power failure.
    ///
    /// # Errors
    /// I/O errors of the operating system; afterwards nothing may be assumed of unsynced bytes.
    fn sync(&self) -> io::Result<()>;
    /// Truncates the file to `len` bytes.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    fn truncate(&self, len: u64) -> io::Result<()>;
    /// Called after a failed sync: later reads must come from the disk, not from cached data that was never
    /// written to it.
    fn drop_cache(&self) {}
    /// Starts reading a range into the page cache, without waiting.
    fn prefetch(&self, _position: u64, _len: u64) {}
}

/// Reads a whole file.
pub(crate) fn read_all(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open(path)?;
    let mut bytes = vec![0; file.len()? as usize];
    file.read_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// Replaces the content of a file atomically, through a temporary file and a rename.
pub(crate) fn replace(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let file = disk.open(&temporary)?;
    file.truncate(0)?;
    file.write_at(bytes, 0)?;
    file.sync()?;
    disk.rename(&temporary, path)?;
    disk.sync_dir(path.parent().unwrap_or(path))
}

static USES_FSYNC: AtomicBool = AtomicBool::new(true);

/// Disables fsync for all stores of this process, like etcd's `--unsafe-no-fsync`. Only for tests: a power failure then loses
/// acknowledged writes.
pub fn disable_fsync() {
    USES_FSYNC.store(false, Ordering::Relaxed);
}

/// File system of the host.
#[derive(Debug, Default, Clone, Copy)]
pub struct HostDisk;

impl Disk for HostDisk {
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)?;
        restrict_to_owner(path, 0o700)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(path)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(open_file(path)?))
    }

    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(File::open(path)?))
    }

    fn temporary(&self, dir: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(tempfile::tempfile_in(dir)?))
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        match fs::remove_dir_all(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        if USES_FSYNC.load(Ordering::Relaxed) { File::open(path)?.sync_all() } else { Ok(()) }
    }

    fn space(&self, path: &Path) -> io::Result<Option<DiskSpace>> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(Some(DiskSpace { free: stat.f_bavail * stat.f_frsize, total: stat.f_blocks * stat.f_frsize }))
    }

    fn reserve(&self, path: &Path, bytes: u64) -> io::Result<()> {
        let file = open_file(path)?;
        let allocated = match rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes) {
            Err(rustix::io::Errno::OPNOTSUPP) => file.write_zeros(0, bytes),
            done => done.map_err(io::Error::from),
        };
        allocated.and_then(|()| file.sync_all()).or_else(|error| fs::remove_file(path).and(Err(error)))
    }

    fn length(&self, path: &Path) -> Option<u64> {
        fs::metadata(path).ok().map(|meta| meta.len())
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Send + Sync>>> {
        let file = open_file(path)?;
        match rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(Box::new(file))),
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// Opens or creates a file that only its owner may read. Earlier versions left it readable to other users.
fn open_file(path: &Path) -> io::Result<File> {
    let file =
        OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
    restrict_to_owner(path, 0o600)?;
    Ok(file)
}

/// Removes the permissions of other users. Some volumes of containers do not support that.
fn restrict_to_owner(path: &Path, mode: u32) -> io::Result<()> {
    if fs::metadata(path)?.permissions().mode() & 0o077 == 0 {
        return Ok(());
    }
    match fs::set_permissions(path, fs::Permissions::from_mode(mode)) {
        Err(error)
            if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported) =>
        {
            tracing::warn!(path = %path.display(), %error, "cannot restrict file permissions: other users of this machine may read the store");
            Ok(())
        }
        done => done,
    }
}

impl DiskFile for File {
    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        match rustix::fs::fallocate(self, rustix::fs::FallocateFlags::KEEP_SIZE, position, len) {
            Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
            done => done.map_err(io::Error::from),
        }
    }

    fn len(&self) -> io::Result<u64> {
        self.metadata().map(|meta| meta.len())
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<()> {
        self.read_exact_at(buffer, position)
    }

    fn read_cached_at(&self, buffer: &mut [u8], position: u64) -> bool {
        let flags = rustix::io::ReadWriteFlags::NOWAIT;
        rustix::io::preadv2(self, &mut [io::IoSliceMut::new(buffer)], position, flags) == Ok(buffer.len())
    }

    fn write_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        self.write_all_at(bytes, position)
    }

    /// Page by page. One large write would make one large entry in the page cache, and the kernel would count all of it as
    /// written whenever a record in it is.
    fn write_zeros(&self, position: u64, len: u64) -> io::Result<()> {
        const PAGE: [u8; 4096] = [0; 4096];
        let piece = |at: u64| self.write_all_at(&PAGE[..PAGE.len().min((position + len - at) as usize)], at);
        (position..position + len).step_by(PAGE.len()).try_for_each(piece)
    }

    fn sync(&self) -> io::Result<()> {
        if USES_FSYNC.load(Ordering::Relaxed) { self.sync_data() } else { Ok(()) }
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.set_len(len)
    }

    fn drop_cache(&self) {
        if let Err(error) = rustix::fs::fadvise(self, 0, None, rustix::fs::Advice::DontNeed) {
            tracing::warn!(%error, "cannot drop a file from the page cache");
        }
    }

    fn prefetch(&self, position: u64, len: u64) {
        if let Some(len) = std::num::NonZeroU64::new(len) {
            // Only a hint: the read that follows reports errors.
            let _ = rustix::fs::fadvise(self, position, Some(len), rustix::fs::Advice::WillNeed);
        }
    }
}

/// Name of the file that marks a data directory which lost acknowledged log entries: its member must not vote again.
pub(crate) const OUTDATED: &str = "outdated";

/// Paths of one member's files.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    pub root: PathBuf,
}

impl Layout {
    pub(crate) fn lock(&self) -> PathBuf {
        self.root.join("lock")
    }

    pub(crate) fn member(&self) -> PathBuf {
        self.root.join("member")
    }

    pub(crate) fn outdated(&self) -> PathBuf {
        self.root.join(OUTDATED)
    }

    pub(crate) fn known_peers(&self) -> PathBuf {
        self.root.join("peers.json")
    }

    pub(crate) fn wal(&self) -> PathBuf {
        self.root.join("wal")
    }

    pub(crate) fn snapshots(&self) -> PathBuf {
        self.root.join("snapshots")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_owner_can_access_files_and_directories() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join("store");
        let file = root.path().join("store/file");
        let mode = |path: &Path| fs::metadata(path).expect("it is there").permissions().mode() & 0o777;
        for before in [None, Some((0o755, 0o644))] {
            if let Some((of_dir, of_file)) = before {
                fs::set_permissions(&dir, fs::Permissions::from_mode(of_dir)).expect("changed");
                fs::set_permissions(&file, fs::Permissions::from_mode(of_file)).expect("changed");
            }
            HostDisk.create_dir(&dir).expect("created");
            HostDisk.open(&file).expect("opened");
            assert_eq!((mode(&dir), mode(&file)), (0o700, 0o600), "{before:?}");
        }
    }
}
