//! Health of a server or node, and the releases in its cluster, from requests that the previous release answers, too.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::Api;
pub use faults::monitor::health::{MAX_SILENCE_MS, Members};
use faults::monitor::health::{MEMBERS, check_members};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use kube::api::ListParams;
use serde_json::Value;

use super::releases::{self, Running};
use crate::commands::admin::connect;
use crate::daemons::installation::Installation;
use crate::daemons::{agent, server};
use host::process::Process;
use host::process::record::ProcessRecord;
use local::local_cluster;
use terminal::requests::{api_error, request, server_time};

const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the reason if the server or the agent is not healthy. The agent must have sent a heartbeat after `since`.
pub fn check(machine: &Installation, since: Timestamp, members: Members) -> Result<()> {
    let all = async {
        if let Some(server) = &machine.server {
            check_members(&server_members(server).await?, members)?;
        }
        if let (Some(server), Some(agent), Members::Own) = (&machine.server, &machine.agent, members) {
            let start = |dir| {
                Process::find(&ProcessRecord::path(dir)).ok().flatten().map(|process| process.started_ticks)
            };
            ensure!(
                start(&agent.data_dir) >= start(&server.data_dir),
                "the server has not restarted its agent"
            );
        }
        match &machine.agent {
            Some(agent) => check_node(agent, since, matches!(members, Members::Own)).await,
            None => Ok(()),
        }
    };
    block_on(all)
}

/// Returns whether the server of this machine is ready.
pub fn is_serving(machine: &Installation) -> bool {
    machine.server.as_ref().is_some_and(|server| block_on(server_members(server)).is_ok())
}

/// Returns an error if a restart of this machine's server could cost the cluster its quorum.
pub fn check_quorum(machine: &Installation) -> Result<()> {
    // A server that is not ready is no loss.
    match machine.server.as_ref().map(|server| block_on(server_members(server))) {
        Some(Ok(list)) => check_members(&list, Members::All),
        None | Some(Err(_)) => Ok(()),
    }
}

/// Returns the releases that this machine can see: a server those of all servers and nodes, a node that of one server.
pub fn releases(machine: &Installation) -> Result<Vec<Running>> {
    block_on(async {
        if let Some(server) = &machine.server {
            let members = releases::of_members(&server_members(server).await?);
            let nodes = Api::<Node>::all(server_client(server)?).list(&ListParams::default()).await;
            return Ok([members, releases::of_nodes(&nodes.map_err(api_error)?.items)].concat());
        }
        let Some(agent) = &machine.agent else { return Ok(Vec::new()) };
        let server = agent_client(agent)?.apiserver_version().await.map_err(api_error)?;
        Ok(Vec::from_iter(
            api::trireme_version(&server.git_version).map(|release| ("a server".to_owned(), release)),
        ))
    })
}

pub fn block_on<T>(all: impl Future<Output = Result<T>>) -> Result<T> {
    block_on_within(TIMEOUT, all)
}

pub fn block_on_within<T>(timeout: Duration, all: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { tokio::time::timeout(timeout, all).await.context("the API does not respond")? })
}

pub fn server_client(settings: &server::Settings) -> Result<kube::Client> {
    let endpoints = connect::server_endpoints(&settings.data_dir)?;
    Ok(client::connect(client::Endpoints { urls: settings.urls(), ..endpoints })?)
}

pub fn agent_client(settings: &agent::Settings) -> Result<kube::Client> {
    let urls =
        ProcessRecord::read(&settings.data_dir).map_or_else(|| settings.join.clone(), |record| record.urls);
    agent::node_client(&settings.data_dir, urls)
}

/// Returns the members of the store if the server is ready.
async fn server_members(settings: &server::Settings) -> Result<Value> {
    let client = server_client(settings)?;
    client
        .request_text(request("GET", "/readyz", None)?)
        .await
        .map_err(api_error)
        .context("the server is not ready")?;
    client.request(request("GET", MEMBERS, None)?).await.map_err(api_error)
}

async fn check_node(settings: &agent::Settings, since: Timestamp, was_restarted: bool) -> Result<()> {
    let client = agent_client(settings)?;
    let name = &settings.name;
    if settings.add_ons.is_network_only {
        // The heartbeats are the kubelet's.
        let answers = ::agent::answers_cni(&settings.data_dir).await;
        answers.with_context(|| format!("the CNI plugin of {name} does not answer"))?;
    }
    // An agent writes its Lease when it starts. After a restart, a served renewal may stem from the previous process.
    let is_alive = last_renewal(&client, name, true).await? >= Some(since)
        || (!was_restarted && last_renewal(&client, name, false).await? >= Some(since));
    ensure!(is_alive, "the node {name} sends no heartbeats");
    let node = Api::<Node>::all(client).get(name).await.map_err(api_error)?;
    ensure!(local_cluster::is_ready(&node), "the node {name} is not Ready");
    Ok(())
}

/// Returns the time of the node's Lease by this machine's clock. The agent dates a stored renewal, and a server any other.
async fn last_renewal(client: &kube::Client, name: &str, is_stored: bool) -> Result<Option<Timestamp>> {
    let path = format!("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{name}");
    let mut read = request("GET", &path, None)?;
    read.headers_mut().insert(api::meta::STORED_LEASES_HEADER, is_stored.to_string().try_into()?);
    let lease: Lease = client.request(read).await.map_err(api_error)?;
    let renewed = lease.spec.and_then(|spec| spec.renew_time).map(|time| time.0);
    if is_stored {
        return Ok(renewed);
    }
    let Some(served) = renewed else { return Ok(None) };
    let age = server_time(client).await?.duration_since(served);
    Ok(Some(Timestamp::now().checked_sub(age)?))
}
