//! Copies a directory tree with its owners, modes, times, extended attributes, hard links and holes.
//!
//! Each file is addressed through the descriptor of its directory, so no symbolic link is followed, even if the tree changes.

use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, lchown, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, SeekFrom, Timespec, Timestamps, XattrFlags, seek};
use rustix::io::Errno;

use super::walk::MAX_DEPTH;

/// Amount of data that is copied between two checks.
const CHUNK_BYTES: u64 = 16 << 20;
/// Linux's limit for the value of an extended attribute, and for the list of their names.
const XATTR_BYTES: usize = 64 << 10;

/// Copies `from` into the empty directory `scratch`, and returns the path of the synced copy. `check` is called between steps,
/// and ends the copy with its error. Blocking.
pub fn copy_tree(from: &Path, scratch: &Path, check: &dyn Fn() -> io::Result<()>) -> io::Result<PathBuf> {
    // A sync reports the write errors that have occurred since its descriptor was opened.
    let disk = File::open(scratch)?;
    let links = scratch.join("links");
    let to = scratch.join("data");
    fs::create_dir(&links)?;
    TreeCopy { links: &links, check, select: &|_| Treatment::Copy }.copy(from, &to, Path::new(""))?;
    runtime::remove_tree(&links)?;
    rustix::fs::syncfs(disk)?;
    Ok(to)
}

/// Treatment of one path by [`copy_selected`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    Copy,
    /// The file never changes: it gets a hard link where that is possible. A directory is copied.
    Link,
    /// The path is not accessed.
    Skip,
}

/// Copies `from` to the new path `to`, without a sync. `select` gets paths relative to `from`. Blocking.
///
/// # Errors
/// A file cannot be read or written. The caller removes the remains, which are at `to` and beside it.
pub fn copy_selected(from: &Path, to: &Path, select: &dyn Fn(&Path) -> Treatment) -> io::Result<()> {
    let links = to.with_extension("links");
    fs::create_dir(&links)?;
    TreeCopy { links: &links, check: &|| Ok(()), select }.copy(from, to, Path::new(""))?;
    runtime::remove_tree(&links)
}

struct TreeCopy<'a> {
    /// Directory with a hard link to each copied file that has several names.
    links: &'a Path,
    check: &'a dyn Fn() -> io::Result<()>,
    select: &'a dyn Fn(&Path) -> Treatment,
}

impl TreeCopy<'_> {
    fn copy(&self, from: &Path, to: &Path, relative: &Path) -> io::Result<()> {
        (self.check)()?;
        match (self.select)(relative) {
            Treatment::Skip => return Ok(()),
            Treatment::Link if fs::hard_link(from, to).is_ok() => return Ok(()),
            Treatment::Link | Treatment::Copy => {}
        }
        let meta = fs::symlink_metadata(from)?;
        let has_links = !meta.is_dir() && meta.nlink() > 1;
        let link = self.links.join(format!("{}-{}", meta.dev(), meta.ino()));
        if has_links {
            match fs::hard_link(&link, to) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                other => return other,
            }
        }
        match FileType::from_raw_mode(meta.mode()) {
            FileType::Directory => self.copy_directory(from, to, relative)?,
            FileType::RegularFile => self.copy_file(from, to, meta.len())?,
            FileType::Symlink => symlink(fs::read_link(from)?, to)?,
            kind => rustix::fs::mknodat(CWD, to, kind, Mode::empty(), meta.rdev())?,
        }
        if has_links {
            fs::hard_link(to, &link)?;
        }
        copy_attributes(from, to, &meta)
    }

    fn copy_directory(&self, from: &Path, to: &Path, relative: &Path) -> io::Result<()> {
        if relative.iter().count() > MAX_DEPTH {
            return Err(io::Error::other(format!("directories are nested deeper than {MAX_DEPTH} levels")));
        }
        fs::create_dir(to)?;
        let dirs = [open(from, OFlags::DIRECTORY)?, open(to, OFlags::DIRECTORY)?];
        let [from, to] =
            dirs.each_ref().map(|dir| PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd())));
        for entry in fs::read_dir(&from)? {
            let name = entry?.file_name();
            self.copy(&from.join(&name), &to.join(&name), &relative.join(&name))?;
        }
        Ok(())
    }

    fn copy_file(&self, from: &Path, to: &Path, length: u64) -> io::Result<()> {
        let source = open(from, OFlags::NONBLOCK)?;
        let mut target = File::create_new(to)?;
        let mut end = 0;
        while end < length {
            (self.check)()?;
            let start = match seek(&source, SeekFrom::Data(end)) {
                Err(Errno::NXIO) => break,
                other => other?,
            };
            end = seek(&source, SeekFrom::Hole(start))?.min(start + CHUNK_BYTES);
            seek(&source, SeekFrom::Start(start))?;
            seek(&target, SeekFrom::Start(start))?;
            if io::copy(&mut (&source).take(end - start), &mut target)? != end - start {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        target.set_len(length)
    }
}

fn open(path: &Path, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

fn copy_attributes(from: &Path, to: &Path, meta: &Metadata) -> io::Result<()> {
    // A change of the owner clears capabilities and the set-user-ID bit, so it comes first.
    lchown(to, Some(meta.uid()), Some(meta.gid()))?;
    let mut names = vec![0u8; XATTR_BYTES];
    let length = match rustix::fs::llistxattr(from, names.as_mut_slice()) {
        Err(Errno::NOTSUP) => 0,
        other => other?,
    };
    for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let mut value = vec![0u8; XATTR_BYTES];
        let length = rustix::fs::lgetxattr(from, name, value.as_mut_slice())?;
        rustix::fs::lsetxattr(to, name, &value[..length], XattrFlags::empty())?;
    }
    if !meta.is_symlink() {
        fs::set_permissions(to, meta.permissions())?;
    }
    let times = Timestamps {
        last_access: Timespec { tv_sec: meta.atime(), tv_nsec: meta.atime_nsec() },
        last_modification: Timespec { tv_sec: meta.mtime(), tv_nsec: meta.mtime_nsec() },
    };
    Ok(rustix::fs::utimensat(CWD, to, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt, PermissionsExt};

    use super::*;

    #[test]
    fn a_copy_keeps_attributes_links_and_holes() {
        let [source, scratch, outside] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let from = source.path();
        fs::create_dir(from.join("d")).unwrap();
        let file = File::create(from.join("d/sparse")).unwrap();
        file.write_all_at(b"rows", 4 << 20).unwrap();
        file.set_len(8 << 20).unwrap();
        // Other owners need root, and not every file system has extended attributes.
        let _ = lchown(from.join("d/sparse"), Some(7), Some(8));
        let has_xattr = rustix::fs::fsetxattr(&file, "user.a", b"b", XattrFlags::empty()).is_ok();
        file.set_permissions(fs::Permissions::from_mode(0o4750)).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        fs::hard_link(from.join("d/sparse"), from.join("second")).unwrap();
        symlink(outside.path(), from.join("link")).unwrap();
        rustix::fs::mknodat(CWD, from.join("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();

        let to = copy_tree(from, scratch.path(), &|| Ok(())).unwrap();
        let attributes = |path: PathBuf| {
            let meta = fs::symlink_metadata(path).unwrap();
            (meta.mode(), meta.uid(), meta.gid(), meta.nlink(), meta.modified().unwrap())
        };
        for name in ["", "d", "d/sparse", "second", "link", "pipe"] {
            assert_eq!(attributes(to.join(name)), attributes(from.join(name)), "{name}");
        }
        let copied = to.join("second");
        assert_eq!(fs::read_link(to.join("link")).unwrap(), outside.path());
        assert!(fs::read(&copied).unwrap() == fs::read(from.join("second")).unwrap());
        assert!(fs::metadata(&copied).unwrap().blocks() * 512 < (4 << 20));
        assert_eq!(rustix::fs::getxattr(&copied, "user.a", &mut [0u8; 8]) == Ok(1), has_xattr);
    }
}
