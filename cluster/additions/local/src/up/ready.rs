//! Watches the nodes until all of the cluster's are Ready, and fails early if they cannot become so.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::accessors::Conditions;
use client::{Api, Cache};
use futures::StreamExt;
use futures::future::try_join;
use k8s_openapi::api::core::v1::Node;
use network::requirements::{self, Link, POD_LINKS};
use rules::trials::MACHINE_PROBLEM;

use super::patience::Patience;
use super::start::tail;
use crate::local_cluster::layout::{Cluster, Files};
use crate::local_cluster::{connect, is_ready};
use host::process::Process;
use terminal::families::CLUSTER_CIDRS;

const PROCESS_INTERVAL: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Fails if the kernel lacks a feature for the network of the cluster. Blocking.
pub fn check_kernel(cluster: &Cluster) -> Result<()> {
    let mut links = vec![Link::Bridge];
    let mut ranges = Vec::new();
    // A CNI plugin has its own requirements.
    if cluster.has_network_plugin() {
        links.push(Link::Veth);
    } else {
        links.extend(POD_LINKS);
        ranges =
            cluster.ip_family.select(CLUSTER_CIDRS).into_iter().map(str::parse).collect::<Result<_, _>>()?;
    }
    Ok(requirements::check_kernel(links, ranges)?)
}

/// Returns when each node has the condition Ready=True, and its agent listens. The condition may be that of an earlier agent.
pub fn wait(files: &Files, cluster: &Cluster) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let client = connect(files, cluster)?;
        let nodes: BTreeSet<String> = cluster.node_hosts().map(|node| node.name).collect();
        let mut ready = BTreeSet::new();
        // Only a new node checks the kernel itself, and a reboot may have brought another one.
        let own = cluster.clone();
        let kernel = async { tokio::task::spawn_blocking(move || check_kernel(&own)).await? };
        let waited = tokio::select! {
            result = try_join(kernel, wait_until_ready(files, cluster, client, &nodes, &mut ready)) => return result.map(drop),
            error = wait_for_exit(files, &nodes) => return Err(error),
            waited = wait_for_timeout(files, cluster) => waited,
        };
        let missing: Vec<&String> = nodes.difference(&ready).collect();
        bail!(
            "nodes not ready after {} s: {missing:?}. Last lines of {}:\n{}",
            waited.as_secs(),
            files.log(missing[0]).display(),
            tail(&files.log(missing[0]))
        )
    })
}

/// Returns the time that has passed. The work of servers counts, too, because the nodes wait for them.
async fn wait_for_timeout(files: &Files, cluster: &Cluster) -> Duration {
    let hosts: Vec<String> =
        cluster.node_hosts().chain(cluster.server_hosts()).map(|host| host.name).collect();
    let mut patience = Patience::start();
    while !patience.is_over(files, &hosts) {
        tokio::time::sleep(PROCESS_INTERVAL).await;
    }
    patience.waited
}

/// Returns an error when the process of one of the nodes has exited, since that node will not become ready.
async fn wait_for_exit(files: &Files, nodes: &BTreeSet<String>) -> anyhow::Error {
    let mut tick = tokio::time::interval(PROCESS_INTERVAL);
    loop {
        tick.tick().await;
        // A process that was killed but does not exit counts as exited.
        let has_exited = |name: &&String| !matches!(Process::find(&files.process(name)), Ok(Some(_)));
        if let Some(name) = nodes.iter().find(has_exited) {
            let log = files.log(name);
            return anyhow::anyhow!(
                "{name} exited during its start. Last lines of {}:\n{}",
                log.display(),
                tail(&log)
            );
        }
    }
}

async fn wait_until_ready(
    files: &Files,
    cluster: &Cluster,
    client: kube::Client,
    expected: &BTreeSet<String>,
    ready: &mut BTreeSet<String>,
) -> Result<()> {
    let nodes = Cache::<Node>::builder(Api::all(client)).consistent().start();
    let mut changes = nodes.changes();
    // Ports of the Ready nodes whose agents do not listen yet.
    let mut starting: BTreeMap<String, i32> = BTreeMap::new();
    // A problem that a node has from the start may be the report of an earlier agent.
    let mut had_no_problem = BTreeSet::new();
    while !expected.is_subset(ready) {
        if let Ok(change) = tokio::time::timeout(POLL_INTERVAL, changes.next()).await {
            let change = change.context("the watch of the nodes ended")?;
            let name = change.key.name.to_string();
            match change.new.as_deref().and_then(machine_problem) {
                Some(problem) if had_no_problem.contains(&name) => {
                    bail!("{name} cannot run containers: {problem}")
                }
                Some(_) => {}
                None => had_no_problem.extend(expected.get(&name).cloned()),
            }
            ready.remove(&name);
            starting.remove(&name);
            starting
                .extend(change.new.and_then(|node| port_if_ready(cluster, &node)).map(|port| (name, port)));
        }
        for (name, port) in starting.iter().filter(|(name, _)| expected.contains(*name)) {
            if matches!(Process::find(&files.process(name)), Ok(Some(agent)) if listens(agent.pid, *port)) {
                ready.insert(name.clone());
            }
        }
        starting.retain(|name, _| !ready.contains(name));
    }
    Ok(())
}

/// Returns the failure of the trial container that keeps a node from becoming Ready.
fn machine_problem(node: &Node) -> Option<&str> {
    let problem = node.condition_with(MACHINE_PROBLEM, "True")?;
    problem.message.as_deref().filter(|_| !is_ready(node))
}

/// A node that waits for the user's network plugin counts as ready.
fn port_if_ready(cluster: &Cluster, node: &Node) -> Option<i32> {
    let endpoint = node.status.as_ref()?.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?;
    (is_ready(node) || cluster.has_network_plugin()).then_some(endpoint.port)
}

/// Returns whether a TCP socket listens on `port` in the network namespace of a process.
fn listens(pid: i32, port: i32) -> bool {
    const LISTEN: &str = "0A";
    let suffix = format!(":{port:04X}");
    ["tcp", "tcp6"].iter().any(|table| {
        let sockets = std::fs::read_to_string(format!("/proc/{pid}/net/{table}")).unwrap_or_default();
        sockets.lines().any(|line| {
            let mut fields = line.split_whitespace();
            fields.nth(1).is_some_and(|local| local.ends_with(&suffix)) && fields.nth(1) == Some(LISTEN)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listening_port_is_found() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let pid = std::process::id() as i32;
        let port = i32::from(listener.local_addr().unwrap().port());
        test_support::wait::until("the port is listed", || listens(pid, port));
        assert!(!listens(pid, 0));
    }
}
