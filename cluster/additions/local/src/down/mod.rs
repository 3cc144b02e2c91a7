//! `trireme local down`: stops a local cluster and removes everything except its data directory.
//!
//! - `deleted`: ends a cluster whose directory is gone
//! - `grace`: stops containers within their grace period
//! - `leftovers`: mounts and files of the cluster
//! - `nodes`: removes single nodes

pub mod deleted;
mod grace;
mod leftovers;
pub mod nodes;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::context::{self, selection};
use crate::local_cluster::layout::{Cluster, Files};
use crate::local_cluster::{self, host_link, lock, switch, user_namespace};
use host::data_dir;
use host::process::Process;
use terminal::progress;

/// Time that a process has to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// Options of `trireme local down`.
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(flatten)]
    selection: data_dir::Selection,
    /// Delete the cluster's data, too: objects, images, logs, keys, and its context in your kubeconfig.
    #[arg(long)]
    purge: bool,
    #[command(flatten)]
    grace: grace::GracePeriod,
}

/// Stops the cluster. Idempotent.
pub fn run(options: &Options) -> Result<()> {
    let action = if options.purge { "Deleting" } else { "Stopping" };
    let root = selection::select_to_destroy(&options.selection, action)?;
    user_namespace::check_access(&root)?;
    if !root.join(data_dir::CLUSTER_FILE).exists() {
        println!("There is no local cluster in {}{}.", root.display(), data_dir::other_clusters());
        return Ok(());
    }
    local_cluster::origin::detach(&root)?;
    let (files, cluster) = local_cluster::load(&root)?;
    user_namespace::enter(&files.root)?;
    let lock = lock::take(&files)?;
    let nodes: Vec<String> = cluster.node_hosts().map(|node| node.name).collect();
    let servers: Vec<String> = cluster.server_hosts().map(|server| server.name).collect();
    progress::step("agents", || stop_all(&files, &nodes))?;
    grace::stop(&options.grace, &files, &cluster)?;
    progress::step("containers", || remove_containers(&files, &cluster))?;
    progress::step("servers", || stop_all(&files, &servers))?;
    progress::step("balancer", || stop_all(&files, &["balancer".to_owned()]))?;
    progress::step("network", || remove_network(&cluster))?;
    user_namespace::kill_remaining(&files)?;
    progress::step("mounts", || leftovers::unmount(&files, &cluster))?;
    if options.purge {
        context::remove(&files);
        for kept in progress::step("data", || leftovers::remove(&files, &cluster))? {
            println!(
                "{} was not removed: `trireme local up` did not mount this file system.",
                kept.display()
            );
        }
    }
    drop(lock);
    Ok(())
}

/// Removes the remains of a cluster whose processes were killed, so that its files can be replaced. The caller holds the lock.
pub fn clean_up(files: &Files, cluster: &Cluster) -> Result<()> {
    let names = cluster.hosts().into_iter().map(|host| host.name).chain(["balancer".to_owned()]);
    stop_all(files, &Vec::from_iter(names))?;
    remove_containers(files, cluster)?;
    remove_network(cluster)?;
    leftovers::unmount(files, cluster)
}

/// Deletes a cluster that has never been started. The caller holds the lock.
pub fn remove_files(files: &Files, cluster: &Cluster) -> Result<()> {
    leftovers::remove(files, cluster).map(drop)
}

/// Stops the named processes concurrently.
fn stop_all(files: &Files, names: &[String]) -> Result<()> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = names.iter().map(|name| scope.spawn(move || stop(files, name))).collect();
        threads.into_iter().try_for_each(|thread| {
            thread.join().unwrap_or_else(|_| Err(anyhow::anyhow!("the thread that stops a process panicked")))
        })
    })
}

fn stop(files: &Files, name: &str) -> Result<()> {
    let record = files.process(name);
    if let Some(process) = Process::find(&record)? {
        process.stop(STOP_TIMEOUT).with_context(|| format!("stop {name}"))?;
    }
    match std::fs::remove_file(&record) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("remove {}", record.display()))
        }
        _ => Ok(()),
    }
}

fn remove_containers(files: &Files, cluster: &Cluster) -> Result<()> {
    for node in cluster.node_hosts() {
        let root = host::data_dir::runtime_root(&files.host(&node.name));
        runtime::Runtime::purge(&root, &cluster.cgroup_parent(&node.name))
            .with_context(|| format!("remove the containers of {}", node.name))?;
    }
    remove_cgroups(&format!("trireme-{}", cluster.id))
}

/// Removes the parent cgroup of all nodes, from every hierarchy (cgroup v1 has one per controller).
fn remove_cgroups(name: &str) -> Result<()> {
    let root = Path::new("/sys/fs/cgroup");
    let hierarchies =
        std::fs::read_dir(root).context("read /sys/fs/cgroup")?.flatten().map(|entry| entry.path());
    for cgroup in hierarchies.chain([root.to_owned()]).map(|hierarchy| hierarchy.join(name)) {
        if cgroup.is_dir() {
            std::fs::remove_dir(&cgroup).with_context(|| format!("remove {}", cgroup.display()))?;
        }
    }
    Ok(())
}

fn remove_network(cluster: &Cluster) -> Result<()> {
    host_link::remove(cluster)?;
    switch::remove(&cluster.id)?;
    let dir = PathBuf::from(format!("/run/trireme-{}", cluster.id));
    match std::fs::remove_dir_all(&dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("remove {}", dir.display()))
        }
        _ => Ok(()),
    }
}
