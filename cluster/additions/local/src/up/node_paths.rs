//! Directories that each node of a local cluster has for itself, although the nodes share the host's files.

use crate::local_cluster::layout::Files;
use host::data_dir::CNI_ROOTS;

/// Returns the entries of a node's `hostPathMap` that keep the files of network add-ons in its data directory.
pub fn node_map(files: &Files, node_name: &str) -> Vec<String> {
    let own = files.host(node_name).join("node-files");
    CNI_ROOTS.iter().map(|path| format!("{path}={}{path}", own.display())).collect()
}
