//! Containers that run with the ID of the host's user, on a node without root that has subordinate IDs.
//!
//! The user's files belong to the node's root. If a pod mounts them, its containers with the user's ID get a nested user
//! namespace in which that ID and root change places, as do their group and the root group. Files that the image and other
//! volumes have for that ID then show as root's, so the process keeps [`FILE_CAPABILITIES`].
//!
//! Invariant: such a container has no right that a root container of the same pod could not have.

use std::io;

use caps::{CapSet, Capability};
use rustix::thread::{CapabilitiesSecureBits, capabilities_secure_bits, set_capabilities_secure_bits};

use super::capability;
use crate::sys;
use crate::sys::id_map::IdMap;

/// These apply only in the nested namespace.
const FILE_CAPABILITIES: [Capability; 2] = [Capability::CAP_DAC_OVERRIDE, Capability::CAP_FOWNER];

/// Writes the ID maps of the namespace that the process `pid` has created. Only a process outside of it can map several IDs.
pub fn map_ids(pid: i32, gid: u32) -> io::Result<()> {
    let maps = IdMap::of_node().swapped_with_root(gid).ok_or(io::ErrorKind::Unsupported)?;
    let mut files = ["uid_map", "gid_map"].into_iter().zip(maps);
    files.try_for_each(|(file, map)| sys::write_control(format!("/proc/{pid}/{file}").as_ref(), &map))
}

/// Returns the bits of the capabilities that the process needs in addition to those of its container.
pub fn capabilities() -> u64 {
    FILE_CAPABILITIES.iter().fold(0, |all, one| all | one.bitmask())
}

/// Makes the file capabilities outlast `execve`. The process must still have `CAP_SETPCAP`.
pub fn keep_capabilities() -> io::Result<()> {
    capability::raise_all()?;
    // Otherwise `access` ignores the capabilities of other users than root.
    set_capabilities_secure_bits(capabilities_secure_bits()? | CapabilitiesSecureBits::NO_SETUID_FIXUP)?;
    for set in [CapSet::Inheritable, CapSet::Ambient] {
        caps::set(None, set, &FILE_CAPABILITIES.into()).map_err(io::Error::other)?;
    }
    Ok(())
}
