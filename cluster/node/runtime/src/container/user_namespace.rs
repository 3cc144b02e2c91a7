//! User namespaces: the pod has its own range of users and groups, and its root has no privileges outside.
//!
//! The shim itself stays in the machine's user namespace. It creates the pod's user namespace together with
//! the namespaces that it owns, and every process of the pod joins it as the last step before dropping its
//! privileges: everything that requires the machine's root (mounts, limits, cgroups) is done by then.

use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};

use super::capability;
use crate::sys::{self, ATTR_IDMAP, Fork, MountAttr, SingleThread};

/// Number of user and group IDs of a pod: Kubernetes guarantees all 16-bit IDs.
pub const IDS_PER_POD: u32 = 65_536;

/// A user namespace and the start of its ID range outside.
pub struct UserNamespace {
    /// The user namespace.
    pub namespace: OwnedFd,
    /// The ID outside that root inside is mapped to; the others follow.
    pub first_id: u32,
}

impl UserNamespace {
    /// Creates a user namespace and moves the caller into new namespaces of the kinds `owned`
    /// (`CLONE_NEW...`) that the user namespace owns. The caller stays in its own user namespace.
    pub fn create(
        thread: SingleThread,
        first_id: u32,
        owned: &[(libc::c_int, &str)],
    ) -> io::Result<UserNamespace> {
        let (mut ready, mut report) = io::pipe()?;
        let (wait, release) = io::pipe()?;
        let flags = owned.iter().fold(libc::CLONE_NEWUSER, |all, (kind, _)| all | kind);
        let pid = match sys::fork(thread)? {
            Fork::Child => {
                drop((ready, release));
                let errno = sys::unshare(thread, flags).err().and_then(|e| e.raw_os_error()).unwrap_or(0);
                // If nothing can be written, the parent notices; it ends this process in any case.
                let _reported = report.write_all(&errno.to_ne_bytes());
                let _released = (&wait).read(&mut [0]);
                sys::exit_now(0);
            }
            Fork::Parent(pid) => pid,
        };
        drop((report, wait));
        let mut errno = [0; 4];
        let namespaces = ready.read_exact(&mut errno).and_then(|()| match i32::from_ne_bytes(errno) {
            0 => map_ids_and_join(pid, first_id, owned),
            errno => Err(io::Error::from_raw_os_error(errno)),
        });
        drop(release);
        if let Some(pid) = rustix::process::Pid::from_raw(pid) {
            rustix::process::waitpid(Some(pid), rustix::process::WaitOptions::empty())?;
        }
        Ok(UserNamespace { namespace: namespaces?, first_id })
    }

    /// Maps a user or group ID inside to the ID outside.
    pub fn outside_id(&self, inside: u32) -> u32 {
        self.first_id + inside.min(IDS_PER_POD - 1)
    }

    /// Applies the ID mapping to a detached mount: files of root outside belong to root inside.
    pub fn idmap(&self, tree: &OwnedFd) -> io::Result<()> {
        let userns_fd = self.namespace.as_raw_fd() as u64;
        let attr = MountAttr { set: ATTR_IDMAP, userns_fd, ..MountAttr::default() };
        sys::mount_setattr(tree, c"", false, attr)
    }

    /// Makes files that this process creates belong to the pod's root. The process keeps its capabilities.
    pub fn create_files_as_root(&self) -> io::Result<()> {
        // SAFETY: plain calls. They return the previous value, so that the second call shows whether the
        // first succeeded.
        let set = unsafe {
            libc::setfsgid(self.first_id);
            libc::setfsuid(self.first_id);
            (libc::setfsgid(self.first_id) as u32, libc::setfsuid(self.first_id) as u32)
        };
        if set != (self.first_id, self.first_id) {
            return Err(io::Error::from_raw_os_error(libc::EPERM));
        }
        // Changing the file system user from root drops the capabilities for files.
        capability::raise_all()
    }

    /// Joins the namespace: afterwards this process has all capabilities inside and none outside.
    pub fn join(&self) -> io::Result<()> {
        sys::setns(&self.namespace, libc::CLONE_NEWUSER)
    }
}

/// Sets the ID mapping of the user namespace of `pid`, and enters the other namespaces that it has created.
fn map_ids_and_join(pid: i32, first_id: u32, owned: &[(libc::c_int, &str)]) -> io::Result<OwnedFd> {
    let map = format!("0 {first_id} {IDS_PER_POD}");
    for file in ["uid_map", "gid_map"] {
        sys::write_control(format!("/proc/{pid}/{file}").as_ref(), &map)?;
    }
    for (kind, name) in owned {
        sys::setns(std::fs::File::open(format!("/proc/{pid}/ns/{name}"))?, *kind)?;
    }
    Ok(std::fs::File::open(format!("/proc/{pid}/ns/user"))?.into())
}
