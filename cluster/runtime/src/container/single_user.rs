//! Users of containers on a node that has one ID.
//!
//! A container of another user than root gets a nested user namespace that maps this user to the node's root. It thus
//! owns all its files, cannot switch users, and has no capabilities over the namespaces of its pod.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;

use rustix::fs::{Mode, OFlags};

use super::identity::Identity;
use crate::id_map::IdMap;
use crate::sys::{self, SingleThread};

/// The directory of this process in the machine's `/proc`.
pub struct SingleUser(File);

impl SingleUser {
    /// Returns `None` on a node with several IDs. Must be called while `/proc` is the machine's.
    pub fn prepare() -> io::Result<Option<SingleUser>> {
        IdMap::of_node().has_one_user().then(|| File::open("/proc/self").map(SingleUser)).transpose()
    }

    /// Gives this process the user and the group of `identity`.
    pub fn assume(self, thread: SingleThread, identity: &Identity) -> io::Result<()> {
        if (identity.uid, identity.gid) == (0, 0) {
            return Ok(());
        }
        sys::unshare(thread, libc::CLONE_NEWUSER)?;
        let [user, group] = [identity.uid, identity.gid].map(|id| format!("{id} 0 1"));
        for (name, text) in [("setgroups", "deny"), ("uid_map", user.as_str()), ("gid_map", group.as_str())] {
            let file = rustix::fs::openat(&self.0, name, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
            rustix::io::write(&file, text.as_bytes())?;
        }
        Ok(())
    }
}

/// Opens the nested namespace of the container whose first process is `pid`, if it has one.
pub fn open_namespace(pid: i32) -> io::Result<Option<File>> {
    if !IdMap::of_node().has_one_user() {
        return Ok(None);
    }
    let namespace = File::open(format!("/proc/{pid}/ns/user"))?;
    let is_nested = namespace.metadata()?.ino() != std::fs::metadata("/proc/self/ns/user")?.ino();
    Ok(is_nested.then_some(namespace))
}
