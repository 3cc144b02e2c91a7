//! Keeps the data that pods of release 0.5 or earlier have in paths of the host, by mounting those paths.
//!
//! Invariant: no agent starts before that, because a pod would find an empty directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use agent::{HostPathMap, PathOwner};
use anyhow::{Context, Result};
use serde_json::Value;

use super::node_paths::host_path_map;
use crate::local_cluster::layout::{Cluster, Files};
use crate::local_cluster::setup::Mount;
use crate::local_cluster::{self, connect};
use crate::states::objects::{path_of, used_volumes};
use crate::states::serving::items;
use host::{data_dir, private_files};

/// Kinds that have volumes, with the paths of their lists.
const KINDS: [(&str, &str); 8] = [
    ("PersistentVolume", "/api/v1/persistentvolumes"),
    ("Pod", "/api/v1/pods"),
    ("ReplicationController", "/api/v1/replicationcontrollers"),
    ("Deployment", "/apis/apps/v1/deployments"),
    ("StatefulSet", "/apis/apps/v1/statefulsets"),
    ("DaemonSet", "/apis/apps/v1/daemonsets"),
    ("Job", "/apis/batch/v1/jobs"),
    ("CronJob", "/apis/batch/v1/cronjobs"),
];

/// Returns whether such a release has run the cluster last. After a rollback, only the agents' configurations show that.
pub fn may_exist(files: &Files, cluster: &Cluster) -> bool {
    let lacks_root =
        |name: &str| std::fs::read_to_string(files.config(name)).is_ok_and(|text| !text.contains("\"/="));
    !cluster.has_node_files || cluster.node_hosts().any(|node| lacks_root(&node.name))
}

/// Records the mounts, and returns the cluster with them. Needs the API.
pub fn keep(files: &Files, cluster: &Cluster) -> Result<Cluster> {
    let used = super::requests::retry(async || used_paths(files, cluster).await);
    let mut kept_mounts = cluster.kept_mounts.clone();
    let mut lines = String::new();
    for (path, is_written) in used.context("find the paths of the host that pods use")? {
        if !would_change(files, cluster, &path, is_written)? || is_only_on_nodes(files, cluster, &path) {
            continue;
        }
        let host = path.canonicalize().map_err(anyhow::Error::from);
        match host.and_then(|host| Mount::new(&host, &path.to_string_lossy(), !is_written)) {
            Ok(mount) => {
                lines += &format!("\n    {}{}", path.display(), if is_written { "" } else { " (read-only)" });
                kept_mounts.push(mount);
            }
            Err(_) => eprintln!(
                "Pods that use {} now find their node's files there, not the host's.",
                path.display()
            ),
        }
    }
    if !lines.is_empty() {
        eprintln!(
            "Each node has its own files for hostPath and local volumes. These paths of the host are in use, and stay mounted \
             until `{} --mount ''`:{lines}",
            data_dir::up_command(&files.root)
        );
    }
    // The record may have more nodes, which are about to be removed.
    let recorded = Cluster { has_node_files: true, kept_mounts, ..local_cluster::load(&files.root)?.1 };
    private_files::write(&files.cluster(), &serde_json::to_vec_pretty(&recorded)?)?;
    Ok(Cluster { nodes: cluster.nodes, ..recorded })
}

/// Returns the paths of all volumes, each with whether a pod can write to it.
async fn used_paths(files: &Files, cluster: &Cluster) -> Result<BTreeMap<PathBuf, bool>> {
    let client = connect(files, cluster)?;
    let mut paths = BTreeMap::new();
    for (kind, url) in KINDS {
        let list: Value = client.request(http::Request::get(url).body(Vec::new())?).await?;
        for (volume, is_written) in items(&list["items"]).iter().flat_map(|object| used_volumes(kind, object))
        {
            if let Some(path) = path_of(volume) {
                *paths.entry(path.to_owned()).or_default() |= is_written;
            }
        }
    }
    Ok(paths)
}

/// Returns whether a mount would hide the files of a node behind an empty directory. The agent of an earlier release creates
/// that directory even if its servers refuse to start.
fn is_only_on_nodes(files: &Files, cluster: &Cluster, path: &Path) -> bool {
    let is_empty = |dir: &Path| std::fs::read_dir(dir).map(|mut entries| entries.next().is_none()).ok();
    let relative = path.strip_prefix("/").unwrap_or(path);
    let mut own = cluster.node_hosts().map(|node| files.host(&node.name).join(data_dir::NODE_FILES));
    is_empty(path) == Some(true) && own.any(|root| is_empty(&root.join(relative)) == Some(false))
}

/// Returns whether pods would lose their access to a path of the host on some node.
fn would_change(files: &Files, cluster: &Cluster, path: &Path, is_written: bool) -> Result<bool> {
    if cluster.node_hosts().any(|node| path.starts_with(files.host(&node.name))) {
        return Ok(false);
    }
    for (index, node) in cluster.node_hosts().enumerate() {
        let map = HostPathMap::parse(&host_path_map(files, cluster, index, &node))?;
        let owner = map.resolve(path, |_| false)?.map(|place| place.owner);
        let is_lost = owner == Some(PathOwner::Node) || (owner == Some(PathOwner::System) && is_written);
        if is_lost && map.find(path).is_none() {
            return Ok(true);
        }
    }
    Ok(false)
}
