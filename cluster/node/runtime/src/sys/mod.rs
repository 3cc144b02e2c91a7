//! System calls that `rustix` does not wrap, and path handling inside a root file system.

pub(crate) mod cpus;
pub(crate) mod id_map;
pub(crate) mod scm_rights;
pub mod sysctl;

use std::ffi::{CStr, OsStr};
use std::io;
use std::marker::PhantomData;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{Mode, OFlags, ResolveFlags};

/// Stands for the working directory in system calls that expect a directory descriptor (`AT_FDCWD`).
pub const CWD: BorrowedFd<'static> = rustix::fs::CWD;

/// Converts the result -1 of a system call to an error.
pub fn check(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

fn check_long(result: libc::c_long) -> io::Result<libc::c_long> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// Joins the namespace of `fd`, which must be of the kind `CLONE_NEW...`.
pub fn setns(fd: impl AsFd, kind: libc::c_int) -> io::Result<()> {
    // SAFETY: no memory is passed.
    check(unsafe { libc::setns(fd.as_fd().as_raw_fd(), kind) }).map(drop)
}

/// Proof that this process has one thread. Otherwise, a forked child could inherit locks that are never released, and
/// new namespaces would apply to only a part of the process. It is also valid in forked children.
#[derive(Clone, Copy, Debug)]
pub struct SingleThread(PhantomData<*const ()>);

impl SingleThread {
    /// Counts the threads of this process, and fails if there are several.
    ///
    /// # Safety
    /// The process must start no thread while it uses the result.
    pub unsafe fn verify() -> io::Result<Self> {
        match std::fs::read_dir("/proc/self/task")?.count() {
            1 => Ok(Self(PhantomData)),
            threads => Err(io::Error::other(format!("cannot fork a process with {threads} threads"))),
        }
    }

    /// Skips the count, for tests: their harness has threads.
    ///
    /// # Safety
    /// Forked children must call only async-signal-safe functions.
    #[cfg(test)]
    pub unsafe fn assume() -> Self {
        Self(PhantomData)
    }
}

/// Moves this process to new namespaces of the kinds `CLONE_NEW...`.
pub fn unshare(_: SingleThread, flags: libc::c_int) -> io::Result<()> {
    // SAFETY: no memory is passed; the process has one thread.
    check(unsafe { libc::unshare(flags) }).map(drop)
}

/// Result of a fork.
pub enum Fork {
    /// This is the new process.
    Child,
    /// This is the calling process; contains the PID of the new one.
    Parent(i32),
}

/// Forks this process.
pub fn fork(_: SingleThread) -> io::Result<Fork> {
    // SAFETY: the process has a single thread, so that the child may call any function.
    match check(unsafe { libc::fork() })? {
        0 => Ok(Fork::Child),
        pid => Ok(Fork::Parent(pid)),
    }
}

/// Forks a child in new namespaces (`CLONE_NEW...`) and in a cgroup v2: moving it there afterwards would wait
/// for an RCU grace period, which takes milliseconds. If the kernel does not allow that, the child starts in
/// the caller's cgroup. Returns whether it is in the requested one.
pub fn fork_into(
    thread: SingleThread,
    namespaces: libc::c_int,
    cgroup: Option<&OwnedFd>,
) -> io::Result<(Fork, bool)> {
    const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;
    let Some(cgroup) = cgroup else { return Ok((clone(thread, namespaces)?, false)) };
    let arguments = CloneArguments {
        flags: CLONE_INTO_CGROUP | namespaces as u64,
        exit_signal: libc::SIGCHLD as u64,
        cgroup: cgroup.as_raw_fd() as u64,
        ..CloneArguments::default()
    };
    // SAFETY: without a stack of its own, the child continues here with a copy of the memory, as after fork;
    // there is one thread, and the structure lives through the call.
    let result = check_long(unsafe {
        libc::syscall(libc::SYS_clone3, &arguments as *const CloneArguments, size_of::<CloneArguments>())
    });
    match result {
        Ok(0) => Ok((Fork::Child, true)),
        Ok(pid) => Ok((Fork::Parent(pid as i32), true)),
        // Blocked by the seccomp filter of a sandbox around this machine.
        Err(e) if matches!(e.raw_os_error(), Some(libc::ENOSYS | libc::EPERM | libc::EACCES)) => {
            Ok((clone(thread, namespaces)?, false))
        }
        Err(e) => Err(e),
    }
}

/// Forks a child of the caller's parent, which has to reap it.
pub fn fork_sibling(thread: SingleThread) -> io::Result<Fork> {
    clone(thread, libc::CLONE_PARENT)
}

fn clone(_: SingleThread, flags: libc::c_int) -> io::Result<Fork> {
    const NONE: libc::c_long = 0;
    let flags = libc::c_long::from(flags | libc::SIGCHLD);
    // SAFETY: as above.
    match check_long(unsafe { libc::syscall(libc::SYS_clone, flags, NONE, NONE, NONE, NONE) })? {
        0 => Ok(Fork::Child),
        pid => Ok(Fork::Parent(pid as i32)),
    }
}

/// Argument of `clone3(2)`.
#[repr(C)]
#[derive(Default)]
struct CloneArguments {
    flags: u64,
    pidfd: u64,
    child_tid: u64,
    parent_tid: u64,
    exit_signal: u64,
    stack: u64,
    stack_size: u64,
    tls: u64,
    set_tid: u64,
    set_tid_size: u64,
    cgroup: u64,
}

/// Closes all descriptors from 3 on except one. Their owners must not use them afterwards.
pub fn close_all_but(kept: &OwnedFd) -> io::Result<()> {
    let kept = kept.as_raw_fd() as libc::c_uint;
    let close = |from: libc::c_uint, to: libc::c_uint| match from <= to {
        // SAFETY: no memory is passed; callers are about to execute another program.
        true => check(unsafe { libc::close_range(from, to, 0) }).map(drop),
        false => Ok(()),
    };
    if kept > 3 {
        close(3, kept - 1)?;
    }
    close(kept.max(2) + 1, libc::c_uint::MAX)
}

/// Prevents other processes of the same user from accessing this one's memory and descriptors until it
/// executes another program. Processes with CAP_SYS_PTRACE still can.
pub fn make_undumpable() -> io::Result<()> {
    let no: libc::c_ulong = 0;
    // SAFETY: no memory is passed.
    check(unsafe { libc::prctl(libc::PR_SET_DUMPABLE, no, 0, 0, 0) }).map(drop)
}

/// Joins the session keyring with this name, and creates it if necessary.
pub fn join_session_keyring(name: &str) -> io::Result<()> {
    /// All rights for its possessor. Its owner may view, read, link and search it; joining requires the last.
    const PERMISSIONS: libc::c_ulong = 0x3f1b_0000;
    let name = std::ffi::CString::new(name)?;
    // SAFETY: the name lives through the call.
    let id = check_long(unsafe {
        libc::syscall(libc::SYS_keyctl, libc::KEYCTL_JOIN_SESSION_KEYRING, name.as_ptr())
    })?;
    // SAFETY: no memory is passed.
    check_long(unsafe { libc::syscall(libc::SYS_keyctl, libc::KEYCTL_SETPERM, id, PERMISSIONS) }).map(drop)
}

/// Exits at once, without destructors and exit handlers.
pub fn exit_now(code: i32) -> ! {
    // SAFETY: does not return.
    unsafe { libc::_exit(code) }
}

/// Argument of `mount_setattr(2)`.
#[repr(C)]
#[derive(Debug, Clone, Copy, Default)]
pub struct MountAttr {
    /// Attributes to set.
    pub set: u64,
    /// Attributes to clear.
    pub clear: u64,
    /// New propagation type, or 0.
    pub propagation: u64,
    /// User namespace for `ATTR_IDMAP`.
    pub userns_fd: u64,
}

/// `MOUNT_ATTR_RDONLY`.
pub const ATTR_RDONLY: u64 = 0x1;
/// `MOUNT_ATTR_NOSUID`.
pub const ATTR_NOSUID: u64 = 0x2;
/// `MOUNT_ATTR_NODEV`.
pub const ATTR_NODEV: u64 = 0x4;
/// `MOUNT_ATTR_NOEXEC`.
pub const ATTR_NOEXEC: u64 = 0x8;
/// `MOUNT_ATTR_NOATIME`.
pub const ATTR_NOATIME: u64 = 0x10;
/// `MOUNT_ATTR_STRICTATIME`.
pub const ATTR_STRICTATIME: u64 = 0x20;
/// `MOUNT_ATTR_NODIRATIME`.
pub const ATTR_NODIRATIME: u64 = 0x80;
/// `MOUNT_ATTR_IDMAP`.
pub const ATTR_IDMAP: u64 = 0x10_0000;

/// Changes the attributes of a mount. An empty path implies `AT_EMPTY_PATH`.
pub fn mount_setattr(dir: impl AsFd, path: &CStr, recursive: bool, attr: MountAttr) -> io::Result<()> {
    let mut flags = if path.is_empty() { libc::AT_EMPTY_PATH } else { 0 };
    if recursive {
        flags |= libc::AT_RECURSIVE;
    }
    // SAFETY: the path and the structure live through the call; the size is the structure's.
    check_long(unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            dir.as_fd().as_raw_fd(),
            path.as_ptr(),
            flags,
            &attr as *const MountAttr,
            size_of::<MountAttr>(),
        )
    })
    .map(drop)
}

/// Opens a path as if `root` were `/`: neither `..` nor symbolic links can leave it.
pub fn open_in_root(root: impl AsFd, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
    resolve(root, path, flags, ResolveFlags::IN_ROOT)
}

/// Opens a path below `dir`; fails with `EXDEV` if the path or a symbolic link leaves it.
pub fn open_beneath(dir: impl AsFd, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
    resolve(dir, path, flags, ResolveFlags::BENEATH)
}

fn resolve(dir: impl AsFd, path: &Path, flags: OFlags, how: ResolveFlags) -> io::Result<OwnedFd> {
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    loop {
        let how = how | ResolveFlags::NO_MAGICLINKS;
        match rustix::fs::openat2(&dir, path, flags | OFlags::CLOEXEC, Mode::empty(), how) {
            // A concurrent rename interfered with the lookup: the kernel requests another attempt.
            Err(rustix::io::Errno::AGAIN) => continue,
            other => return Ok(other?),
        }
    }
}

/// Returns the components of a path without `/` and `.`; `None` if it contains `..`.
pub fn plain_components(path: &Path) -> Option<Vec<&OsStr>> {
    let mut parts = Vec::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => parts.push(name),
            Component::ParentDir => return None,
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    Some(parts)
}

/// Maximum number of missing directories and dangling links in a path that is created.
const MAX_MISSING: usize = 255;

/// Opens a directory inside `root`, and creates missing directories, also as the targets of links.
pub fn make_dir_in_root(root: impl AsFd, path: &Path) -> io::Result<OwnedFd> {
    make_in_root(root.as_fd(), path, true, &mut 0)
}

/// Opens a file inside `root` with `O_PATH`. If missing, it is created empty, with its directories.
pub fn make_file_in_root(root: impl AsFd, path: &Path) -> io::Result<OwnedFd> {
    make_in_root(root.as_fd(), path, false, &mut 0)
}

fn make_in_root(root: BorrowedFd<'_>, path: &Path, is_dir: bool, missing: &mut usize) -> io::Result<OwnedFd> {
    let flags = if is_dir { OFlags::PATH | OFlags::DIRECTORY } else { OFlags::PATH };
    match open_in_root(root, path, flags) {
        Err(e) if e.raw_os_error() == Some(libc::ENOENT) => *missing += 1,
        other => return other,
    }
    if *missing > MAX_MISSING {
        return Err(io::Error::from_raw_os_error(libc::ELOOP));
    }
    let above = path.parent().unwrap_or(Path::new("/"));
    let parent = make_in_root(root, above, true, missing)?;
    let Some(name) = path.file_name() else { return open_in_root(root, path, flags) };
    if let Ok(target) = rustix::fs::readlinkat(&parent, name, Vec::new()) {
        return make_in_root(root, &above.join(OsStr::from_bytes(target.as_bytes())), is_dir, missing);
    }
    let created = if is_dir {
        rustix::fs::mkdirat(&parent, name, Mode::from_raw_mode(0o755))
    } else {
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        rustix::fs::openat(&parent, name, flags, Mode::from_raw_mode(0o644)).map(drop)
    };
    match created {
        // Another container may have created it in a shared volume.
        Ok(()) | Err(rustix::io::Errno::EXIST) => open_in_root(root, path, flags),
        Err(e) => Err(e.into()),
    }
}

/// Opens a file below `dir` for appending, and creates it with its directories if missing; fails with `ELOOP`
/// on symbolic links.
pub fn append_without_links(dir: impl AsFd, path: &Path, mode: u32) -> io::Result<std::fs::File> {
    let how = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    let flags = OFlags::CREATE | OFlags::APPEND | OFlags::WRONLY | OFlags::CLOEXEC;
    let mode = Mode::from_raw_mode(mode);
    match rustix::fs::openat2(&dir, path, flags, mode, how) {
        Err(rustix::io::Errno::NOENT) => {}
        other => return Ok(other?.into()),
    }
    let parts = plain_components(path).ok_or_else(|| io::Error::from_raw_os_error(libc::EINVAL))?;
    let mut above = PathBuf::from(".");
    for part in &parts[..parts.len().saturating_sub(1)] {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let parent = rustix::fs::openat2(&dir, &above, flags, Mode::empty(), how)?;
        match rustix::fs::mkdirat(&parent, *part, Mode::from_raw_mode(0o755)) {
            Err(rustix::io::Errno::EXIST) | Ok(()) => above.push(part),
            Err(e) => return Err(e.into()),
        }
    }
    Ok(rustix::fs::openat2(&dir, path, flags, mode, how)?.into())
}

/// Returns whether the descriptor refers to a directory.
pub fn is_dir(fd: impl AsFd) -> io::Result<bool> {
    let stat = rustix::fs::fstat(fd)?;
    Ok(rustix::fs::FileType::from_raw_mode(stat.st_mode) == rustix::fs::FileType::Directory)
}

/// Returns a path through which other system calls can access a descriptor.
pub fn fd_path(fd: impl AsFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", fd.as_fd().as_raw_fd()))
}

/// Writes an existing control file (of /proc, /sys or a cgroup) with a single call.
pub fn write_control(path: &Path, value: &str) -> io::Result<()> {
    use std::io::Write;
    std::fs::OpenOptions::new().write(true).open(path)?.write_all(value.as_bytes())
}

/// Traces a thread with ptrace(2), and asks it to stop.
pub fn interrupt_thread(thread: i32) -> std::io::Result<()> {
    let none = std::ptr::null_mut::<libc::c_void>();
    for request in [libc::PTRACE_SEIZE, libc::PTRACE_INTERRUPT] {
        // SAFETY: neither request reads or writes memory.
        if unsafe { libc::ptrace(request, thread, none, none) } != 0 {
            return Err(std::io::Error::last_os_error());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_thread_gets_no_proof() {
        // SAFETY: the result is not used.
        let is_refused = std::thread::spawn(|| unsafe { SingleThread::verify() }.is_err());
        assert!(is_refused.join().unwrap());
    }

    #[test]
    fn paths_are_resolved_inside_the_root() {
        let outer = tempfile::tempdir().expect("tempdir");
        std::fs::write(outer.path().join("secret"), "x").expect("write");
        let root = outer.path().join("root");
        std::fs::create_dir(&root).expect("mkdir");
        std::os::unix::fs::symlink("/", root.join("abs")).expect("symlink");
        std::os::unix::fs::symlink("..", root.join("up")).expect("symlink");
        let fd = std::fs::File::open(&root).expect("open");
        for path in ["../secret", "abs/secret", "up/secret", "/../secret"] {
            let error = open_in_root(&fd, Path::new(path), OFlags::RDONLY).expect_err(path);
            assert_eq!(error.raw_os_error(), Some(libc::ENOENT), "{path}");
            let error = open_beneath(&fd, Path::new(path), OFlags::RDONLY).expect_err(path);
            assert_eq!(error.raw_os_error(), Some(libc::EXDEV), "{path}");
        }
        make_dir_in_root(&fd, Path::new("abs/made/deep")).expect("mkdir -p");
        assert!(root.join("made/deep").is_dir());
        make_file_in_root(&fd, Path::new("/made/deep/file")).expect("touch");
        assert!(root.join("made/deep/file").is_file());
        for (link, target, created) in
            [("a", "/x/y", "x/y"), ("made/b", "../../../z", "z"), ("c", "a/../n/../w", "x/w")]
        {
            std::os::unix::fs::symlink(target, root.join(link)).expect("symlink");
            make_file_in_root(&fd, &Path::new(link).join("file")).expect(link);
            assert!(root.join(created).join("file").is_file(), "{link}");
        }
        std::os::unix::fs::symlink("gone/../circle", root.join("circle")).expect("symlink");
        assert!(make_file_in_root(&fd, Path::new("circle")).is_err());
    }
}
