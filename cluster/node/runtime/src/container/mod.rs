//! Starts a container's processes: namespaces, mounts, devices, user, capabilities, seccomp filter.
//!
//! Runs inside the shim and in the processes that it forks.
//!
//! Map: `spawn` is the parent's side, `child` the steps of the forked child until it executes the program,
//! `parent_channel` the messages between both, `program` the search and execution of the program; `mounts`
//! its file systems, `mount` the system calls for them, `hooks` programs of device drivers; `identity` users,
//! groups and process limits, `capability` capabilities, `seccomp` and `apparmor` the profiles;
//! `pid_namespace` PID namespaces that containers share, `user_namespace` the pod's user namespace;
//! `single_user` the users of a node with one ID, `host_user` the user who runs a node with more;
//! `oci` starts containers through a runtime handler instead.

pub mod apparmor;
mod capability;
mod child;
mod hooks;
mod host_user;
mod identity;
mod mount;
mod mounts;
pub mod oci;
mod parent_channel;
mod pid_namespace;
mod program;
mod seccomp;
mod single_user;
mod spawn;
mod user_namespace;

use std::fmt::Display;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use base::Secret;
use serde::{Deserialize, Serialize};

pub use capability::resolve as resolve_capabilities;
pub use child::Io;
pub use mount::{create_shm_namespace, new_mount, read_only_program};
pub use mounts::declared_volumes::{DATA_DIR as VOLUME_DATA_DIR, data_dirs as volume_data_dirs};
pub use mounts::devices::cgroup_rules as device_rules;
pub use mounts::image_volumes::MOUNT_POINT as IMAGE_MOUNT_POINT;
pub use mounts::restrict::{default_masked, default_readonly};
pub use pid_namespace::SharedPidNamespace;
pub use seccomp::{Filter, oci_profile as oci_seccomp_profile};
pub use spawn::{SpawnedProcess, exec_in_container, is_child, start_container};
pub use user_namespace::{IDS_PER_POD, UserNamespace};

use crate::cgroup::{Layout, Mode};
use crate::selinux::ContainerLabels;
use crate::spec::{Device, Hook, LogLimits, Mount, Resources, Rlimit, StopRequest, UserSpec};
use crate::sys::id_map::is_rootless_node;
use crate::sys::{ATTR_NODEV, SingleThread};

/// Complete plan of a container: the shim needs no other information to start it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Launch {
    /// Container id.
    pub id: String,
    /// Directory below `ROOT/containers`, with `u`pper layer, `w`ork directory and `m`ount point.
    pub dir: String,
    /// Layer directories below `ROOT/images/layers`, uppermost first.
    pub layers: Vec<String>,
    /// Program and arguments.
    pub args: Vec<String>,
    /// Environment variables, without duplicates.
    pub env: Secret<Vec<(String, String)>>,
    /// Working directory.
    pub cwd: String,
    /// The image's user, `user[:group]`.
    pub image_user: String,
    /// User and groups of the specification.
    pub user: UserSpec,
    /// Capabilities as a bit set.
    pub capabilities: u64,
    /// As specified.
    pub privileged: bool,
    /// As specified.
    pub read_only_root: bool,
    /// As specified.
    pub no_new_privs: bool,
    /// As specified.
    #[serde(default, rename = "pids_of")]
    pub target_container: Option<String>,
    /// Compiled seccomp filter.
    pub filter: Filter,
    /// Seccomp profile for a runtime handler, which replaces `filter`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oci_seccomp: Option<serde_json::Value>,
    /// AppArmor profile to change to, if any.
    pub apparmor: Option<String>,
    /// SELinux labels, if the sandbox has them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selinux: Option<ContainerLabels>,
    /// As specified, without image volumes; sorted by container path.
    pub mounts: Vec<Mount>,
    /// Image volumes.
    #[serde(default)]
    pub image_mounts: Vec<ImageMount>,
    /// Paths that the image declares as volumes, without those that `mounts` covers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub declared_volumes: Vec<PathBuf>,
    /// As specified.
    pub devices: Vec<Device>,
    /// As specified.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hooks: Vec<Hook>,
    /// Masked paths.
    pub masked_paths: Vec<PathBuf>,
    /// Read-only paths.
    pub readonly_paths: Vec<PathBuf>,
    /// As specified.
    pub tty: bool,
    /// As specified.
    pub stdin: bool,
    /// As specified.
    pub stdin_once: bool,
    /// As specified.
    pub resources: Resources,
    /// As specified.
    pub rlimits: Vec<Rlimit>,
    /// As specified.
    pub oom_score_adj: i32,
    /// Cgroup, relative to the roots of the hierarchies.
    pub cgroup: PathBuf,
    /// CRI log file; empty for none.
    pub log_path: PathBuf,
    /// As specified.
    #[serde(default)]
    pub log_limits: LogLimits,
    /// As specified.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stop: StopRequest,
    /// Its cgroup enforces a list of devices. Only the shim sets this.
    #[serde(skip)]
    pub has_device_list: bool,
}

fn is_default(stop: &StopRequest) -> bool {
    *stop == StopRequest::default()
}

impl Launch {
    /// Returns whether it has the capability to mount file systems.
    pub fn can_mount(&self) -> bool {
        self.capabilities & caps::Capability::CAP_SYS_ADMIN.bitmask() != 0
    }

    /// Returns the SELinux label to which its processes change.
    fn process_label(&self) -> Option<&str> {
        self.selinux.as_ref()?.process.as_deref()
    }

    /// Returns the SELinux label of the file systems that are created for it.
    fn file_label(&self) -> Option<&str> {
        self.selinux.as_ref().map(|labels| labels.file.as_str())
    }

    /// Returns further options of its overlays for `mount(2)`. The quotes protect the comma between categories.
    fn overlay_options(&self) -> String {
        let xattrs = if is_rootless_node() { ",userxattr" } else { "" };
        self.file_label().map(|label| format!(",context=\"{label}\"")).unwrap_or_default() + xattrs
    }

    /// Returns whether its mounts must keep it from opening devices, because its cgroup does not.
    fn needs_nodev(&self) -> bool {
        !self.privileged && !self.has_device_list
    }

    /// Returns the attributes that its bind mounts get in addition to those of their sources.
    fn bind_attrs(&self) -> u64 {
        if self.needs_nodev() { ATTR_NODEV } else { 0 }
    }
}

/// A read-only mount of files of another image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageMount {
    /// Layer directories below `ROOT/images/layers`, uppermost first; at least two, as overlayfs requires.
    pub layers: Vec<String>,
    /// The mounted file or directory, resolved as if the image were the root directory.
    pub sub_path: PathBuf,
    /// Absolute path in the container.
    pub container_path: PathBuf,
}

/// A pod sandbox, as its shim holds it: the namespaces and directories that all its containers share.
pub struct PodSandbox {
    /// Allows the shim to fork.
    pub thread: SingleThread,
    /// The runtime's root directory, as this process sees it.
    pub root: PathBuf,
    /// Cgroup hierarchies of this machine.
    pub layout: Layout,
    /// Mount namespace of the shim.
    pub host_mounts: OwnedFd,
    /// Mount namespace whose root is the pod's `/dev/shm`; `None` if the pod uses the machine's.
    pub shm: Option<OwnedFd>,
    /// PID namespace that all containers share; `None` if each has its own.
    pub pid_namespace: Option<SharedPidNamespace>,
    /// Use the machine's PID namespace for the containers.
    pub host_pid: bool,
    /// The pod's user namespace, if it has one.
    pub user_namespace: Option<UserNamespace>,
    /// The runtime handler that starts its containers, if it has one.
    pub handler: Option<oci::OciRuntime>,
}

impl PodSandbox {
    /// Returns whether a container uses the machine's cgroup namespace. With cgroup v2 privileged ones do, as with
    /// containerd: monitoring agents find the pods of processes by their cgroups.
    pub fn shows_all_cgroups(&self, launch: &Launch) -> bool {
        launch.privileged
            && self.layout.mode == Mode::V2
            && self.user_namespace.is_none()
            && !is_rootless_node()
    }

    /// Returns its runtime handler if that is gVisor.
    pub fn gvisor(&self) -> Option<&oci::OciRuntime> {
        self.handler.as_ref().filter(|oci| oci.is_gvisor())
    }
}

/// Failure to execute a program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// 127 if not found, 126 if not executable, 128 otherwise.
    pub exit_code: i32,
    /// Message shown to users.
    pub message: String,
}

impl Failure {
    /// Creates a failure of the setup, with exit code 128.
    pub fn new(message: impl Into<String>) -> Failure {
        Failure { exit_code: 128, message: message.into() }
    }
}

/// Formats an error like C programs do: without the error number, in lower case.
pub fn error_text(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut letters = text.chars();
    let first = letters.next().map(|c| c.to_lowercase().to_string()).unwrap_or_default();
    first + letters.as_str()
}

/// Adds the name of the failed step to an error.
trait Step<T> {
    fn step(self, what: impl Display) -> Result<T, Failure>;
}

impl<T> Step<T> for io::Result<T> {
    fn step(self, what: impl Display) -> Result<T, Failure> {
        self.map_err(|e| Failure::new(format!("{what}: {}", error_text(&e))))
    }
}

impl<T> Step<T> for Result<T, rustix::io::Errno> {
    fn step(self, what: impl Display) -> Result<T, Failure> {
        self.map_err(io::Error::from).step(what)
    }
}
