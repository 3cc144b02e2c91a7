//! Processes of a node besides its agent: shims, guards, containers and the cluster DNS.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

/// Length of a UID as text.
const UID_LENGTH: usize = 36;

/// A process, which its start time distinguishes from a later one with the same ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub pid: i32,
    started_ticks: u64,
}

impl Process {
    pub fn of(pid: i32) -> Option<Process> {
        Some(Process { pid, started_ticks: stat(pid)?.get(19)?.parse().ok()? })
    }

    /// Returns whether any of its threads is left, and may hold files and ports.
    pub fn is_running(self) -> bool {
        let is_zombie =
            |stat: Vec<String>| stat[0] == "Z" && stat.get(17).is_some_and(|threads| threads == "1");
        Process::of(self.pid) == Some(self) && stat(self.pid).is_some_and(|stat| !is_zombie(stat))
    }

    /// Sends a signal, unless the process has exited.
    pub fn signal(self, signal: Signal) -> Result<()> {
        let pid = Pid::from_raw(self.pid).context("process ID 0")?;
        let sent = pidfd_open(pid, PidfdFlags::empty()).and_then(|handle| {
            match Process::of(self.pid) == Some(self) {
                true => pidfd_send_signal(handle, signal),
                false => Ok(()),
            }
        });
        match sent {
            Ok(()) | Err(Errno::SRCH | Errno::INVAL | Errno::NOENT) => Ok(()),
            Err(error) => Err(error).with_context(|| format!("send a signal to process {}", self.pid)),
        }
    }
}

/// Returns the fields of `/proc/PID/stat` from the state on (proc_pid_stat(5)).
fn stat(pid: i32) -> Option<Vec<String>> {
    let text = String::from_utf8_lossy(&std::fs::read(format!("/proc/{pid}/stat")).ok()?).into_owned();
    Some(text.rsplit_once(") ")?.1.split(' ').map(str::to_owned).collect())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Shim,
    /// Holds the deadline of a fenced pod.
    Guard,
    /// First process of a container.
    Container,
    /// The same for a proxy of Ingresses and Gateways.
    Proxy,
    Dns,
    Other,
}

/// Process of a node.
#[derive(Clone, Debug)]
pub struct NodeProcess {
    pub process: Process,
    pub role: Role,
    /// UID of the pod; empty if it belongs to none.
    pub pod: String,
}

/// Returns the processes of the node with this parent cgroup and network namespace, the oldest first.
pub fn of_node(cgroup: &str, netns: &Path) -> Result<Vec<NodeProcess>> {
    let network = std::fs::metadata(netns).with_context(|| format!("read {}", netns.display()))?.ino();
    let pids =
        std::fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    // Only the initial user namespace has all IDs. In others, nodes may have no cgroups.
    let is_rootless =
        std::fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| !map.contains("4294967295"));
    let by_shim = |pid| if is_rootless { classify_by_shim(pid, cgroup) } else { None };
    let mut found: Vec<NodeProcess> =
        pids.filter_map(|pid| classify(pid, cgroup, network).or_else(|| by_shim(pid))).collect();
    found.sort_by_key(|found| (found.process.started_ticks, found.process.pid));
    Ok(found)
}

fn classify(pid: i32, cgroup: &str, network: u64) -> Option<NodeProcess> {
    let read = |file: &str| {
        Some(String::from_utf8_lossy(&std::fs::read(format!("/proc/{pid}/{file}")).ok()?).into_owned())
    };
    let groups = read("cgroup")?;
    let group =
        groups.lines().find_map(|line| line.split_once(&format!("/{cgroup}/"))).map(|(_, below)| below);
    if group.is_none() && std::fs::metadata(format!("/proc/{pid}/ns/net")).ok()?.ino() != network {
        return None;
    }
    let process = Process::of(pid).filter(|process| process.is_running())?;
    let arguments = read("cmdline")?;
    let subcommand = arguments.split('\0').nth(1).unwrap_or_default();
    let directory = std::fs::read_link(format!("/proc/{pid}/cwd")).unwrap_or_default();
    let sandbox =
        directory.parent().filter(|parent| parent.ends_with("runtime/sandboxes")).and(directory.file_name());
    let parent = stat(pid)?.get(1)?.clone();
    let parent_groups = std::fs::read_to_string(format!("/proc/{parent}/cgroup")).unwrap_or_default();
    let (role, pod) = match (group.and_then(pod_of_cgroup), sandbox.and_then(|name| name.to_str())) {
        // It has the directory of its shim, unless that has been removed.
        (_, pod) if read("comm")?.trim_end() == "trireme-guard" => (Role::Guard, pod.unwrap_or_default()),
        (_, Some(pod)) if group.is_some() => (Role::Shim, pod),
        (Some(pod), _) if parent_groups == groups => (Role::Other, pod),
        (Some(pod), _) if arguments.starts_with("/bin/trireme\0gateway") => (Role::Proxy, pod),
        (Some(pod), _) => (Role::Container, pod),
        _ if subcommand == "dns" => (Role::Dns, ""),
        // Other processes in the node's network, such as a shell, belong to the user.
        _ if group.is_some() => (Role::Other, ""),
        _ => return None,
    };
    Some(NodeProcess { process, role, pod: pod.to_owned() })
}

/// Classifies a process by its ancestors. A shim adopts the orphans of its pod, so it is an ancestor of all its processes.
fn classify_by_shim(pid: i32, cgroup: &str) -> Option<NodeProcess> {
    let process = Process::of(pid).filter(|process| process.is_running())?;
    let ancestors = std::iter::successors(Some(pid), |pid| stat(*pid)?.get(1)?.parse::<i32>().ok());
    let (depth, pod) =
        ancestors.enumerate().find_map(|(depth, pid)| pod_of_shim(pid, cgroup).map(|pod| (depth, pod)))?;
    let read = |file: &str| std::fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let role = match depth {
        0 if read("comm") == b"trireme-guard\n" => Role::Guard,
        0 => Role::Shim,
        1 if read("cmdline").starts_with(b"/bin/trireme\0gateway") => Role::Proxy,
        1 if !has_shim_arguments(pid) => Role::Container,
        _ => Role::Other,
    };
    Some(NodeProcess { process, role, pod })
}

fn has_shim_arguments(pid: i32) -> bool {
    let arguments = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&arguments).split('\0').nth(1) == Some("shim")
}

/// Returns the UID of the pod if the process is a shim or guard of the node. It works in `DIR/NODE/runtime/sandboxes/UID`.
fn pod_of_shim(pid: i32, cgroup: &str) -> Option<String> {
    let (id, node) = cgroup.strip_prefix("trireme-")?.split_once('/')?;
    let sandbox = std::fs::read_link(format!("/proc/{pid}/cwd")).ok()?;
    if !sandbox.parent()?.ends_with(format!("{node}/runtime/sandboxes")) || !has_shim_arguments(pid) {
        return None;
    }
    let settings = std::fs::read(sandbox.ancestors().nth(4)?.join("cluster.json")).ok()?;
    let settings: serde_json::Value = serde_json::from_slice(&settings).ok()?;
    sandbox.file_name()?.to_str().filter(|_| settings["id"] == id).map(str::to_owned)
}

/// Returns the UID in the path of a pod's cgroup.
pub fn pod_of_cgroup(path: &str) -> Option<&str> {
    path.split('/').find_map(|part| part.strip_prefix("pod").filter(|uid| uid.len() == UID_LENGTH))
}
