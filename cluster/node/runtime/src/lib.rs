//! Containers and images on one Linux machine.
//!
//! It owns a directory (`RuntimeConfig::root`) with the image store, the layers, and one directory per pod
//! sandbox; a cgroup subtree; and one small **shim** process per sandbox. The shim (a fork of this program,
//! executed again once: see [`shim`]) holds the pod's namespaces, forks its containers, writes their logs and
//! keeps their exit codes. The [`Runtime`] handle inside the agent only communicates with shims and
//! registries, so that the agent can be restarted while containers run.
//!
//! Invariants:
//! - Nothing is mounted in the host's mount namespace: a container's mounts exist in its own and vanish with
//!   it.
//! - Only shims and the template process that they are forked from call `fork`; they have a single thread.
//! - Every path inside a root file system is resolved with `openat2(RESOLVE_IN_ROOT)`, or after the process
//!   has entered that root.
//! - An exit is recorded on disk before it is reported (a power failure may lose the last seconds); a
//!   container id is never reused.
//! - A blob is readable in the store only after its digest was verified.
//!
//! Map:
//! - [`spec`]: specifications; [`status`]: reported state; [`error`]: errors
//! - [`handle`]: the agent's side; [`shim`]: the shim; `wire`: the protocol between both; `guard_order`: the deadline of a fenced pod
//! - `container`: namespaces and restrictions of a container's processes; `cgroup`: resource limits and metrics; [`selinux`]: labels
//! - [`image`]: names, store, registries, archives and the built-in images; [`handler`]: external OCI runtimes
//! - `purge`: removal of everything; `trash`: deferred removal of directories; `tree`: removal and size of directory trees
//! - `full_disk`: writes that need no free space
//! - `sys`: system calls, sysctls, CPUs and ID maps; [`requirements`]: kernel features; [`rootless`]: nodes without root

mod cgroup;
mod container;
pub mod error;
mod full_disk;
mod guard_order;
pub mod handle;
pub mod handler;
pub mod image;
mod purge;
pub mod requirements;
pub mod rootless;
pub mod selinux;
pub mod shim;
pub mod spec;
pub mod status;
pub mod sys;
mod trash;
mod tree;
mod wire;

#[cfg(test)]
test_support::sandbox!(
    "cgroup::tests::cgroups_work_with_only_cgroup_v2" => "create cgroups",
    "cgroup::tests::processes_that_enter" => "create cgroups",
    "image::layer::implied::tests::implied_directories_get" => "set the owners of unpacked files",
    "image::layer::tests::" => "set the owners of unpacked files",
    "image::store::tests::" => "set the owners of unpacked files",
    "tree::tests::mounted_files_are_not_removed" => "mount a file system",
);

pub use error::{ExecError, HandlerError, ImageError, OpenError, PullError, RuntimeError};
pub use full_disk::is_disk_full;
pub use guard_order::GuardOrder;
pub use handle::{DirectSandbox, ExecSession, Pause, Runtime, ShimRelease, stop_all, system_uuid};
pub use handler::BUILT_IN_HANDLERS;
pub use image::{
    ImageConfig, ImageInfo, NeededImages, PullProgress, Pulled, Pulling, Removal, check_registries,
};
pub use spec::*;
pub use status::*;
pub use sys::interrupt_thread;
pub use trash::Trash;
pub use tree::{remove_tree, tree_usage};
