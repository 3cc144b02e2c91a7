//! `trireme local`: a cluster on one machine. `local_cluster` has its layout, files and network, and `context` its
//! entries in the kubeconfig of the user.

pub mod chaos;
pub mod context;
pub mod down;
pub mod list;
pub mod local_cluster;
pub mod saved;
pub mod shell;
pub mod states;
pub mod up;
