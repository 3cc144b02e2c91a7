//! Connects pods with CNI plugins, in place of the built-in pod network. Specification: Container Network Interface 1.1.0.
//!
//! - `plugins.rs` runs the plugins of a network
//! - `attachments.rs` what is needed to disconnect a pod: its record and its pinned network namespace
//! - `dns_pod.rs` the pod in which the cluster DNS answers
//! - `network.rs` the interface for the agent
//!
//! A connected pod depends on neither the configuration nor the plugins until it is deleted.

mod attachments;
mod dns_pod;
mod network;
mod plugins;

pub use attachments::Attachments;
pub use network::{CniNetwork, check_plugins};
