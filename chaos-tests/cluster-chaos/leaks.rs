//! Finds what nodes keep of pods that no longer exist: processes, cgroups, mounts, directories, routes and rules.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Result, ensure};
use faults::api::text;
use faults::inject::machine::{cgroups, mounts, subdirectories};
use faults::processes::{self, Role, pod_of_cgroup};
use faults::{LocalCluster, StopRequest};
use ipnet::Ipv4Net;
use serde_json::Value;

use crate::user;
use crate::workload::{DEVICE_VOLUME, NAMESPACE, SHARED_VOLUME};

/// Seconds in which a namespace must be gone with all that belongs to it.
const REMOVAL_TIMEOUT: f64 = 120.0;
/// Directories among the local volumes that are no volumes.
const AGENT_DIRECTORIES: [&str; 4] = [".identities", ".kept", ".jobs", ".sources"];

/// Compares the nodes with the API.
pub fn check(cluster: &LocalCluster) -> Result<()> {
    let pods = cluster.api.list("/api/v1/pods")?;
    let nodes = cluster.api.list("/api/v1/nodes")?;
    let ranges: Vec<Ipv4Net> =
        nodes.iter().filter_map(|node| text(node, "/spec/podCIDR").parse().ok()).collect();
    let is_active = |pod: &&Value| !matches!(text(pod, "/status/phase"), "Succeeded" | "Failed");
    let addresses: BTreeSet<&str> =
        pods.iter().filter(is_active).map(|pod| text(pod, "/status/podIP")).collect();
    for node in &cluster.hosts.nodes {
        let own: BTreeSet<&str> = pods
            .iter()
            .filter(|pod| pod["spec"]["nodeName"] == **node)
            .map(|pod| text(pod, "/metadata/uid"))
            .collect();
        for (what, uid) in traces(cluster, node)? {
            ensure!(own.contains(uid.as_str()), "{node} has {what} of the deleted pod {uid}");
        }
        for (program, arguments) in [("nft", ["list", "ruleset"]), ("ip", ["route", "show"])] {
            let shown = cluster.run(node, program, &arguments)?;
            for word in shown.split(|c: char| !c.is_ascii_digit() && c != '.') {
                let is_of_pod = |ip: Ipv4Addr| {
                    // The last address is that of the agent's probe endpoint.
                    ranges.iter().any(|range| ip < range.broadcast() && range.hosts().next() < Some(ip))
                };
                ensure!(
                    !word.parse().is_ok_and(is_of_pod) || addresses.contains(word),
                    "`{program}` on {node} shows {word}, which no pod has"
                );
            }
        }
        let links = cluster.run(node, "ip", &["-oneline", "link", "show", "type", "veth"])?;
        let links = links.lines().filter(|link| !link.contains("trpprobe")).count() - 1;
        let expected = pods.iter().filter(is_active).filter(|pod| pod["spec"]["nodeName"] == **node).count();
        ensure!(links == expected, "{node} has {links} links for {expected} pods");
    }
    Ok(())
}

/// Returns each thing on a node that belongs to a pod, with the UID of that pod.
fn traces(cluster: &LocalCluster, node: &str) -> Result<Vec<(&'static str, String)>> {
    let dir = cluster.dir(node);
    let mut found = Vec::new();
    for (what, paths) in [
        ("a directory", subdirectories(&dir.join("pods"))),
        ("a sandbox", subdirectories(&dir.join("runtime/sandboxes"))),
        ("a mount", mounts(cluster, node)?),
    ] {
        let parts = paths.iter().flat_map(|path| path.iter().filter_map(|part| part.to_str()));
        found.extend(
            parts.filter(|part| uuid::Uuid::try_parse(part).is_ok()).map(|uid| (what, uid.to_owned())),
        );
    }
    let groups = cgroups(cluster, node);
    found.extend(
        groups.iter().filter_map(|path| Some(("a cgroup", pod_of_cgroup(path.to_str()?)?.to_owned()))),
    );
    let all = processes::of_node(&cluster.cgroup(node), &cluster.netns(node))?;
    let of_pods = all.into_iter().filter(|process| !process.pod.is_empty() || process.role == Role::Guard);
    found.extend(of_pods.map(|process| ("a process", process.pod)));
    Ok(found)
}

/// Deletes all applications, and checks that nothing is left of them. `was_restored`: a restore has orphaned the directories of
/// volumes that its snapshot lacked.
pub fn check_removal(cluster: &LocalCluster, was_restored: bool, stop: &StopRequest) -> Result<()> {
    let api = &cluster.api;
    let volumes = stop.retry(REMOVAL_TIMEOUT, || api.list("/api/v1/persistentvolumes"))?;
    let is_known = |path: &Path| volumes.iter().any(|volume| path.ends_with(text(volume, "/metadata/name")));
    stop.retry(REMOVAL_TIMEOUT, || user::remove(api))?;
    // The snapshot may have the volume of an unfinished `undo`, which waits for its claim.
    for volume in volumes.iter().filter(|volume| was_restored && volume["status"]["phase"] == "Available") {
        let path = format!("/api/v1/persistentvolumes/{}", text(volume, "/metadata/name"));
        stop.retry(REMOVAL_TIMEOUT, || api.delete(&path))?;
    }
    stop.retry(REMOVAL_TIMEOUT, || {
        [NAMESPACE, DEVICE_VOLUME, SHARED_VOLUME].into_iter().try_for_each(|path| api.delete(path))
    })?;
    stop.retry(REMOVAL_TIMEOUT, || {
        for path in [
            "/api/v1/namespaces?fieldSelector=metadata.name%3Dchaos",
            user::NAMESPACES,
            "/api/v1/pods",
            "/api/v1/persistentvolumes",
        ] {
            let left: Vec<String> = api.list(path)?.iter().map(faults::api::full_name).collect();
            ensure!(left.is_empty(), "{path} still has {left:?}");
        }
        for node in &cluster.hosts.nodes {
            let mut left = subdirectories(&cluster.dir(node).join("local-volumes"));
            left.retain(|path| {
                !AGENT_DIRECTORIES.iter().any(|own| path.ends_with(own)) && (!was_restored || is_known(path))
            });
            ensure!(left.is_empty(), "{node} still has the volumes {left:?}");
        }
        check(cluster)
    })
}
