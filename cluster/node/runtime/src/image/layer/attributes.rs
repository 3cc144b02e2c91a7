//! Applies the owner, mode, time and extended attributes of a layer's member to its file.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;

use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags};

use crate::image::tarball::Member;
use crate::sys::id_map::{IdMap, is_rootless_node};

/// Returns the time of modification. As in containerd, one outside of the years 1970 to 2262 becomes 1970.
pub fn time(member: &Member) -> Timespec {
    match member.mtime {
        (seconds @ 0..=9_223_372_036, nanoseconds) => {
            Timespec { tv_sec: seconds, tv_nsec: nanoseconds.into() }
        }
        _ => Timespec { tv_sec: 0, tv_nsec: 0 },
    }
}

pub fn times(time: Timespec) -> Timestamps {
    Timestamps { last_access: time, last_modification: time }
}

/// Selects the extended attributes to keep: `user.overlay.*` and `trusted.*` would control the overlay, and
/// `security.*` labels belong to the machine.
fn is_kept(xattr: &[u8]) -> bool {
    matches!(xattr, b"security.capability" | b"system.posix_acl_access" | b"system.posix_acl_default")
        || (xattr.starts_with(b"user.") && !xattr.starts_with(b"user.overlay."))
}

/// Returns the owner. The ID -1 means no change.
fn owner(member: &Member) -> (Option<Uid>, Option<Gid>) {
    let (uid, gid) = IdMap::of_node().file_owner(member.uid, member.gid);
    (
        (member.uid != u32::MAX).then(|| Uid::from_raw(uid)),
        (member.gid != u32::MAX).then(|| Gid::from_raw(gid)),
    )
}

/// Applies owner, mode and attributes. The owner is first, because changing it clears set-uid bits and
/// capabilities. The mode is last, because an access control list changes it.
pub fn apply(fd: impl AsFd, member: &Member) -> io::Result<()> {
    let (uid, gid) = owner(member);
    rustix::fs::fchown(&fd, uid, gid)?;
    for (name, value) in member.xattrs.iter().filter(|(name, _)| is_kept(name)) {
        match rustix::fs::fsetxattr(&fd, OsStr::from_bytes(name), value, XattrFlags::empty()) {
            // The file system does not support such attributes; the file is usable without them.
            Err(rustix::io::Errno::NOTSUP) => {}
            // Capabilities or an access control list for IDs that the node lacks, which have no effect in a container.
            Err(rustix::io::Errno::INVAL) if is_rootless_node() => {}
            other => other?,
        }
    }
    Ok(rustix::fs::fchmod(&fd, Mode::from_raw_mode(member.mode))?)
}

/// Applies owner, mode and time to a file that is not opened.
pub fn apply_by_name(dir: &OwnedFd, name: &OsStr, member: &Member, with_mode: bool) -> io::Result<()> {
    let (uid, gid) = owner(member);
    rustix::fs::chownat(dir, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)?;
    if with_mode {
        // Created a moment ago by this process in a directory that no other process writes to, so that it is
        // not a symbolic link.
        rustix::fs::chmodat(dir, name, Mode::from_raw_mode(member.mode), AtFlags::empty())?;
    }
    Ok(rustix::fs::utimensat(dir, name, &times(time(member)), AtFlags::SYMLINK_NOFOLLOW)?)
}

/// Applies the header of a hard link, which may differ from that of its target.
pub fn apply_to_link(dir: &OwnedFd, name: &OsStr, member: &Member) -> io::Result<()> {
    let stat = rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let kind = FileType::from_raw_mode(stat.st_mode);
    if kind != FileType::RegularFile {
        return apply_by_name(dir, name, member, kind != FileType::Symlink);
    }
    let file =
        rustix::fs::openat(dir, name, OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    apply(&file, member)?;
    Ok(rustix::fs::futimens(&file, &times(time(member)))?)
}
