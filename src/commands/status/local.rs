//! Status of a local cluster.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use anyhow::Result;
use client::Api;
use client::kube::api::ListParams;
use k8s_openapi::api::core::v1::Node;

use super::{Member, Report, State, backups, row, unfenced, urls, volume_lines, with_timeout};
use host::data_dir;
use local::local_cluster::layout::{Cluster, Files, Host, Role};
use local::local_cluster::{self, is_running, pressure};
use local::states::restore;

/// States of servers and nodes as reported by the API.
#[derive(Default)]
struct Reported {
    members: Vec<Member>,
    nodes: Vec<Node>,
    urls: Vec<urls::PublishedUrl>,
    /// Lines about backups.
    backups: Vec<String>,
}

/// Returns the status of all servers and nodes, and a hint if some do not run.
pub(super) fn report(dir: &Path, runtime: &tokio::runtime::Runtime) -> Result<Report> {
    let (files, cluster) = local_cluster::load(dir)?;
    let running = is_running(&files, &cluster);
    let result =
        if running { with_timeout(runtime, fetch(&files, &cluster)) } else { Ok(Reported::default()) };
    let (reported, error) = match result {
        Ok(reported) => (reported, None),
        Err(error) => (Reported::default(), Some(error)),
    };
    let mut processes = Vec::new();
    for host in cluster.hosts() {
        let address = cluster.addresses(&host)[0];
        let state = if running { state(&host, address, &reported) } else { State::default() };
        processes.push(row(&files.process(&host.name), &host.name, &address.to_string(), &state));
    }
    processes.push(row(
        &files.process("balancer"),
        "balancer",
        &format!("127.0.0.1:{}", cluster.port),
        &State::default(),
    ));
    let mut messages = reported.backups;
    messages.extend(super::rootless::lines(&reported.nodes));
    messages.extend(pressure::warnings(&files, &cluster, &reported.nodes));
    messages.extend(restore::pending_work(&files).unwrap_or_else(|error| Some(format!("{error:#}."))));
    let up = format!("`{}`", data_dir::up_command(&files.root));
    if !running {
        messages.push(format!("The cluster is stopped. Start it with {up}."));
    } else if let Some(error) = error {
        messages.push(format!("The API does not respond: {error}. Repair the cluster with {up}."));
    } else {
        messages.extend(volume_lines(runtime, || local_cluster::connect(&files, &cluster)));
        messages.extend(unfenced::lines(runtime, None, || local_cluster::connect(&files, &cluster)));
    }
    Ok(Report {
        name: data_dir::name_of(&files.root),
        data_dir: dir.to_owned(),
        processes,
        urls: reported.urls,
        kubeconfig: Some(files.kubeconfig()),
        messages,
    })
}

async fn fetch(files: &Files, cluster: &Cluster) -> Result<Reported> {
    let client = local_cluster::connect(files, cluster)?;
    let members = super::members(&client).await?.members;
    let backups = backups::lines(&client).await?;
    let urls = urls::fetch(&client).await?;
    let nodes = Api::<Node>::all(client).list(&ListParams::default()).await?;
    Ok(Reported { members, nodes: nodes.items, urls, backups })
}

fn state(host: &Host, address: IpAddr, reported: &Reported) -> State {
    let found = match host.role {
        Role::Server => {
            let is_here = |addr: &str| addr.parse::<SocketAddr>().is_ok_and(|addr| addr.ip() == address);
            reported.members.iter().find(|member| is_here(&member.addr)).map(State::of_server)
        }
        Role::Node => {
            let mut nodes = reported.nodes.iter();
            nodes.find(|node| node.metadata.name.as_deref() == Some(&host.name)).map(State::of_node)
        }
    };
    found.unwrap_or(State { state: "unknown", release: String::new() })
}
