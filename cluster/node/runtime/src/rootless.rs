//! Detects a node without root: one in a user namespace, whose user 0 is an ordinary user of the machine.

use crate::sys::id_map::IdMap;

/// Remedy for a user namespace with one ID.
pub const MORE_USERS_ADVICE: &str = "install newuidmap (package uidmap or shadow-utils), give your user 65536 IDs in \
    /etc/subuid and /etc/subgid, and create the cluster again";

/// Returns whether this process is root of a user namespace other than the initial one.
pub fn is_rootless() -> bool {
    rustix::process::geteuid().is_root() && IdMap::current().is_rootless()
}

/// Returns whether files and processes can have this user and this group.
pub fn is_mapped(uid: u32, gid: u32) -> bool {
    let map = IdMap::current();
    map.has_user(uid) && map.has_group(gid)
}

/// Returns whether root is the only user, which then owns all files. Containers see them as files of their own user.
pub fn has_one_user() -> bool {
    IdMap::current().has_one_user()
}

/// Returns the ID of the user who runs a node with subordinate IDs.
pub fn host_user() -> Option<u32> {
    IdMap::current().host_user()
}

/// Returns those of the controllers `cpu`, `memory` and `pids` whose limits are not enforced for an agent in the
/// namespaces and the cgroup of this process.
pub fn unenforced_limits() -> std::io::Result<Vec<&'static str>> {
    crate::requirements::missing_controllers()
}
