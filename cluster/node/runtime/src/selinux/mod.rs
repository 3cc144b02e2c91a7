//! SELinux: the labels of containers and their files.
//!
//! Invariants:
//! - A sandbox gets its labels when it is created, and keeps them. One without labels never gets any, so neither an
//!   upgrade nor a new policy module changes a running pod.
//! - A label is only used after the loaded policy has confirmed that a container can start with it.
//! - An allocated level differs from the levels of all other sandboxes.
//!
//! Map: `context` security contexts (pure), `policy` queries of the loaded policy, `labels` the labels of sandboxes
//! and containers, `relabel` the labels of files.

mod context;
mod labels;
mod policy;
mod relabel;

pub(crate) use labels::{ContainerLabels, SandboxLabels};
pub use policy::{ContainerTypes, Support, service_support};
pub(crate) use relabel::{label_directory, label_layer, label_volume};

/// Policy module for machines whose policy has no usable container types, in the Common Intermediate Language.
pub const MODULE: &str = include_str!("../../../../../deploy/selinux/trireme.cil");

/// Remedy for [`Support::Unconfined`].
pub const REMEDY: &str = "On RHEL and Fedora, run `dnf install container-selinux`. On Debian, run `trireme check \
    --print-selinux-module >trireme.cil && semodule -i trireme.cil`. Run the agent as a service, and recreate the pods";
