//! Specifications of sandboxes and containers, passed by the agent.
//!
//! They contain files, users and limits of this machine, and no types of the Kubernetes API.

use std::collections::BTreeMap;
use std::path::PathBuf;

use base::Secret;
use serde::{Deserialize, Serialize};

/// Configuration for [`crate::Runtime::open`].
#[derive(Debug, Clone, Default)]
pub struct RuntimeConfig {
    /// Directory of all data: images, layers, sandboxes. Created if missing; must be on a file system that
    /// supports the upper layer of an overlay (ext4, xfs, btrfs, tmpfs).
    pub root: PathBuf,
    /// Program started as `shim_exe shim ...`: it must call [`crate::shim::main`] at once.
    pub shim_exe: PathBuf,
    /// Parent cgroup of all pods, relative to the cgroup root, for example `trireme/node-1`.
    pub cgroup_parent: String,
    /// Registries and their mirrors.
    pub registries: RegistryConfig,
    /// Exceptions from the limits of all pods and containers.
    pub enforcement: Enforcement,
}

/// Exceptions from the enforcement of limits on a node.
#[derive(Debug, Clone, Copy, Default)]
pub struct Enforcement {
    /// CPU limits do not throttle.
    pub no_cpu_quota: bool,
    /// See [`Resources::single_process_oom_kill`].
    pub single_process_oom_kill: bool,
}

impl Enforcement {
    /// Returns the limits to write. A quota becomes unlimited instead of absent, so that running containers lose theirs.
    pub(crate) fn apply(self, resources: &Resources) -> Resources {
        Resources {
            cpu_quota: resources.cpu_quota.map(|quota| if self.no_cpu_quota { -1 } else { quota }),
            single_process_oom_kill: self.single_process_oom_kill || resources.single_process_oom_kill,
            ..resources.clone()
        }
    }
}

/// Access to image registries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegistryConfig {
    /// Registry hosts (`host[:port]`) reached over plain HTTP. `localhost` and `127.0.0.1` always are.
    pub insecure_http: Vec<String>,
    /// Mirrors by registry host, tried in order before the registry; `*` for all registries without their
    /// own.
    pub mirrors: BTreeMap<String, Vec<Mirror>>,
    /// Credentials and certificates by host; `*` has the certificates for all hosts without an entry.
    pub hosts: BTreeMap<String, HostConfig>,
    /// Never contact a registry that has mirrors; use only the mirrors.
    pub only_mirrors: bool,
    /// Forward proxy `http://IP:PORT`: CONNECT for https, absolute-form requests for http. `NO_PROXY` applies.
    pub proxy: Option<Secret>,
    /// Directory of a cache of pulled blobs, which other runtimes may share.
    pub cache_dir: Option<PathBuf>,
    /// Directory of the images that were loaded into a local cluster.
    pub loaded_dir: Option<PathBuf>,
}

/// A host that serves images of other registries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mirror {
    /// `https://HOST[:PORT]`, with a path if its repositories are not below `/v2`.
    pub url: String,
    /// Rewrite rules for repository names: regular expression and replacement (`$1` is the first group).
    pub rewrites: Vec<(String, String)>,
}

/// Credentials and certificates for one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct HostConfig {
    /// Used if a pull has no credentials of its own.
    pub auth: Option<RegistryAuth>,
    /// PEM file with CA certificates, or a directory of them, in addition to the machine's.
    pub ca_file: Option<PathBuf>,
    /// PEM files with the client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Accept any server certificate.
    pub skip_verify: bool,
}

/// Registry credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RegistryAuth {
    /// User name for basic authentication; empty if `password` is an identity token that is exchanged for
    /// access tokens.
    pub username: String,
    /// Password of basic authentication.
    pub password: Secret,
    /// Bearer token, used instead of user name and password when set.
    pub token: Option<Secret>,
}

/// Resource limits of one cgroup. Absent ones are unlimited.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    /// Relative CPU weight in cgroup v1 shares (2..=262144; 1024 corresponds to a request of one CPU).
    pub cpu_shares: Option<u64>,
    /// CPU time in microseconds per `cpu_period`.
    pub cpu_quota: Option<i64>,
    /// Length of a period in microseconds; defaults to 100,000.
    pub cpu_period: Option<u64>,
    /// Maximum memory, in bytes.
    pub memory_limit: Option<u64>,
    /// Maximum number of processes and threads.
    pub pids: Option<u64>,
    /// Maximum size of huge pages in bytes, by page size as named by the kernel (`2MB`, `1GB`).
    #[serde(default)]
    pub huge_pages: BTreeMap<String, u64>,
    /// With cgroup v2, the OOM killer kills one process of a container instead of all.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub single_process_oom_kill: bool,
}

/// Location and limits of a pod's cgroup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CgroupSpec {
    /// Path below `RuntimeConfig::cgroup_parent`, by quality of service: empty for guaranteed, `burstable`,
    /// `besteffort`.
    pub parent: String,
    /// Limits of the whole pod.
    pub resources: Resources,
}

/// An external OCI runtime that runs all containers of a sandbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handler {
    /// Name in the `handler` field of RuntimeClasses.
    pub name: String,
    /// Absolute path of the program.
    pub program: PathBuf,
    /// Global options of the program, passed before each command.
    pub args: Vec<String>,
    /// Kind of the program.
    pub kind: HandlerKind,
}

/// Kind of an OCI runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HandlerKind {
    /// Containers are processes of this machine: runc, crun, youki, nvidia-container-runtime.
    Runc,
    /// All containers of a pod run inside one sandbox process with its own kernel: runsc.
    Gvisor,
}

/// A pod sandbox: the namespaces, hostname and cgroup that its containers share.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SandboxSpec {
    /// The pod's uid; `[A-Za-z0-9_.-]`, at most 128 characters.
    pub id: String,
    /// The pod's name.
    pub name: String,
    /// The pod's Kubernetes namespace.
    pub namespace: String,
    /// Host name of the containers; defaults to the machine's.
    pub hostname: String,
    /// Use the agent's network and UTS namespaces; `hostname` then only sets the variable `HOSTNAME`.
    pub host_network: bool,
    /// Use the machine's PID namespace.
    pub host_pid: bool,
    /// Use the machine's IPC namespace and `/dev/shm`.
    pub host_ipc: bool,
    /// Share one PID namespace between all containers.
    pub share_pid: bool,
    /// Use a user namespace with its own range of user IDs (`hostUsers: false`): root inside has no
    /// privileges outside. Cannot be combined with any namespace of the machine.
    #[serde(default)]
    pub private_users: bool,
    /// SELinux level of the pod; empty for categories that no other pod has.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub selinux_level: String,
    /// Sysctls of the pod's namespaces, by names such as `net.ipv4.ip_unprivileged_port_start`.
    pub sysctls: BTreeMap<String, String>,
    /// Stored, but not interpreted.
    pub labels: BTreeMap<String, String>,
    /// Stored, but not interpreted.
    pub annotations: BTreeMap<String, String>,
    /// Number of earlier sandboxes of this pod.
    pub attempt: u32,
    /// The pod's cgroup.
    pub cgroup: CgroupSpec,
    /// Directory for log files, created if missing.
    pub log_dir: PathBuf,
    /// External runtime of all its containers; `None` for the built-in one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handler: Option<Handler>,
}

/// Mount propagation between host and container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Propagation {
    /// None.
    #[default]
    Private,
    /// Later mounts of the host appear in the container.
    HostToContainer,
    /// Later mounts of either side appear on the other.
    Bidirectional,
}

/// A file or directory of the machine, or of another image, that is mounted into a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// Absolute path on the machine. If `sub_path` is set, it is resolved below this path.
    pub host_path: PathBuf,
    /// Id or name of a present image whose files are mounted instead of `host_path`: always read-only.
    /// Empty for a path of the machine.
    #[serde(default)]
    pub image: String,
    /// Path below `host_path`, which it cannot leave (symbolic links included). Created as a directory if
    /// missing; in an image it must exist.
    pub sub_path: Option<PathBuf>,
    /// Path in the container, from its root; created if missing.
    pub container_path: PathBuf,
    /// Make this mount read-only.
    pub read_only: bool,
    /// Make mounts below it read-only, too.
    pub recursive_read_only: bool,
    /// Propagation of later mounts.
    pub propagation: Propagation,
    /// SELinux label that the files get; `None` keeps their labels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relabel: Option<Relabel>,
}

/// SELinux label of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relabel {
    /// With the level of the container.
    Private,
    /// Without categories, for containers with different levels.
    Shared,
}

/// Fields of a container's SELinux context. Empty ones have their defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeLinuxOptions {
    /// SELinux user.
    pub user: String,
    /// Role.
    pub role: String,
    /// Type of its processes.
    pub type_: String,
    /// Sensitivity and categories, such as `s0:c1,c2`.
    pub level: String,
}

/// A device of the machine that is available in a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// Path on the machine.
    pub host_path: PathBuf,
    /// Path in the container.
    pub container_path: PathBuf,
    /// Any of `r`, `w`, `m`; empty for all.
    pub permissions: String,
}

/// A program of the machine that prepares a container's root file system (OCI: `createContainer` hook).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hook {
    /// Absolute path on the machine.
    pub path: PathBuf,
    /// Arguments, beginning with the program's name.
    #[serde(default)]
    pub args: Vec<String>,
    /// All environment variables, as `NAME=VALUE`.
    #[serde(default)]
    pub env: Vec<String>,
}

/// Seccomp profile.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seccomp {
    /// Allows the system calls of ordinary programs; others fail with `EPERM` or `ENOSYS`.
    #[default]
    RuntimeDefault,
    /// No filter.
    Unconfined,
    /// A JSON file on this machine in the format of the container runtimes.
    Localhost(PathBuf),
}

/// AppArmor profile, on machines that support it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppArmor {
    /// The default profile if the container is not privileged and the machine supports it, else that of the runtime.
    #[default]
    Inherited,
    /// The default profile for containers, which the machine must support.
    RuntimeDefault,
    /// No profile.
    Unconfined,
    /// Name of a profile that is loaded into this machine's kernel.
    Localhost(String),
}

/// User and groups of a container. Absent values come from the image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserSpec {
    /// User ID; defaults to the image's user.
    pub uid: Option<u32>,
    /// Primary group ID; defaults to the user's group in the image.
    pub gid: Option<u32>,
    /// Supplementary groups in addition to those of the user in the image's `/etc/group` (`fsGroup`,
    /// `supplementalGroups`).
    pub supplemental_groups: Vec<u32>,
    /// Ignore the groups in the image's `/etc/group`.
    pub strict_groups: bool,
    /// The pod mounts files of the user who runs a node without root. A container with that user's ID owns them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub mounts_user_files: bool,
}

/// Soft and hard limit of a process resource, by its name without `RLIMIT_`, for example `NOFILE`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rlimit {
    /// Name in upper case.
    pub name: String,
    /// Soft limit.
    pub soft: u64,
    /// Hard limit.
    pub hard: u64,
}

/// Rotation of a container's log: `0.log` is the newest file, followed by `0.log.1`, `0.log.2` and so on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLimits {
    /// Size in bytes at which a file is rotated.
    pub max_bytes: u64,
    /// Number of files kept, including the current one; at least 2.
    pub max_files: u32,
}

impl Default for LogLimits {
    fn default() -> Self {
        LogLimits { max_bytes: 10 << 20, max_files: 5 }
    }
}

/// Specification of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerSpec {
    /// Its name in the pod.
    pub name: String,
    /// Number of earlier containers with that name.
    pub attempt: u32,
    /// Image id (`sha256:...`) or any name of a present image.
    pub image_id: String,
    /// Image name given by the user, reported as `image_ref`. May be empty.
    pub image: String,
    /// Replaces the image's entry point unless empty.
    pub command: Vec<String>,
    /// Replaces the image's arguments unless empty, or if `command` is set.
    pub args: Vec<String>,
    /// Environment variables in addition to the image's; of duplicates, the last one applies.
    pub env: Secret<Vec<(String, String)>>,
    /// Working directory; defaults to the image's.
    pub working_dir: String,
    /// Mounts, applied in order of their container path.
    pub mounts: Vec<Mount>,
    /// User and groups.
    pub user: UserSpec,
    /// All capabilities, all devices, no masked paths, no seccomp filter.
    pub privileged: bool,
    /// Capabilities in addition to the default set (`NET_ADMIN`, with or without `CAP_`, or `ALL`).
    pub cap_add: Vec<String>,
    /// Capabilities removed from the default set, or `ALL`.
    pub cap_drop: Vec<String>,
    /// Make the root file system read-only.
    pub read_only_root: bool,
    /// Forbid gaining privileges by executing set-uid programs.
    pub no_new_privs: bool,
    /// Id of a running container of the same sandbox whose PID namespace this one joins: it sees the
    /// other's processes, and ends with them. If absent, the configuration of the sandbox determines the
    /// PID namespace.
    #[serde(default, rename = "pids_of")]
    pub target_container: Option<String>,
    /// Seccomp profile.
    pub seccomp: Seccomp,
    /// AppArmor profile.
    #[serde(default)]
    pub apparmor: AppArmor,
    /// SELinux context, if the sandbox has labels.
    #[serde(default)]
    pub selinux: SeLinuxOptions,
    /// Additional devices.
    pub devices: Vec<Device>,
    /// Hooks that the drivers of these devices require.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hooks: Vec<Hook>,
    /// Allocate a terminal; standard error is then part of standard output.
    pub tty: bool,
    /// Keep standard input open for `attach`.
    pub stdin: bool,
    /// Close standard input when the first attached client closes it.
    pub stdin_once: bool,
    /// Resource limits of the container's cgroup.
    pub resources: Resources,
    /// Process limits (`rlimit`).
    pub rlimits: Vec<Rlimit>,
    /// CRI log file; if empty, output is not logged.
    pub log_path: PathBuf,
    /// Rotation of the log file.
    pub log_limits: LogLimits,
    /// Masked paths; `None` for the default list.
    pub masked_paths: Option<Vec<PathBuf>>,
    /// Read-only paths; `None` for the default list.
    pub readonly_paths: Option<Vec<PathBuf>>,
    /// Stored, but not interpreted.
    pub labels: BTreeMap<String, String>,
    /// Stored, but not interpreted.
    pub annotations: BTreeMap<String, String>,
    /// Adjustment of the OOM killer's score, -1000..=1000.
    pub oom_score_adj: i32,
    /// Applies when the machine shuts down.
    pub stop: StopRequest,
}

/// Stop signal and grace period of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopRequest {
    /// Signal to terminate.
    pub signal: i32,
    /// Grace period, after which the container is killed.
    pub grace: std::time::Duration,
}

impl Default for StopRequest {
    fn default() -> Self {
        StopRequest { signal: libc::SIGTERM, grace: std::time::Duration::from_secs(30) }
    }
}

impl Default for ContainerSpec {
    fn default() -> Self {
        ContainerSpec {
            name: String::new(),
            attempt: 0,
            image_id: String::new(),
            image: String::new(),
            command: Vec::new(),
            args: Vec::new(),
            env: Secret::default(),
            working_dir: String::new(),
            mounts: Vec::new(),
            user: UserSpec::default(),
            privileged: false,
            cap_add: Vec::new(),
            cap_drop: Vec::new(),
            read_only_root: false,
            no_new_privs: false,
            target_container: None,
            seccomp: Seccomp::Unconfined,
            apparmor: AppArmor::Inherited,
            selinux: SeLinuxOptions::default(),
            devices: Vec::new(),
            hooks: Vec::new(),
            tty: false,
            stdin: false,
            stdin_once: false,
            resources: Resources::default(),
            rlimits: Vec::new(),
            log_path: PathBuf::new(),
            log_limits: LogLimits::default(),
            masked_paths: None,
            readonly_paths: None,
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
            oom_score_adj: 0,
            stop: StopRequest::default(),
        }
    }
}

/// An additional process in a running container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecSpec {
    /// Program and arguments.
    pub cmd: Vec<String>,
    /// Allocate a terminal.
    pub tty: bool,
    /// Provide a standard input.
    pub stdin: bool,
    /// Environment variables in addition to the container's.
    pub env: Vec<(String, String)>,
}
