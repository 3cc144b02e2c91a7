//! State that the runtime reports: sandboxes, containers and the machine.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::spec::{CgroupSpec, Handler};

/// A pod sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sandbox {
    /// The pod's uid.
    pub id: String,
    /// The pod's name.
    pub name: String,
    /// The pod's namespace.
    pub namespace: String,
    /// PID of the shim, in whose namespaces the pod runs; 0 if not ready.
    pub pid: u32,
    /// Path of the network namespace, `/proc/PID/ns/net`.
    pub netns: PathBuf,
    /// Set while its shim is running.
    pub ready: bool,
    /// Uses the agent's network namespace.
    pub host_network: bool,
    /// As specified.
    pub hostname: String,
    /// As in the specification.
    pub attempt: u32,
    /// Creation time.
    pub created_at: jiff::Timestamp,
    /// As in the specification.
    pub labels: BTreeMap<String, String>,
    /// As in the specification.
    pub annotations: BTreeMap<String, String>,
    /// As in the specification.
    pub log_dir: PathBuf,
    /// As in the specification.
    pub handler: Option<Handler>,
    /// As in the specification: without later changes of the limits.
    pub cgroup: CgroupSpec,
}

/// State of a container: `Created -> Running -> Exited`, or `Created -> Exited` if it cannot start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContainerState {
    /// Created, but not started.
    Created,
    /// Its first process is running.
    Running,
    /// All its processes have exited.
    Exited,
}

/// Status of a container, as last reported by its shim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerStatus {
    /// 64 hexadecimal digits.
    pub id: String,
    /// Id of its sandbox.
    pub sandbox_id: String,
    /// Its name in the pod.
    pub name: String,
    /// As in the specification.
    pub attempt: u32,
    /// Current state.
    pub state: ContainerState,
    /// PID of its first process on this machine; 0 unless running.
    pub pid: u32,
    /// Creation time.
    pub created_at: jiff::Timestamp,
    /// Time at which its first process was executed.
    pub started_at: Option<jiff::Timestamp>,
    /// Time at which its first process exited.
    pub finished_at: Option<jiff::Timestamp>,
    /// Exit code; 128 + signal if it was killed by a signal; 128 if it could not be started.
    pub exit_code: Option<i32>,
    /// Signal that killed its first process.
    pub signal: Option<i32>,
    /// Set after the OOM killer has killed one of its processes.
    pub oom_killed: bool,
    /// Reason why it could not start, worded as in Kubernetes; empty otherwise.
    pub message: String,
    /// Image id: `sha256:...`, the digest of its configuration.
    pub image_id: String,
    /// Image name in the specification, or the id.
    pub image_ref: String,
    /// Ids of the images that are mounted as volumes.
    #[serde(default)]
    pub volume_images: Vec<String>,
    /// As in the specification.
    pub labels: BTreeMap<String, String>,
    /// As in the specification.
    pub annotations: BTreeMap<String, String>,
    /// CRI log file.
    pub log_path: PathBuf,
    /// User and groups of its first process; `None` before it is started.
    #[serde(default)]
    pub user: Option<ContainerUser>,
}

/// User and groups of a process, with the IDs inside the container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerUser {
    /// User ID.
    pub uid: u32,
    /// Primary group ID.
    pub gid: u32,
    /// Supplementary groups, including the primary one.
    pub groups: Vec<u32>,
}

/// Kind of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// A container was started.
    Started,
    /// A container has exited; its status has the exit code.
    Exited,
    /// The OOM killer has killed a process of the container (`Exited` follows if it was the first process).
    Oom,
    /// The sandbox's shim has exited unexpectedly; `container_id` is empty.
    SandboxLost,
}

/// An event of a container or sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeEvent {
    /// Id of the container.
    pub container_id: String,
    /// Id of its sandbox.
    pub sandbox_id: String,
    /// Kind of the event.
    pub kind: EventKind,
}

/// Resource usage of a container or of a whole pod.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    /// CPU time used, in nanoseconds.
    pub cpu_ns: u64,
    /// Memory in use including page cache, in bytes.
    pub memory_usage: u64,
    /// Memory in use without inactive page cache, in bytes: the value that eviction uses.
    pub memory_working_set: u64,
    /// Anonymous memory, in bytes.
    pub memory_rss: u64,
    /// Number of major page faults.
    pub major_page_faults: u64,
    /// Number of page faults.
    pub page_faults: u64,
    /// Number of processes and threads.
    pub pids: u64,
}

/// Parts of the [`Counters`] that a caller needs. Each includes the earlier ones, and costs more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Detail {
    /// [`Counters::stats`].
    Usage,
    /// Memory limit, swap and stalls.
    Summary,
    All,
}

/// All cgroup counters of a container or a pod. Those that the kernel does not provide are 0 or `None`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counters {
    /// Path of the cgroup, relative to the roots of the hierarchies.
    pub cgroup: PathBuf,
    /// Basic resource usage.
    pub stats: Stats,
    /// CPU time in user mode, in nanoseconds.
    pub cpu_user_ns: u64,
    /// CPU time in kernel mode, in nanoseconds.
    pub cpu_system_ns: u64,
    /// Number of CPU periods with running processes under a quota.
    pub cpu_periods: u64,
    /// Number of these periods in which the quota was exhausted.
    pub cpu_throttled_periods: u64,
    /// Total time for which processes were throttled, in nanoseconds.
    pub cpu_throttled_ns: u64,
    /// CPU weight in cgroup v1 shares.
    pub cpu_shares: u64,
    /// CPU time per period in microseconds; -1 or `None` means no quota.
    pub cpu_quota_us: Option<i64>,
    /// Length of a CPU period, in microseconds.
    pub cpu_period_us: u64,
    /// Page cache, in bytes.
    pub memory_cache: u64,
    /// Mapped files, in bytes.
    pub memory_mapped_file: u64,
    /// Swap in use, in bytes.
    pub memory_swap: u64,
    /// Active page cache, in bytes.
    pub memory_active_file: u64,
    /// Inactive page cache, in bytes.
    pub memory_inactive_file: u64,
    /// Kernel memory, in bytes.
    pub memory_kernel: u64,
    /// Maximum memory usage so far, in bytes.
    pub memory_max_usage: u64,
    /// Number of times that the memory limit was reached.
    pub memory_failures: u64,
    /// Memory limit, in bytes.
    pub memory_limit: Option<u64>,
    /// Number of processes, without their additional threads.
    pub processes: u64,
    /// Maximum number of processes and threads.
    pub pids_limit: Option<u64>,
    /// Number of processes killed by the OOM killer.
    pub oom_kills: u64,
    /// Input and output by block device.
    pub io: Vec<DeviceIo>,
    /// CPU pressure.
    pub cpu_stall: Option<Stall>,
    /// Memory pressure.
    pub memory_stall: Option<Stall>,
    /// I/O pressure.
    pub io_stall: Option<Stall>,
}

/// Input and output of one block device.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeviceIo {
    /// Major device number.
    pub major: u32,
    /// Minor device number.
    pub minor: u32,
    /// Number of bytes read.
    pub read_bytes: u64,
    /// Number of bytes written.
    pub written_bytes: u64,
    /// Number of read operations.
    pub reads: u64,
    /// Number of write operations.
    pub writes: u64,
}

/// Pressure stall information (PSI): time lost to waiting for a resource.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stall {
    /// Time in which at least one process was waiting.
    pub some: StallTime,
    /// Time in which all processes were waiting.
    pub full: StallTime,
}

/// One line of pressure stall information.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StallTime {
    /// Total, in microseconds.
    pub total_us: u64,
    /// Share of the last 10, 60 and 300 s, in hundredths of a percent.
    pub averages: [u32; 3],
}

impl Stall {
    /// Parses `some avg10=0.00 avg60=0.00 avg300=0.00 total=12`, and the same for `full`; `None` if the kernel does
    /// not provide it.
    pub fn parse(table: &str) -> Option<Stall> {
        let time = |kind: &str| {
            let line = table.lines().find_map(|line| line.strip_prefix(kind))?;
            let field = |name: &str| line.split(' ').find_map(|field| field.strip_prefix(name));
            let average = |name| field(name).and_then(|text| text.replace('.', "").parse().ok()).unwrap_or(0);
            let averages = ["avg10=", "avg60=", "avg300="].map(average);
            Some(StallTime { total_us: field("total=")?.parse().ok()?, averages })
        };
        // Older kernels have no `full` for the CPU.
        Some(Stall { some: time("some")?, full: time("full").unwrap_or_default() })
    }
}

/// Size of a directory tree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FsUsage {
    /// Number of bytes used.
    pub used_bytes: u64,
    /// Number of inodes used.
    pub inodes: u64,
}

/// Capacity of the machine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Capacity {
    /// Number of logical CPUs.
    pub cpus: u64,
    /// Total memory, in bytes.
    pub memory_bytes: u64,
    /// Size of the file system that contains the root directory, in bytes.
    pub disk_bytes: u64,
    /// Available space in that file system, in bytes.
    pub disk_available_bytes: u64,
    /// Number of inodes in that file system.
    pub disk_inodes: u64,
    /// Number of available inodes in that file system.
    pub disk_inodes_available: u64,
}

/// Names, versions and ids for the status of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VersionInfo {
    /// `trireme`.
    pub runtime_name: String,
    /// Version of this crate.
    pub runtime_version: String,
    /// Kernel release.
    pub kernel_version: String,
    /// `PRETTY_NAME` of os-release.
    pub os_image: String,
    /// `linux`.
    pub operating_system: String,
    /// CPU architecture, by its name in Go: `amd64`, `arm64`.
    pub architecture: String,
    /// `/etc/machine-id`; empty if missing.
    pub machine_id: String,
    /// SMBIOS UUID, or the machine id if there is none.
    pub system_uuid: String,
    /// The kernel's boot id.
    pub boot_id: String,
    /// Cgroup version: `v1`, `v2` or `hybrid`.
    pub cgroups: String,
}
