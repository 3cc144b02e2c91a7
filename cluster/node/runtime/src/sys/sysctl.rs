//! Kernel parameters (sysctls): names, files and namespaces.

/// Namespaces of a pod that have their own sysctls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Namespace {
    /// `net.*`.
    Network,
    /// Shared memory, semaphores and message queues.
    Ipc,
}

/// Sysctls of the IPC namespace in addition to `fs.mqueue.*`.
const IPC: [&str; 8] = [
    "kernel.msgmax",
    "kernel.msgmnb",
    "kernel.msgmni",
    "kernel.sem",
    "kernel.shm_rmid_forced",
    "kernel.shmall",
    "kernel.shmmax",
    "kernel.shmmni",
];

/// Returns a name with dots as separators. If the first separator is a slash, slashes separate and dots
/// belong to the parts: `net/ipv4/conf/eth0.100/forwarding` becomes `net.ipv4.conf.eth0/100.forwarding`.
pub fn normalize(name: &str) -> String {
    match name.find(['.', '/']) {
        Some(at) if name.as_bytes()[at] == b'/' => swap(name),
        _ => name.to_owned(),
    }
}

fn swap(name: &str) -> String {
    let other = |c| match c {
        '.' => '/',
        '/' => '.',
        c => c,
    };
    name.chars().map(other).collect()
}

/// Returns the file of a sysctl, relative to `/proc/sys`; `None` if the name has empty parts.
pub fn path(name: &str) -> Option<String> {
    let path = swap(&normalize(name));
    let sound = path.split('/').all(|part| !matches!(part, "" | "." | ".."));
    sound.then_some(path)
}

/// Returns the namespace of a sysctl; `None` if it applies to the whole machine or its name is invalid.
pub fn namespace(name: &str) -> Option<Namespace> {
    path(name)?;
    let name = normalize(name);
    match IPC.contains(&name.as_str()) || name.starts_with("fs.mqueue.") {
        true => Some(Namespace::Ipc),
        false => name.starts_with("net.").then_some(Namespace::Network),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sysctls_have_a_file_and_a_namespace() {
        use Namespace::{Ipc, Network};
        for (name, file, space) in [
            ("kernel.shm_rmid_forced", Some("kernel/shm_rmid_forced"), Some(Ipc)),
            ("kernel/shm_rmid_forced", Some("kernel/shm_rmid_forced"), Some(Ipc)),
            ("fs.mqueue.msg_max", Some("fs/mqueue/msg_max"), Some(Ipc)),
            ("net.core.somaxconn", Some("net/core/somaxconn"), Some(Network)),
            ("net.ipv4.conf.eth0/100.forwarding", Some("net/ipv4/conf/eth0.100/forwarding"), Some(Network)),
            ("net/ipv4/conf/eth0.100/forwarding", Some("net/ipv4/conf/eth0.100/forwarding"), Some(Network)),
            ("kernel.core_pattern", Some("kernel/core_pattern"), None),
            ("vm.swappiness", Some("vm/swappiness"), None),
            ("net/../kernel/core_pattern", None, None),
            ("net.//.kernel.core_pattern", None, None),
            ("net.", None, None),
            ("", None, None),
        ] {
            assert_eq!((path(name).as_deref(), namespace(name)), (file, space), "{name:?}");
        }
    }
}
