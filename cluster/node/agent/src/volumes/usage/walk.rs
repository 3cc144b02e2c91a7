//! Traverses the files of a volume with file descriptors: containers may write at the same time, and links must not
//! lead out of the volume.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat};

/// Limit for nested directories: each holds a file descriptor.
pub const MAX_DEPTH: usize = 512;

const OPEN_DIR: OFlags =
    OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// File, directory or link: its parent directory, its name there, and its metadata.
pub struct Entry<'a> {
    pub dir: BorrowedFd<'a>,
    pub name: &'a std::ffi::CStr,
    pub stat: &'a Stat,
}

impl Entry<'_> {
    pub fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.stat.st_mode)
    }
}

/// Calls `visit` for everything in `root`, contents before their directory, but not for `root` itself nor for other
/// file systems mounted in it. Skips files that disappear during the traversal.
pub fn walk(root: &Path, visit: &mut dyn FnMut(&Entry<'_>) -> io::Result<()>) -> io::Result<()> {
    let dir = rustix::fs::open(root, OPEN_DIR, Mode::empty())?;
    let device = rustix::fs::fstat(&dir)?.st_dev;
    descend(&dir, device, 0, visit)
}

fn descend(
    dir: &OwnedFd,
    device: u64,
    depth: usize,
    visit: &mut dyn FnMut(&Entry<'_>) -> io::Result<()>,
) -> io::Result<()> {
    if depth > MAX_DEPTH {
        return Err(io::Error::other(format!("directories are nested deeper than {MAX_DEPTH} levels")));
    }
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if matches!(name.to_bytes(), b"." | b"..") {
            continue;
        }
        let Some(stat) = if_exists(rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW))? else {
            continue;
        };
        if stat.st_dev != device {
            continue;
        }
        if FileType::from_raw_mode(stat.st_mode) == FileType::Directory
            && let Some(inner) = if_exists(rustix::fs::openat(dir, name, OPEN_DIR, Mode::empty()))?
        {
            descend(&inner, device, depth + 1, visit)?;
        }
        visit(&Entry { dir: dir.as_fd(), name, stat: &stat })?;
    }
    Ok(())
}

/// Treats files that are gone, or have been replaced by another type, as missing.
pub fn if_exists<T>(result: rustix::io::Result<T>) -> io::Result<Option<T>> {
    use rustix::io::Errno;
    match result {
        Ok(value) => Ok(Some(value)),
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
        Err(e) => Err(e.into()),
    }
}
