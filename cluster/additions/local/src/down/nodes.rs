//! Removes the last nodes of a running cluster.
//!
//! Invariants: the data of a volume is deleted only on request. A node stays in `cluster.json` until nothing of it is
//! left, so an interrupted removal can be repeated, and `down` finds all parts.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::Api;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{DeleteParams, ListParams};

use crate::local_cluster::layout::{Cluster, Files};
use crate::local_cluster::{connect, switch};
use host::data_dir::{CNI_ROOTS, NODE_FILES};
use host::{mounts, netns, private_files};
use terminal::progress;

const GRACE_PERIOD: Duration = Duration::from_secs(30);
const API_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns an error if a node after the first `remaining` has volumes, or kept data that `trireme undo` could restore.
pub fn refuse_volumes(files: &Files, cluster: &Cluster, remaining: u8) -> Result<()> {
    let mut found = Vec::new();
    for node in cluster.node_hosts().skip(remaining.into()) {
        let dir = files.host(&node.name).join("local-volumes");
        for dir in [dir.join(".kept"), dir] {
            let volumes = volumes_in(&dir).with_context(|| format!("read {}", dir.display()))?;
            found.extend(volumes.iter().map(|path| format!("\n    {}", path.display())));
        }
        let own = files.host(&node.name).join(NODE_FILES);
        found.extend(has_data(&own, &own).then(|| format!("\n    {}", own.display())));
    }
    ensure!(
        found.is_empty(),
        "--nodes {remaining} would delete the data of these volumes: copy it if you need it, and add --delete-volumes{}",
        found.concat()
    );
    Ok(())
}

/// Returns whether pods have left a file at or below `path`, among a node's own files in `root`.
fn has_data(root: &Path, path: &Path) -> bool {
    let is_of_add_ons = CNI_ROOTS.iter().chain(&["/run"]).any(|dir| path == root.join(&dir[1..]));
    let Ok(found) = path.symlink_metadata() else { return false };
    if is_of_add_ons || !found.is_dir() {
        return found.is_file();
    }
    std::fs::read_dir(path)
        .ok()
        .is_none_or(|entries| entries.flatten().any(|entry| has_data(root, &entry.path())))
}

fn volumes_in(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut volumes = Vec::new();
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_dir() && !entry.file_name().to_string_lossy().starts_with('.') {
            volumes.push(entry.path());
        }
    }
    Ok(volumes)
}

/// Removes the nodes after the first `remaining`, and records that. The caller holds the lock.
pub fn remove(files: &Files, mut cluster: Cluster, remaining: u8, deletes_volumes: bool) -> Result<()> {
    let names: Vec<String> = cluster.node_hosts().skip(remaining.into()).map(|node| node.name).collect();
    super::stop_all(files, &names)?;
    // An agent can create a volume until it stops.
    let volumes = refuse_volumes(files, &cluster, remaining);
    let has_volumes = volumes.is_err();
    if !deletes_volumes {
        volumes.context("no node was removed, and `up` without --nodes starts their agents again")?;
    }
    for name in names.iter().rev() {
        progress::step(&format!("remove {name}"), || remove_one(files, &cluster, name))?;
        cluster.nodes -= 1;
        private_files::write(&files.cluster(), &serde_json::to_vec_pretty(&cluster)?)?;
    }
    if has_volumes {
        println!("Pods whose volumes were on {} wait until you replace their claims.", names.join(", "));
    }
    Ok(())
}

fn remove_one(files: &Files, cluster: &Cluster, name: &str) -> Result<()> {
    let dir = files.host(name);
    let root = host::data_dir::runtime_root(&dir);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(agent::stop_pods(&root, GRACE_PERIOD, |_| ())).context("stop the containers")?;
    runtime::Runtime::purge(&root, &cluster.cgroup_parent(name)).context("remove the containers")?;
    runtime
        .block_on(async { tokio::time::timeout(API_TIMEOUT, delete_objects(files, cluster, name)).await? })
        .with_context(|| format!("delete the Node {name} and its pods"))?;
    // The kernel removes the links of a namespace later, when a new node may need the name already.
    let link = cluster.node_hosts().find(|node| node.name == name).context("no such node")?.link;
    switch::in_namespace(&cluster.netns_path("switch"), |links| async move { links.delete(&link).await })?;
    if cluster.netns_path(name).exists() {
        netns::remove(&cluster.netns_path(name))?;
    }
    mounts::unmount_node(&dir)?;
    let (mounts, mut kept) = (mounts::below(&files.root)?, Vec::new());
    for path in [dir, files.config(name)] {
        mounts::remove_unmounted(&path, &mounts, &mut kept)
            .with_context(|| format!("remove {}", path.display()))?;
    }
    kept.iter().for_each(|path| println!("Kept the mounted file system {}", path.display()));
    Ok(())
}

/// The containers have ended, so their pods can be replaced at once.
async fn delete_objects(files: &Files, cluster: &Cluster, name: &str) -> Result<()> {
    let client = connect(files, cluster)?;
    let at_once = DeleteParams::default().grace_period(0);
    let nodes = Api::<Node>::all(client.clone());
    if nodes.get_opt(name).await?.is_some() {
        nodes.delete(name, &at_once).await?;
    }
    let on_node = ListParams::default().fields(&format!("spec.nodeName={name}"));
    let pods = Api::<Pod>::all(client.clone()).list(&on_node).await?.items;
    let namespaces: BTreeSet<String> = pods.into_iter().filter_map(|pod| pod.metadata.namespace).collect();
    for namespace in namespaces {
        Api::<Pod>::namespaced(client.clone(), &namespace).delete_collection(&at_once, &on_node).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_and_kept_data_prevent_a_removal() {
        for (path, is_refused) in [
            ("node-1/local-volumes/pvc-1", false),
            ("node-2/local-volumes/.kept", false),
            ("node-2/local-volumes/pvc-1", true),
            ("node-2/local-volumes/.kept/kept-1-pvc-1", true),
        ] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::create_dir_all(dir.path().join(path)).unwrap();
            let files = Files { root: dir.path().to_owned() };
            assert_eq!(refuse_volumes(&files, &Cluster::sample(), 1).is_err(), is_refused, "{path}");
        }
        for (path, is_refused) in [("opt/cni/bin/plugin", false), ("data/db/rows", true)] {
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join("node-2/node-files").join(path);
            base::atomic_file::create_parents(&file).and_then(|()| std::fs::write(file, "")).unwrap();
            let files = Files { root: dir.path().to_owned() };
            assert_eq!(refuse_volumes(&files, &Cluster::sample(), 1).is_err(), is_refused, "{path}");
        }
    }
}
