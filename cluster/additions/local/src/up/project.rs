//! Brings the labels, StorageClass, manifests and images of a cluster file into the cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use client::Api;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{ObjectMeta, Patch, PatchParams, PostParams};
use serde_json::json;

use super::cluster_file::kind::NO_LOAD_BALANCERS_LABEL;
use super::node_paths::host_path_map;
use crate::local_cluster::connect;
use crate::local_cluster::layout::{Cluster, Files};
use crate::local_cluster::user_namespace::PendingCommand;
use host::data_dir::quoted;
use host::process::Process;

/// Field manager of the labels. The server removes those that it no longer applies.
const MANAGER: &str = "trireme-local";
const API_TIMEOUT: Duration = Duration::from_secs(60);
const MANIFEST_LINKS: &str = "run/manifests";

/// Returns the directory that servers apply.
pub fn manifests_dir(files: &Files, cluster: &Cluster) -> Option<PathBuf> {
    match cluster.setup.manifests.is_empty() {
        true => cluster.server_options.manifests_dir.clone(),
        false => Some(files.root.join(MANIFEST_LINKS)),
    }
}

/// Fills the directory for the manifests of a cluster file with links to them.
pub fn link_manifests(files: &Files, cluster: &Cluster) -> Result<()> {
    let dir = files.root.join(MANIFEST_LINKS);
    runtime::remove_tree(&dir).with_context(|| format!("remove {}", dir.display()))?;
    for (number, path) in
        cluster.setup.manifests.iter().chain(&cluster.server_options.manifests_dir).enumerate()
    {
        let link = dir.join(format!("{number:02}-{}", path.file_name().unwrap_or_default().display()));
        let created = std::fs::create_dir_all(&dir).and_then(|()| std::os::unix::fs::symlink(path, &link));
        created.with_context(|| format!("create {}", link.display()))?;
    }
    Ok(())
}

/// Stops the agents whose mounts have changed. Their pods keep running, and the start that follows gives them the new ones.
pub fn stop_outdated_agents(files: &Files, previous: &Cluster, cluster: &Cluster) -> Result<()> {
    for (index, node) in cluster.node_hosts().enumerate() {
        if host_path_map(files, previous, index, &node) != host_path_map(files, cluster, index, &node)
            && let Some(agent) = Process::find(&files.process(&node.name))?
        {
            agent.stop(Duration::from_secs(8)).with_context(|| format!("stop {}", node.name))?;
        }
    }
    Ok(())
}

/// Gives the nodes their labels. An agent could not set all of them, such as the roles.
pub fn label_nodes(files: &Files, cluster: &Cluster) -> Result<()> {
    let apply = async {
        for (node, setup) in cluster.node_hosts().zip(&cluster.setup.nodes) {
            let mut labels = setup.labels.clone();
            // A control plane that was created without its taint may run the pods of load balancers.
            if setup.name.as_ref().is_some_and(|name| *name != node.name) {
                labels.remove(NO_LOAD_BALANCERS_LABEL);
            }
            let metadata = json!({"name": node.name, "labels": labels});
            let patch = Patch::Apply(json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata}));
            let nodes = Api::<Node>::all(connect(files, cluster)?);
            nodes.patch(&node.name, &PatchParams::apply(MANAGER).force(), &patch).await?;
        }
        anyhow::Ok(())
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { tokio::time::timeout(API_TIMEOUT, apply).await? }).context("label the nodes")
}

/// Creates the StorageClass of kind, `standard`, as a copy of the built-in one. It becomes the default in place of that.
pub fn add_storage_class(files: &Files, cluster: &Cluster) -> Result<()> {
    const DEFAULT: &str = "storageclass.kubernetes.io/is-default-class";
    if cluster.setup.kind_name.is_none() {
        return Ok(());
    }
    let add = async || {
        let classes = Api::<StorageClass>::all(connect(files, cluster)?);
        if classes.get_opt("standard").await?.is_some() {
            return Ok(());
        }
        let Some(built_in) = classes.get_opt("local-path").await? else { return Ok(()) };
        let annotations = built_in.metadata.annotations.clone();
        let metadata = ObjectMeta { name: Some("standard".into()), annotations, ..ObjectMeta::default() };
        classes.create(&PostParams::default(), &StorageClass { metadata, ..built_in }).await?;
        let patch = Patch::Merge(json!({"metadata": {"annotations": {DEFAULT: "false"}}}));
        Ok(classes.patch("local-path", &PatchParams::default(), &patch).await.map(drop)?)
    };
    super::requests::retry(add).context("create the StorageClass standard")
}

/// Prepares the commands that load images into the cluster in `root`, each with the image's name. An image that no engine
/// has is pulled, and the nodes' copy is enough if that fails. They must start outside of the cluster's user namespace, in which an engine would not find its images.
pub fn prepare_images(images: &[String], root: &Path) -> Result<Vec<(String, PendingCommand)>> {
    let program = quoted(&std::env::current_exe().context("find the path of this program")?);
    let root = quoted(&std::path::absolute(root)?);
    let prepare = |image: &String| {
        let command =
            |verb: &str| format!("{program} image {verb} --data-dir {root} {}", quoted(Path::new(image)));
        let script = match image.starts_with('/') {
            true => command("import"),
            false => format!("{{ {} || {} || {}; }}", command("load"), command("pull"), command("inspect")),
        };
        Ok((image.clone(), PendingCommand::prepare(&script)?))
    };
    images.iter().map(prepare).collect()
}
