//! PID namespaces shared by several containers, and the `/proc` of each.
//!
//! Only a process that already has the same restrictions as those in the namespace enters it: see
//! `parent_channel`. Before that, a new container needs its `/proc`.

use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

use rustix::fs::{AtFlags, Mode, OFlags};

use super::mount::{
    attach, clone_tree, enter_new_namespace, enter_root, is_proc, new_kernel_mount, new_mount,
    with_mount_namespace,
};
use crate::cgroup::Group;
use crate::sys::id_map::{IdMap, NOBODY};
use crate::sys::{self, ATTR_NODEV, ATTR_NOEXEC, ATTR_NOSUID, ATTR_RDONLY, Fork, SingleThread, scm_rights};

/// A PID namespace that several containers use.
pub struct SharedPidNamespace {
    /// The PID namespace.
    pub namespace: OwnedFd,
    /// A mount namespace in which its `/proc` is mounted.
    mount_namespace: OwnedFd,
    /// Its owner.
    owner: Owner,
}

#[derive(PartialEq)]
enum Owner {
    /// The pod. The `/proc` is the root of a mount namespace without processes.
    Pod,
    /// A container, which may have mounted anything over its `/proc`.
    Container,
}

impl SharedPidNamespace {
    /// Opens the PID namespace of the running container whose first process is `pid`.
    pub fn of_container(pid: i32) -> io::Result<SharedPidNamespace> {
        let open = |kind: &str| std::fs::File::open(format!("/proc/{pid}/ns/{kind}")).map(OwnedFd::from);
        let namespace = open("pid")?;
        let mount_namespace = open("mnt")?;
        Ok(SharedPidNamespace { namespace, mount_namespace, owner: Owner::Container })
    }

    /// Returns a detached copy of its `/proc`. `home` is the mount namespace of the caller.
    pub fn clone_proc(&self, home: &OwnedFd) -> io::Result<OwnedFd> {
        let join = || sys::setns(&self.mount_namespace, libc::CLONE_NEWNS);
        let path = if self.owner == Owner::Pod { "/" } else { "/proc" };
        let tree = with_mount_namespace(home, join, || clone_tree(sys::CWD, path))?;
        if self.owner == Owner::Container {
            let init = rustix::fs::statat(&tree, "1/ns/pid", AtFlags::empty())?;
            if !is_proc(&tree)? || init.st_ino != rustix::fs::fstat(&self.namespace)?.st_ino {
                return Err(io::Error::other("the target container has replaced its /proc"));
            }
        }
        Ok(tree)
    }

    /// Creates the PID namespace that all containers of a pod share. Its first process reaps orphans and has
    /// neither files nor capabilities that a container could take over. Returns the PID of that process, too.
    /// `mount_point` is any directory, `group` the cgroup for the process.
    pub fn create(
        thread: SingleThread,
        group: &Group<'_>,
        mount_point: &Path,
    ) -> io::Result<(i32, SharedPidNamespace)> {
        group.create()?;
        let cgroup_dir = group.open_v2_dir()?;
        let (mut ours, theirs) = UnixStream::pair()?;
        let (forked, in_v2) = sys::fork_into(thread, libc::CLONE_NEWPID, cgroup_dir.as_ref())?;
        let Fork::Parent(pid) = forked else {
            let done = group.enter(in_v2).and_then(|()| drop_files_and_privileges(thread, mount_point));
            let fds = done
                .as_ref()
                .map_or(Vec::new(), |(namespace, mounts)| vec![namespace.as_fd(), mounts.as_fd()]);
            let message = done.as_ref().err().map_or("done".to_owned(), io::Error::to_string);
            match scm_rights::send(&theirs, message.as_bytes(), &fds) {
                Ok(_) if done.is_ok() => pause(),
                _ => sys::exit_now(1),
            }
        };
        drop(theirs);
        let mut message = vec![0; 512];
        let mut fds = Vec::new();
        let length = scm_rights::receive(&ours, &mut message, &mut fds)?;
        match <[OwnedFd; 2]>::try_from(fds) {
            Ok([namespace, mount_namespace]) => {
                Ok((pid, SharedPidNamespace { namespace, mount_namespace, owner: Owner::Pod }))
            }
            Err(_) => {
                message.truncate(length);
                ours.read_to_end(&mut message)?;
                Err(io::Error::other(String::from_utf8_lossy(&message).into_owned()))
            }
        }
    }
}

/// Replaces the root directory by an empty one and drops all privileges. Returns the PID namespace of this
/// process, and a mount namespace with its `/proc`; no process is in the latter, so that none can be used to
/// enter it.
fn drop_files_and_privileges(thread: SingleThread, mount_point: &Path) -> io::Result<(OwnedFd, OwnedFd)> {
    let usual = ATTR_NOSUID | ATTR_NODEV | ATTR_NOEXEC;
    let namespace = std::fs::File::open("/proc/self/ns/pid")?.into();
    let mount_namespace =
        enter_new_namespace(thread, mount_point, || new_kernel_mount("proc", "/proc", usual))?;
    sys::unshare(thread, libc::CLONE_NEWNS | libc::CLONE_NEWCGROUP)?;
    let empty = new_mount("tmpfs", &[("nr_inodes", Some("2"))], usual | ATTR_RDONLY)?;
    let root = rustix::fs::open("/", OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    attach(&empty, root)?;
    enter_root(&empty)?;
    if IdMap::of_node().file_owner(NOBODY, NOBODY) == (NOBODY, NOBODY) {
        // SAFETY: plain calls; this process has one thread.
        unsafe {
            sys::check(libc::setgroups(0, std::ptr::null()))?;
            sys::check(libc::setresgid(NOBODY, NOBODY, NOBODY))?;
            sys::check(libc::setresuid(NOBODY, NOBODY, NOBODY))?;
        }
    } else {
        // These are the effects of a change of user.
        super::capability::set(0)?;
        sys::make_undumpable()?;
    }
    rustix::thread::set_no_new_privs(true)?;
    // After the change of user, which clears it.
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    Ok((namespace, mount_namespace))
}

/// Reaps orphans forever.
fn pause() -> ! {
    // SAFETY: closes all descriptors; nothing of the shim is used from here on. `waitpid` works although
    // SIGCHLD is blocked; without children it fails, and the wait for a signal begins.
    unsafe {
        libc::close_range(0, libc::c_uint::MAX, 0);
        libc::prctl(libc::PR_SET_NAME, c"pause".as_ptr());
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&mut set);
        libc::sigaddset(&mut set, libc::SIGCHLD);
        loop {
            while libc::waitpid(-1, std::ptr::null_mut(), libc::WNOHANG) > 0 {}
            libc::sigwaitinfo(&set, std::ptr::null_mut());
        }
    }
}
