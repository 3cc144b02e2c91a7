//! Linux capabilities: names, sets, and dropping them.

use std::io;
use std::str::FromStr;

use caps::{CapSet, Capability, CapsHashSet};

/// Default capabilities of a container: the same set as in other container runtimes.
const DEFAULT: [Capability; 14] = [
    Capability::CAP_AUDIT_WRITE,
    Capability::CAP_CHOWN,
    Capability::CAP_DAC_OVERRIDE,
    Capability::CAP_FOWNER,
    Capability::CAP_FSETID,
    Capability::CAP_KILL,
    Capability::CAP_MKNOD,
    Capability::CAP_NET_BIND_SERVICE,
    Capability::CAP_NET_RAW,
    Capability::CAP_SETFCAP,
    Capability::CAP_SETGID,
    Capability::CAP_SETPCAP,
    Capability::CAP_SETUID,
    Capability::CAP_SYS_CHROOT,
];

fn bit(capability: Capability) -> u64 {
    1 << capability.index()
}

/// Returns the permitted capabilities of this process, which limit those of containers.
fn available() -> u64 {
    let held = caps::read(None, CapSet::Permitted).unwrap_or_default();
    held.into_iter().map(bit).fold(0, |all, one| all | one)
}

/// Returns the capabilities of a specification as a bit set. Unknown names are logged and ignored, as by runc.
pub fn resolve(privileged: bool, add: &[String], drop: &[String]) -> u64 {
    if privileged {
        return available();
    }
    let default = DEFAULT.into_iter().map(bit).fold(0, |all, one| all | one);
    let is_all = |names: &[String]| names.iter().any(|n| n.eq_ignore_ascii_case("ALL"));
    // As in other container runtimes, `ALL` is applied before single names.
    let mut set = default;
    if is_all(add) {
        set = u64::MAX;
    }
    if is_all(drop) {
        set = 0;
    }
    (set | singles(add)) & !singles(drop) & available()
}

fn singles(names: &[String]) -> u64 {
    let known =
        |name: &String| parse(name).inspect_err(|error| tracing::warn!(%error, "capability ignored")).ok();
    let parsed = names.iter().filter(|n| !n.eq_ignore_ascii_case("ALL")).filter_map(known);
    parsed.fold(0, |all, one| all | one)
}

/// Returns the bit of a capability, all bits for `ALL`; `Err` if the name is unknown.
pub fn parse(name: &str) -> Result<u64, String> {
    let upper = name.to_ascii_uppercase();
    if upper == "ALL" {
        return Ok(u64::MAX);
    }
    let full = if upper.starts_with("CAP_") { upper } else { format!("CAP_{upper}") };
    Capability::from_str(&full).map(bit).map_err(|_| format!("unknown capability {name:?}"))
}

fn expand(bits: u64) -> CapsHashSet {
    caps::all().into_iter().filter(|c| bits & bit(*c) != 0).collect()
}

/// Removes all other capabilities from the bounding set, and clears the inheritable set, and with it the
/// ambient one.
pub fn limit_to(keep: u64) -> io::Result<()> {
    for capability in caps::all() {
        if keep & bit(capability) == 0 && caps::has_cap(None, CapSet::Bounding, capability).unwrap_or(false) {
            caps::drop(None, CapSet::Bounding, capability).map_err(io::Error::other)?;
        }
    }
    caps::clear(None, CapSet::Inheritable).map_err(io::Error::other)
}

/// Makes all permitted capabilities effective again.
pub fn raise_all() -> io::Result<()> {
    let permitted = caps::read(None, CapSet::Permitted).map_err(io::Error::other)?;
    caps::set(None, CapSet::Effective, &permitted).map_err(io::Error::other)
}

/// Sets effective and permitted capabilities.
pub fn set(bits: u64) -> io::Result<()> {
    let held = caps::read(None, CapSet::Permitted).map_err(io::Error::other)?;
    let wanted: CapsHashSet = expand(bits).intersection(&held).copied().collect();
    caps::set(None, CapSet::Effective, &wanted).map_err(io::Error::other)?;
    caps::set(None, CapSet::Permitted, &wanted).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set_of(add: &[&str], drop: &[&str]) -> u64 {
        let owned = |names: &[&str]| names.iter().map(|n| n.to_string()).collect::<Vec<_>>();
        resolve(false, &owned(add), &owned(drop))
    }

    #[test]
    fn capabilities_are_added_and_dropped() {
        let all = available();
        let default = set_of(&[], &[]);
        assert_eq!(set_of(&["NET_ADMIN"], &[]), (default | bit(Capability::CAP_NET_ADMIN)) & all);
        assert_eq!(set_of(&["cap_net_admin"], &["ALL"]), bit(Capability::CAP_NET_ADMIN) & all);
        assert_eq!(set_of(&["ALL"], &["MKNOD"]), all & !bit(Capability::CAP_MKNOD));
        assert_eq!(set_of(&[], &["ALL"]), 0);
        assert_eq!(set_of(&["FLY"], &["SWIM", "KILL"]), default & !bit(Capability::CAP_KILL));
    }
}
