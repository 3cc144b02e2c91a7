//! Reboots: a host loses its processes, mounts, cgroups and network configuration, without an orderly shutdown.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use base::mount_table;
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::Signal;
use serde_json::Value;

use super::network;
use crate::api::{items, text};
use crate::clock::StopRequest;
use crate::fault::is_server;
use crate::injection::Injection;
use crate::local_cluster::LocalCluster;
use crate::processes;

/// Seconds in which killed processes must exit.
const KILL_TIMEOUT: f64 = 30.0;
/// Directories of a node below which its agent mounts.
const MOUNTING: [&str; 4] = ["pods", "plugins", "memory", "runtime/sandboxes"];

pub fn reboot(injection: &Injection) -> Result<()> {
    let cluster = &injection.cluster;
    let host = injection.host();
    let result = network::unplugged(injection, || {
        turn_off(cluster, &injection.fault.hosts, |_| Ok(()))?;
        injection.hold();
        Ok(())
    });
    cluster.start(host).and(result)
}

/// Kills all processes of these hosts, and removes the state that a kernel loses. `while_frozen` is called for each host when
/// no process runs any more, and none has seen the end of another.
pub fn turn_off(
    cluster: &LocalCluster,
    hosts: &[String],
    while_frozen: impl Fn(&str) -> Result<()>,
) -> Result<()> {
    let signal_all = |signal| {
        let mut all = Vec::new();
        for host in hosts {
            all.extend(cluster.stop(host, signal)?);
            // Shims precede their containers.
            for found in processes::of_node(&cluster.cgroup(host), &cluster.netns(host))? {
                found.process.signal(signal)?;
                all.push(found.process);
            }
        }
        Ok::<_, anyhow::Error>(all)
    };
    let frozen = signal_all(Signal::STOP).and_then(|_| hosts.iter().try_for_each(|host| while_frozen(host)));
    StopRequest::default().retry(KILL_TIMEOUT, || {
        let left = signal_all(Signal::KILL)?;
        ensure!(left.is_empty(), "processes do not exit: {left:?}");
        Ok(())
    })?;
    frozen.and_then(|()| hosts.iter().try_for_each(|host| reset_kernel(cluster, host)))
}

fn reset_kernel(cluster: &LocalCluster, host: &str) -> Result<()> {
    if is_server(host) {
        return Ok(());
    }
    for mount in mounts(cluster, host)?.iter().rev() {
        unmount(mount, UnmountFlags::DETACH).with_context(|| format!("unmount {}", mount.display()))?;
    }
    for cgroup in cgroups(cluster, host).iter().rev() {
        let removed = StopRequest::default().retry(KILL_TIMEOUT, || std::fs::remove_dir(cgroup));
        removed.with_context(|| format!("remove {}", cgroup.display()))?;
    }
    reset_network(cluster, host)
}

/// Returns the mounts that a node's agent has made, in their order.
pub fn mounts(cluster: &LocalCluster, node: &str) -> Result<Vec<PathBuf>> {
    let table = mount_table::read(mount_table::SELF).context("read the mount table")?;
    let points = table.into_iter().map(|mount| mount.point);
    Ok(points
        .filter(|point| MOUNTING.iter().any(|dir| point.starts_with(cluster.dir(node).join(dir))))
        .collect())
}

/// Returns the cgroups of a node in all hierarchies, parents first.
pub fn cgroups(cluster: &LocalCluster, node: &str) -> Vec<PathBuf> {
    let root = Path::new("/sys/fs/cgroup");
    let hierarchies = subdirectories(root).into_iter().chain([root.to_owned()]);
    let mut found: Vec<PathBuf> =
        hierarchies.map(|dir| dir.join(cluster.cgroup(node))).filter(|dir| dir.is_dir()).collect();
    let mut next = 0;
    while let Some(parent) = found.get(next) {
        found.extend(subdirectories(parent));
        next += 1;
    }
    found
}

/// Returns the directories in `dir`, without links; none if it does not exist.
pub fn subdirectories(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .collect()
}

/// Leaves only what `trireme local up` has configured: `lo`, and `eth0` with its addresses and its default route.
fn reset_network(cluster: &LocalCluster, node: &str) -> Result<()> {
    cluster.run(node, "nft", &["flush ruleset"])?;
    let links =
        || Ok::<Value, anyhow::Error>(serde_json::from_str(&cluster.run(node, "ip", &["-json", "link"])?)?);
    // The kernel is still removing the links of pods.
    StopRequest::default().retry(KILL_TIMEOUT, || {
        let links = links()?;
        let mut names = items(&links, "")
            .iter()
            .map(|link| text(link, "/ifname"))
            .filter(|n| !["lo", "eth0"].contains(n));
        names.try_for_each(|name| cluster.run(node, "ip", &["link", "delete", name]).map(drop))
    })?;
    cluster.run(node, "ip", &["address", "flush", "dev", "lo", "scope", "global"])?;
    for family in ["-4", "-6"] {
        let routes: Value = serde_json::from_str(&cluster.run(node, "ip", &["-json", family, "route"])?)?;
        for route in items(&routes, "").iter().filter(|r| r["dst"] != "default" && r["protocol"] != "kernel")
        {
            cluster.run(node, "ip", &[family, "route", "flush", "exact", text(route, "/dst")])?;
        }
    }
    Ok(())
}
