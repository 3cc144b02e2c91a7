//! Mounts by descriptor: detached mounts are created or cloned, and then attached to a target.
//!
//! Sources are cloned with `open_tree`, and targets are opened with `openat2(RESOLVE_IN_ROOT)`, so that
//! neither an image nor a volume can redirect a mount with symbolic links.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags};

use crate::sys::id_map::is_rootless_node;
use crate::sys::{self, ATTR_NODEV, ATTR_NOEXEC, ATTR_NOSUID, ATTR_RDONLY, MountAttr, SingleThread};

/// Flags for a descriptor that only refers to a path (`O_PATH`).
pub const PATH_FLAGS: OFlags = OFlags::PATH.union(OFlags::CLOEXEC);
/// Maximum length of the options of `mount(2)`: one page of x86 or ARM, with the final NUL.
pub const MAX_MOUNT_OPTIONS: usize = 4095;

/// Returns a detached copy of the mounts at a path.
pub fn clone_tree(dir: impl AsFd, path: &str) -> io::Result<OwnedFd> {
    let mut flags =
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    if path.is_empty() {
        flags |= OpenTreeFlags::AT_EMPTY_PATH;
    }
    Ok(rustix::mount::open_tree(dir, path, flags)?)
}

/// Opens a read-only view of a program and returns a path to it. A container that obtains the program through
/// `/proc/self/exe`, because a process was tricked into running in it, can then not overwrite what the
/// machine executes next. The path is valid in this process and its children while the descriptor is open.
pub fn read_only_program(program: &Path) -> io::Result<(OwnedFd, PathBuf)> {
    let program = std::fs::canonicalize(program)?;
    let (Some(dir), Some(name)) = (program.parent(), program.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let mut flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    // Only root may uncover the files below the mounts in that directory.
    let is_recursive = is_rootless_node();
    flags.set(OpenTreeFlags::AT_RECURSIVE, is_recursive);
    let view = rustix::mount::open_tree(sys::CWD, dir, flags)?;
    // As a peer of the machine's mount, the view could become the master of a volume with `HostToContainer`. Linux 6.1
    // propagates no mounts through a detached one.
    let attr = MountAttr { set: ATTR_RDONLY, propagation: libc::MS_PRIVATE, ..MountAttr::default() };
    sys::mount_setattr(&view, c"", is_recursive, attr)?;
    let path = sys::fd_path(&view).join(name);
    Ok((view, path))
}

/// Creates a detached mount of a kernel file system.
pub fn new_mount(kind: &str, options: &[(&str, Option<&str>)], attrs: u64) -> io::Result<OwnedFd> {
    let context = rustix::mount::fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
    rustix::mount::fsconfig_set_string(&context, "source", kind)?;
    for (key, value) in options {
        match value {
            Some(value) => rustix::mount::fsconfig_set_string(&context, *key, *value)?,
            None => rustix::mount::fsconfig_set_flag(&context, *key)?,
        }
    }
    rustix::mount::fsconfig_create(&context)?;
    let attrs = MountAttrFlags::from_bits_retain(attrs as _);
    Ok(rustix::mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, attrs)?)
}

/// Creates a detached procfs or sysfs. Without root, the kernel requires the machine's mount at `path` to be fully
/// visible, and the new one to repeat its flags for access times and writing.
pub fn new_kernel_mount(kind: &str, path: &str, attrs: u64) -> io::Result<OwnedFd> {
    if !is_rootless_node() {
        return new_mount(kind, &[], attrs);
    }
    let flags = rustix::fs::statvfs(path)?.f_flag.bits();
    let locked = [
        (flags & libc::ST_RDONLY != 0, ATTR_RDONLY),
        (flags & libc::ST_NOATIME != 0, sys::ATTR_NOATIME),
        (flags & libc::ST_NODIRATIME != 0, sys::ATTR_NODIRATIME),
        (flags & (libc::ST_NOATIME | libc::ST_RELATIME) == 0, sys::ATTR_STRICTATIME),
    ];
    let attrs = locked.into_iter().filter(|(is_set, _)| *is_set).fold(attrs, |all, (_, attr)| all | attr);
    new_mount(kind, &[], attrs).map_err(|e| match e.raw_os_error() {
        Some(libc::EPERM) => io::Error::new(
            e.kind(),
            format!(
                "not permitted without root if mounts hide parts of {path}, as in an unprivileged container"
            ),
        ),
        _ => e,
    })
}

/// Returns a detached private copy of the machine's mounts at a path, with further attributes.
pub fn clone_private(path: &Path, attrs: u64) -> io::Result<OwnedFd> {
    let tree = clone_tree(rustix::fs::open(path, PATH_FLAGS, Mode::empty())?, "")?;
    let attr = MountAttr { set: attrs, propagation: libc::MS_PRIVATE, ..MountAttr::default() };
    sys::mount_setattr(&tree, c"", true, attr)?;
    Ok(tree)
}

/// Creates a detached mount whose files all have the SELinux label, if there is one.
pub fn new_labelled_mount(
    kind: &str,
    options: &[(&str, Option<&str>)],
    attrs: u64,
    label: Option<&str>,
) -> io::Result<OwnedFd> {
    let mut options = options.to_vec();
    options.extend(label.map(|label| ("context", Some(label))));
    new_mount(kind, &options, attrs)
}

/// Attaches a detached mount to a target.
pub fn attach(mount: impl AsFd, target: impl AsFd) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(rustix::mount::move_mount(mount, "", target, "", flags)?)
}

/// Attaches a mount to a directory below the root, which is created if missing.
pub fn attach_at(rootfs: impl AsFd, path: &str, mount: impl AsFd) -> io::Result<()> {
    let target = sys::make_dir_in_root(rootfs, Path::new(path))?;
    attach(mount, target)
}

/// Mounts an overlay at a path. Directories are relative to the working directory.
pub fn mount_overlay(target: &str, flags: libc::c_ulong, options: &str) -> io::Result<()> {
    let target = CString::new(target)?;
    let options = CString::new(options)?;
    let kind = c"overlay";
    // SAFETY: all strings live through the call.
    let done =
        unsafe { libc::mount(kind.as_ptr(), target.as_ptr(), kind.as_ptr(), flags, options.as_ptr().cast()) };
    sys::check(done).map(drop)
}

/// Returns whether the file is in a procfs.
pub fn is_proc(fd: impl AsFd) -> io::Result<bool> {
    const PROC_SUPER_MAGIC: u32 = 0x9fa0;
    Ok(rustix::fs::fstatfs(fd)?.f_type as u32 == PROC_SUPER_MAGIC)
}

/// Stops the propagation of mounts and unmounts from this mount namespace to others. The root must be a mount
/// point.
pub fn stop_propagation() -> io::Result<()> {
    let attr = MountAttr { propagation: libc::MS_SLAVE, ..MountAttr::default() };
    sys::mount_setattr(sys::CWD, c"/", true, attr)
}

/// Makes a mount the root directory and detaches all others.
pub fn enter_root(root: impl AsFd) -> io::Result<()> {
    rustix::process::fchdir(&root)?;
    match rustix::process::pivot_root(".", ".") {
        Ok(()) => rustix::mount::unmount(".", UnmountFlags::DETACH)?,
        // The machine runs on its initial RAM file system (initramfs), which `pivot_root` does not support.
        Err(rustix::io::Errno::INVAL) => {
            rustix::mount::mount_move(".", "/")?;
            rustix::process::chroot(".")?;
        }
        Err(e) => return Err(e.into()),
    }
    rustix::process::chdir("/")?;
    Ok(())
}

/// Calls `join`, which enters another mount namespace, and `work` in it. Then returns to the mount namespace
/// `home`, and to the root and working directory of the caller.
pub fn with_mount_namespace<T>(
    home: &OwnedFd,
    join: impl FnOnce() -> io::Result<()>,
    work: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    let flags = PATH_FLAGS | OFlags::DIRECTORY;
    let root = rustix::fs::open("/", flags, Mode::empty())?;
    let cwd = rustix::fs::open(".", flags, Mode::empty())?;
    join()?;
    let result = work();
    sys::setns(home, libc::CLONE_NEWNS)?;
    rustix::process::fchdir(&root)?;
    rustix::process::chroot(".")?;
    rustix::process::fchdir(&cwd)?;
    result
}

/// Moves this process into a new mount namespace whose only mount is created by `make`, and returns the
/// namespace. `mount_point` is any directory.
pub fn enter_new_namespace(
    thread: SingleThread,
    mount_point: &Path,
    make: impl FnOnce() -> io::Result<OwnedFd>,
) -> io::Result<OwnedFd> {
    sys::unshare(thread, libc::CLONE_NEWNS)?;
    let own = std::fs::File::open("/proc/self/ns/mnt")?;
    let target = rustix::fs::open(mount_point, PATH_FLAGS | OFlags::DIRECTORY, Mode::empty())?;
    sys::setns(&own, libc::CLONE_NEWNS)?;
    stop_propagation()?;
    let only = make()?;
    attach(&only, &target)?;
    enter_root(&only)?;
    Ok(own.into())
}

/// Creates a mount namespace whose root is a new tmpfs: the pod's `/dev/shm`, which exists as long as the
/// descriptor is open. `home` is the mount namespace of the caller, `mount_point` any directory, `owner` the
/// pod's root user, `label` the SELinux label of its files.
pub fn create_shm_namespace(
    thread: SingleThread,
    home: &OwnedFd,
    mount_point: &Path,
    size: u64,
    owner: u32,
    label: Option<&str>,
) -> io::Result<OwnedFd> {
    let size = size.to_string();
    let owner = owner.to_string();
    let options = [
        ("mode", Some("1777")),
        ("size", Some(size.as_str())),
        ("uid", Some(owner.as_str())),
        ("gid", Some(owner.as_str())),
    ];
    let shm = || new_labelled_mount("tmpfs", &options, ATTR_NODEV | ATTR_NOSUID | ATTR_NOEXEC, label);
    with_mount_namespace(home, || Ok(()), || enter_new_namespace(thread, mount_point, shm))
}
