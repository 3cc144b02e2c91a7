//! Connects pods with CNI plugins, in place of the built-in pod network. Specification: Container Network Interface 1.1.0.
//!
//! - `config.rs` reads the network configuration; `plugins.rs` runs its plugins
//! - `attachments.rs` what is needed to disconnect a pod: its record and its pinned network namespace
//! - `network.rs` the interface for the agent
//!
//! A connected pod depends on neither the configuration nor the plugins until it is deleted.

mod attachments;
mod config;
mod network;
mod plugins;

pub use attachments::Attachments;
pub use config::{CniConfig, CniError, first_file};
pub use network::CniNetwork;
