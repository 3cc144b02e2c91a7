//! `trireme local`: a cluster on one machine. `local_cluster` has its layout, files and network.

pub mod chaos;
pub mod down;
pub mod local_cluster;
pub mod shell;
pub mod up;
