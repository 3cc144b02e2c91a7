//! User, groups, capabilities and process limits (`rlimit`) of a container's processes.

use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{FileType, Mode, OFlags};

use super::parent_channel::ParentChannel;
use super::user_namespace::{IDS_PER_POD, UserNamespace};
use super::{Failure, Step, capability, host_user};
use crate::spec::{Rlimit, UserSpec};
use crate::sys::id_map::IdMap;

/// Maximum size of /etc/passwd or /etc/group, in bytes.
const MAX_DATABASE_BYTES: u64 = 1 << 20;
/// Flags for opening these files: an image may have pipes or devices in their place.
const DATABASE_FLAGS: OFlags =
    OFlags::RDONLY.union(OFlags::NONBLOCK).union(OFlags::NOCTTY).union(OFlags::CLOEXEC);
/// Maximum number of supplementary groups (the kernel's own limit).
const MAX_GROUPS: usize = 65_536;

/// User and groups of a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// User ID.
    pub uid: u32,
    /// Primary group ID.
    pub gid: u32,
    /// Supplementary groups, including the primary one.
    pub groups: Vec<u32>,
    /// Home directory; `/` if unknown.
    pub home: String,
    /// The process is the user who runs the node, in a [nested namespace](host_user).
    pub is_host_user: bool,
}

impl Identity {
    /// Fails if the node lacks one of the IDs. A node with one ID provides any user, but no supplementary groups.
    fn fit_to_node(self, spec: &UserSpec) -> Result<Identity, Failure> {
        let map = IdMap::of_node();
        if map.has_one_user() {
            return Ok(Identity { groups: vec![self.gid], ..self });
        }
        let is_host_user = spec.mounts_user_files && map.host_user() == Some(self.uid);
        let user = (!is_host_user && !map.has_user(self.uid)).then_some(("user", self.uid));
        let exists = |gid: u32| map.has_group(gid) || (is_host_user && gid == self.gid);
        let group = self.groups.iter().find(|gid| !exists(**gid)).map(|gid| ("group", *gid));
        let Some((kind, id)) = user.or(group) else { return Ok(Identity { is_host_user, ..self }) };
        Err(Failure::new(format!(
            "{kind} ID {id} is not mapped on this node without root: use an ID below the number of your subordinate IDs \
             in /etc/subuid and /etc/subgid (usually 65536), or create the cluster with sudo"
        )))
    }

    /// Changes the owner of the standard streams to the user, because programs reopen pipes and terminals by
    /// name (`/dev/stdout`). `/dev/null` is left unchanged, because it is shared.
    pub fn chown_streams(&self, user_namespace: Option<&UserNamespace>) -> io::Result<()> {
        if IdMap::of_node().has_one_user() || self.is_host_user {
            return Ok(());
        }
        let ids = self.groups.iter().chain([&self.uid, &self.gid]);
        if let Some(id) = ids.copied().find(|id| user_namespace.is_some() && *id >= IDS_PER_POD) {
            let reason = format!(
                "user or group ID {id} is outside the pod's user namespace, which has {IDS_PER_POD} IDs"
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
        }
        let owner = user_namespace.map_or(self.uid, |namespace| namespace.outside_id(self.uid));
        for stream in [rustix::stdio::stdin(), rustix::stdio::stdout(), rustix::stdio::stderr()] {
            let stat = rustix::fs::fstat(stream)?;
            let kind = FileType::from_raw_mode(stat.st_mode);
            let terminal = kind == FileType::CharacterDevice && rustix::termios::isatty(stream);
            if stat.st_uid != owner && (kind == FileType::Fifo || terminal) {
                rustix::fs::fchown(stream, Some(rustix::fs::Uid::from_raw(owner)), None)?;
            }
        }
        Ok(())
    }
}

/// Looks the user up in `/etc/passwd` and `/etc/group` of the current root directory.
pub fn resolve(image_user: &str, spec: &UserSpec) -> Result<Identity, Failure> {
    let read = |path| read_database(rustix::fs::open(path, DATABASE_FLAGS, Mode::empty()).ok());
    resolve_in(image_user, spec, &read("/etc/passwd"), &read("/etc/group"))?.fit_to_node(spec)
}

/// Looks the user up in `/etc/passwd` and `/etc/group` of a root file system.
pub fn resolve_below(rootfs: &OwnedFd, image_user: &str, spec: &UserSpec) -> Result<Identity, Failure> {
    // The caller has no device list, and opening a device of the image could have effects on the machine.
    let open = |path| {
        let found = crate::sys::open_in_root(rootfs, Path::new(path), OFlags::PATH).ok()?;
        let path = Some(crate::sys::fd_path(&found)).filter(|path| path.is_file())?;
        rustix::fs::open(path, DATABASE_FLAGS, Mode::empty()).ok()
    };
    let read = |path| read_database(open(path));
    resolve_in(image_user, spec, &read("/etc/passwd"), &read("/etc/group"))
}

/// Returns the content of a file; empty if it is missing or unreadable. Pipes and devices are not read.
fn read_database(fd: Option<OwnedFd>) -> String {
    let Some(fd) = fd else { return String::new() };
    let file = std::fs::File::from(fd);
    if !file.metadata().is_ok_and(|m| m.is_file()) {
        return String::new();
    }
    let mut bytes = Vec::new();
    match file.take(MAX_DATABASE_BYTES).read_to_end(&mut bytes) {
        Ok(_) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(_) => String::new(),
    }
}

struct Passwd<'a> {
    name: &'a str,
    uid: u32,
    gid: u32,
    home: &'a str,
}

fn records(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.starts_with('#'))
}

fn passwd_entries(text: &str) -> impl Iterator<Item = Passwd<'_>> {
    records(text).filter_map(|line| {
        let fields: Vec<&str> = line.split(':').collect();
        let uid = fields.get(2)?.parse().ok()?;
        let gid = fields.get(3)?.parse().ok()?;
        Some(Passwd { name: fields[0], uid, gid, home: fields.get(5).copied().unwrap_or("") })
    })
}

fn group_entries(text: &str) -> impl Iterator<Item = (&str, u32, &str)> {
    records(text).filter_map(|line| {
        let fields: Vec<&str> = line.split(':').collect();
        Some((fields[0], fields.get(2)?.parse().ok()?, fields.get(3).copied().unwrap_or("")))
    })
}

fn resolve_in(image_user: &str, spec: &UserSpec, passwd: &str, group: &str) -> Result<Identity, Failure> {
    let (user, image_group) = match image_user.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (image_user, None),
    };
    let numeric = match (spec.uid, user) {
        (Some(uid), _) => Some(uid),
        (None, "") => Some(0),
        (None, name) => name.parse().ok(),
    };
    let entry = match numeric {
        Some(uid) => passwd_entries(passwd).find(|e| e.uid == uid),
        None => passwd_entries(passwd).find(|e| e.name == user),
    };
    let uid = numeric.or(entry.as_ref().map(|e| e.uid)).ok_or_else(|| {
        Failure::new(format!("unable to find user {user}: no matching entries in passwd file"))
    })?;
    let image_group = image_group.filter(|g| spec.uid.is_none() && !g.is_empty());
    let gid = match (spec.gid, image_group) {
        (Some(gid), _) => gid,
        (None, Some(name)) => named_group(name, group)?,
        (None, None) => entry.as_ref().map_or(0, |e| e.gid),
    };
    let mut groups = vec![gid];
    if let Some(entry) = entry.as_ref().filter(|_| !spec.strict_groups) {
        let member = |members: &str| members.split(',').any(|m| m.trim() == entry.name);
        groups.extend(group_entries(group).filter(|(_, _, members)| member(members)).map(|(_, gid, _)| gid));
    }
    groups.extend(&spec.supplemental_groups);
    groups.sort_unstable();
    groups.dedup();
    groups.truncate(MAX_GROUPS);
    // The kernel interprets the largest ID as "unchanged", which would be root.
    if let Some(invalid) = groups.iter().chain([&uid]).find(|id| **id == u32::MAX) {
        return Err(Failure::new(format!("{invalid} is not a valid user or group ID")));
    }
    let home = entry.map(|e| e.home).filter(|h| !h.is_empty()).unwrap_or("/").to_owned();
    Ok(Identity { uid, gid, groups, home, is_host_user: false })
}

fn named_group(name: &str, group: &str) -> Result<u32, Failure> {
    let by_number = name.parse().ok();
    by_number.or_else(|| group_entries(group).find(|(n, _, _)| *n == name).map(|(_, gid, _)| gid)).ok_or_else(
        || Failure::new(format!("unable to find group {name}: no matching entries in group file")),
    )
}

/// Changes to the user and groups, and irrevocably drops all capabilities but those of the container.
pub fn drop_privileges(identity: &Identity, capabilities: u64) -> Result<(), Failure> {
    let capabilities = capabilities | if identity.is_host_user { host_user::capabilities() } else { 0 };
    capability::limit_to(capabilities).step("limit capabilities")?;
    rustix::thread::set_keep_capabilities(true).step("keep capabilities")?;
    // SAFETY: plain calls with values that live through them; this process has one thread.
    unsafe {
        // With one ID, the kernel forbids it: the process keeps the groups of the machine's user.
        if !IdMap::of_node().has_one_user() {
            crate::sys::check(libc::setgroups(identity.groups.len(), identity.groups.as_ptr()))
                .step("setgroups")?;
        }
        crate::sys::check(libc::setresgid(identity.gid, identity.gid, identity.gid)).step("setgid")?;
        crate::sys::check(libc::setresuid(identity.uid, identity.uid, identity.uid)).step("setuid")?;
    }
    if identity.is_host_user {
        host_user::keep_capabilities().step("keep the capabilities for files")?;
    }
    // Other users than root lose the permitted set in execve, except for the file capabilities of the program. With
    // no_new_privs, the kernel grants only those that were permitted before.
    // Until then they are effective, so that any user can start a program that only root may execute.
    capability::set(capabilities).step("set capabilities")
}

/// Sets process limits. Raising a hard limit requires CAP_SYS_RESOURCE; without it, a warning is reported.
pub fn set_rlimits(limits: &[Rlimit], parent: &ParentChannel) -> Result<(), Failure> {
    for limit in limits {
        let kind = rlimit_kind(&limit.name)
            .ok_or_else(|| Failure::new(format!("unknown process limit {:?}", limit.name)))?;
        let value = libc::rlimit { rlim_cur: limit.soft.min(limit.hard), rlim_max: limit.hard };
        // SAFETY: the structure lives through the call.
        match crate::sys::check(unsafe { libc::setrlimit(kind, &value) }) {
            Err(e) if e.raw_os_error() == Some(libc::EPERM) => {
                parent.warn(format!("process limit {}: {e}", limit.name));
            }
            other => drop(other.step(format_args!("process limit {}", limit.name))?),
        }
    }
    Ok(())
}

fn rlimit_kind(name: &str) -> Option<libc::__rlimit_resource_t> {
    Some(match name.trim_start_matches("RLIMIT_") {
        "AS" => libc::RLIMIT_AS,
        "CORE" => libc::RLIMIT_CORE,
        "CPU" => libc::RLIMIT_CPU,
        "DATA" => libc::RLIMIT_DATA,
        "FSIZE" => libc::RLIMIT_FSIZE,
        "LOCKS" => libc::RLIMIT_LOCKS,
        "MEMLOCK" => libc::RLIMIT_MEMLOCK,
        "MSGQUEUE" => libc::RLIMIT_MSGQUEUE,
        "NICE" => libc::RLIMIT_NICE,
        "NOFILE" => libc::RLIMIT_NOFILE,
        "NPROC" => libc::RLIMIT_NPROC,
        "RSS" => libc::RLIMIT_RSS,
        "RTPRIO" => libc::RLIMIT_RTPRIO,
        "RTTIME" => libc::RLIMIT_RTTIME,
        "SIGPENDING" => libc::RLIMIT_SIGPENDING,
        "STACK" => libc::RLIMIT_STACK,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\n web:x:33:34:w:/srv:/bin/sh\nbroken\n";
    const GROUP: &str = "root:x:0:\nwebs:x:34:\nlogs:x:40:other,web\n#old:x:41:web\n";

    fn find(image: &str, spec: UserSpec) -> Result<(u32, u32, Vec<u32>, String), String> {
        let found = resolve_in(image, &spec, PASSWD, GROUP).map_err(|e| e.message)?;
        Ok((found.uid, found.gid, found.groups, found.home))
    }

    #[test]
    fn users_and_groups_are_resolved_from_image_and_specification() {
        let plain = UserSpec::default();
        assert_eq!(find("", plain.clone()), Ok((0, 0, vec![0], "/root".into())));
        assert_eq!(find("web", plain.clone()), Ok((33, 34, vec![34, 40], "/srv".into())));
        assert_eq!(find("web:logs", plain.clone()), Ok((33, 40, vec![40], "/srv".into())));
        assert_eq!(find("1000:7", plain.clone()), Ok((1000, 7, vec![7], "/".into())));
        let spec = UserSpec { uid: Some(33), supplemental_groups: vec![9], ..plain.clone() };
        assert_eq!(find("root:root", spec), Ok((33, 34, vec![9, 34, 40], "/srv".into())));
        let strict = UserSpec { strict_groups: true, gid: Some(5), ..plain.clone() };
        assert_eq!(find("web", strict), Ok((33, 5, vec![5], "/srv".into())));
        for none in ["4294967295", "33:4294967295", "4294967296"] {
            assert!(find(none, plain.clone()).is_err(), "{none}");
        }
        let missing = find("nobody", plain);
        assert_eq!(missing, Err("unable to find user nobody: no matching entries in passwd file".into()));
    }
}
