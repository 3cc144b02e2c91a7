//! Users of containers on a node that has one ID.
//!
//! A container of another user than root gets a nested user namespace that maps this user to the node's root. It thus
//! owns all its files, cannot switch users, and has no capabilities over the namespaces of its pod.
//!
//! In a container of root, a seccomp filter reports success for changes of owners and users, and changes nothing. Servers
//! such as nginx and httpd then start, and their workers stay root.

use std::fs::File;
use std::io;

use caps::Capability::{self, CAP_CHOWN, CAP_SETGID, CAP_SETUID};
use rustix::fs::{Mode, OFlags};

use super::identity::Identity;
use super::parent_channel::ParentChannel;
use super::{Filter, Launch, program};
use crate::sys::id_map::IdMap;
use crate::sys::{self, SingleThread};

/// The calls that report success in a container with the capability. `setresuid` and its relatives still fail: their callers,
/// such as `setpriv`, depend on the new ID.
const IGNORED_CALLS: [(Capability, &[&str]); 3] = [
    (CAP_CHOWN, &["chown", "chown32", "fchown", "fchown32", "fchownat", "lchown", "lchown32"]),
    (CAP_SETUID, &["setuid", "setuid32"]),
    (CAP_SETGID, &["setgid", "setgid32", "setgroups", "setgroups32"]),
];
/// Entrypoints start themselves again through these until they are no longer root. In their images, a change of user must fail.
const SWITCHING_PROGRAMS: [&str; 2] = ["gosu", "su-exec"];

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

/// Lets a root process on a node with one ID ignore the other users of its image. Returns the capabilities that it keeps.
/// Must be called in the container's root directory.
pub fn ignore_other_users(
    launch: &Launch,
    identity: &Identity,
    env: &[(String, String)],
    parent: &ParentChannel,
) -> u64 {
    if !IdMap::of_node().has_one_user() || identity.uid != 0 || launch.privileged {
        return launch.capabilities;
    }
    let may_repeat = SWITCHING_PROGRAMS.iter().any(|name| program::exists(name, env));
    let is_ignored = |capability: Capability| {
        launch.capabilities & capability.bitmask() != 0 && (capability == CAP_CHOWN || !may_repeat)
    };
    let calls = IGNORED_CALLS.iter().filter(|(capability, _)| is_ignored(*capability));
    if let Err(error) =
        Filter::ignoring(calls.flat_map(|(_, names)| *names)).and_then(|filter| filter.install())
    {
        parent.warn(format!("seccomp filter for changes of users: {error}"));
    }
    // These cannot work. Without them in its bounding set, the entrypoint of Redis 8 stays root.
    launch.capabilities & !(CAP_SETUID.bitmask() | CAP_SETGID.bitmask())
}
