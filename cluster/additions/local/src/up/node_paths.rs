//! The files that the `hostPath` and `local` volumes of a node use: its own, except in mounted directories.

use std::path::Path;

use crate::local_cluster::layout::{Cluster, Files, Host, value_of};
use crate::local_cluster::setup::Mount;
use host::data_dir::{CNI_ROOTS, NODE_FILES};

/// Returns the `hostPathMap` of the node with this index.
pub fn host_path_map(files: &Files, cluster: &Cluster, index: usize, node: &Host) -> Vec<String> {
    let dir = files.host(&node.name);
    let own = dir.join(NODE_FILES);
    let logs =
        value_of(&cluster.agent_arguments, "--pod-logs-dir").and_then(|dir| std::path::absolute(dir).ok());
    let logs = logs.unwrap_or_else(|| dir.join("pod-logs"));
    let entry = |(path, host): (&str, &Path)| format!("{path}={}", host.display());
    let mut map = Vec::from([("/", &*own), ("/var/lib/kubelet", &dir), ("/var/log/pods", &logs)].map(entry));
    // The agent itself reads these.
    map.extend(CNI_ROOTS.map(|path| format!("{path}={}{path}", own.display())));
    let is_replaced =
        |kept: &&Mount| cluster.setup.mounts_of(index).any(|mount| kept.node.starts_with(&mount.node));
    map.extend(cluster.kept_mounts.iter().filter(|kept| !is_replaced(kept)).map(Mount::entry));
    map.extend(cluster.setup.host_path_map(index));
    map
}
