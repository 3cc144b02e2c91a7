//! The sysctls that the pod network needs, in the current network namespace.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

use crate::addresses::family::Family;
use crate::kernel::KernelError;

/// Paths and values, in the order in which they are written.
pub struct Sysctls(Vec<(PathBuf, &'static str)>);

/// Reads the sysctls of many links, and keeps their directories open for that. A lookup of the whole path takes longer with
/// each network namespace, because the kernel's cache has an entry with the same name for each.
pub struct LinkSysctls(Vec<(&'static str, File)>);

impl LinkSysctls {
    pub fn open() -> Self {
        let directories = ["/proc/sys/net/ipv4/conf", "/proc/sys/net/ipv6/conf"].into_iter();
        Self(directories.filter_map(|path| Some((path, File::open(path).ok()?))).collect())
    }

    /// Also reads other sysctls.
    fn read(&self, path: &Path) -> Option<String> {
        let below =
            self.0.iter().find_map(|(name, directory)| Some((directory, path.strip_prefix(name).ok()?)));
        let Some((directory, rest)) = below else { return read(path) };
        let file =
            rustix::fs::openat(directory, rest, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).ok()?;
        io::read_to_string(File::from(file)).ok().map(|text| text.trim().to_owned())
    }
}

impl Sysctls {
    /// Lets the node forward packets of a family. `uplink`: the interface with its address.
    pub fn forwarding(family: Family, uplink: &str) -> Self {
        if family == Family::V4 {
            return Self(vec![("/proc/sys/net/ipv4/ip_forward".into(), "1")]);
        }
        // With 1, a router ignores advertisements: the node would lose its default route.
        let accept_ra = PathBuf::from(format!("/proc/sys/net/ipv6/conf/{uplink}/accept_ra"));
        let accept_ra = (read(&accept_ra).as_deref() == Some("1")).then_some((accept_ra, "2"));
        Self(accept_ra.into_iter().chain([("/proc/sys/net/ipv6/conf/all/forwarding".into(), "1")]).collect())
    }

    /// A link to other nodes has loose reverse path filtering, because responses may take another path than requests.
    pub fn overlay_link(link: &str, has_ipv6: bool) -> Self {
        Self::link(link, "2", has_ipv6)
    }

    /// The link of a pod has strict reverse path filtering: a pod may only send from its own address.
    pub fn pod_link(link: &str, has_ipv6: bool) -> Self {
        Self::link(link, "1", has_ipv6)
    }

    /// Local routing of 127.0.0.0/8 makes Services and host ports reachable at 127.0.0.1. The link has permanent neighbours,
    /// and so needs neither a link-local address nor router advertisements.
    fn link(link: &str, rp_filter: &'static str, has_ipv6: bool) -> Self {
        let mut all = vec![("ipv4", "rp_filter", rp_filter), ("ipv4", "route_localnet", "1")];
        if has_ipv6 {
            all.extend([
                ("ipv6", "addr_gen_mode", "1"),
                ("ipv6", "accept_ra", "0"),
                ("ipv6", "disable_ipv6", "0"),
            ]);
        } else {
            all.push(("ipv6", "disable_ipv6", "1"));
        }
        let path = |family, name| PathBuf::from(format!("/proc/sys/net/{family}/conf/{link}/{name}"));
        Self(all.into_iter().map(|(family, name, value)| (path(family, name), value)).collect())
    }

    /// Writes the values that differ: `/proc/sys` may be read-only.
    pub fn write(&self) -> Result<(), KernelError> {
        for (path, value) in &self.0 {
            // A link without IPv6 lacks the file.
            let disables_ipv6 = path.ends_with("disable_ipv6") && *value == "1";
            if read(path).map_or(disables_ipv6, |found| found == *value) {
                continue;
            }
            fs::write(path, value).map_err(|source| KernelError::Sysctl { path: path.clone(), source })?;
        }
        Ok(())
    }

    /// Makes a loose reverse path filter strict again. udev applies systemd's defaults to each new link, which is no damage.
    /// The filter must not stay loose: without NetworkPolicies, nothing else checks the IPv4 source address of a pod.
    pub fn override_udev(&self, kernel: &LinkSysctls) -> Result<(), KernelError> {
        let loose = self.0.iter().filter(|(path, _)| {
            path.ends_with("rp_filter")
                && kernel.read(path).is_some_and(|found| is_udev_default(path, &found))
        });
        match Self(loose.cloned().collect()).write() {
            // The link was deleted meanwhile.
            Err(KernelError::Sysctl { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Describes the first one that has another value, except for the default of udev.
    pub fn drift(&self, kernel: &LinkSysctls) -> Option<String> {
        self.0.iter().find_map(|(path, value)| {
            let found = kernel.read(path).filter(|found| found != value && !is_udev_default(path, found))?;
            Some(format!("{} is {found} instead of {value}", path.display()))
        })
    }
}

fn is_udev_default(path: &Path, value: &str) -> bool {
    path.ends_with("rp_filter") && value == "2"
}

fn read(path: &Path) -> Option<String> {
    fs::read_to_string(path).ok().map(|text| text.trim().to_owned())
}
