//! `trireme local`: a cluster on one machine, with each server and node in a network namespace of its own.
//!
//! - Commands: [`up`], [`down`], [`list`], [`shell`], [`chaos`], and [`saved`] for saved states
//! - [`local_cluster`]: its layout, files and network; [`states`]: its saved states; [`context`]: its entries in the user's kubeconfig
//! - [`balancer`]: the process that connects it to its host and to the outside

pub mod balancer;
pub mod chaos;
pub mod context;
pub mod down;
pub mod list;
pub mod local_cluster;
pub mod saved;
pub mod shell;
pub mod states;
pub mod up;

#[cfg(test)]
test_support::sandbox!();
