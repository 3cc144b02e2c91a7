//! Checks the capabilities of this process before anything is changed.

use anyhow::{Result, bail};
use rustix::thread::{CapabilitySet, capabilities};

/// Capability, its name, and its purpose.
const NEEDED: &[(CapabilitySet, &str, &str)] = &[
    (CapabilitySet::SYS_ADMIN, "CAP_SYS_ADMIN", "namespaces and mounts"),
    (CapabilitySet::NET_ADMIN, "CAP_NET_ADMIN", "network interfaces, routes and nftables"),
    (CapabilitySet::SYS_CHROOT, "CAP_SYS_CHROOT", "container file systems"),
];

/// Returns an error without root and the capabilities that namespaces require.
pub fn check() -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        bail!("this command must run as root, because it creates namespaces, mounts and cgroups");
    }
    let own = capabilities(None)?;
    for (capability, name, purpose) in NEEDED {
        if !own.effective.contains(*capability) {
            bail!(
                "missing capability {name}, required for {purpose}: run outside the container, or add the capability to it"
            );
        }
    }
    Ok(())
}

/// Returns an error without the capabilities to add an address and to announce it.
pub fn check_network() -> Result<()> {
    if !capabilities(None)?.effective.contains(CapabilitySet::NET_ADMIN | CapabilitySet::NET_RAW) {
        bail!("missing capability CAP_NET_ADMIN or CAP_NET_RAW: run as root, or add both");
    }
    Ok(())
}
