//! The load of node agents on the servers. Each simulated node has its own certificate and connections, and runs the agent's code
//! for heartbeats and watches. It discards the objects: the caches of thousands of nodes do not fit on one machine.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use agent::{Heartbeat, NameClaim};
use anyhow::{Result, bail};
use client::k8s_openapi::api::core::v1::{Node, Pod, Service};
use client::k8s_openapi::api::discovery::v1::EndpointSlice;
use client::k8s_openapi::api::networking::v1::{NetworkPolicy, ServiceCIDR};
use client::kube::api::{Api, Patch, PatchParams};
use client::{Cache, Endpoints, Route, WatchHandler};
use serde_json::{Value, json};
use tokio::sync::{Semaphore, watch};

use super::workloads;
use crate::control_plane::ControlPlane;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
const STATUS_INTERVAL: Duration = Duration::from_secs(300);
/// Nodes that list the cluster at the same time.
const CONCURRENT_STARTS: usize = 8;

/// Shared state of the simulated nodes.
pub struct Agents {
    pki: pki::Pki,
    urls: Vec<String>,
    count: usize,
    starting: Semaphore,
    /// Number of nodes that have listed all Nodes.
    pub started: watch::Sender<usize>,
    /// Number of received watch events.
    pub events: Arc<AtomicU64>,
}

/// Returns the address of a node. The servers probe it when heartbeats are late, so it is on the loopback interface.
fn address(number: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(127, 64, 0, 1).to_bits() + number as u32)
}

/// Returns the first status patch of an agent.
fn status(number: usize) -> Value {
    let image =
        |n| json!({"names": [format!("example.com/app-{n}@sha256:{n:064}")], "sizeBytes": 50_000_000});
    json!({"status": {
        "addresses": [{"type": "InternalIP", "address": address(number)}],
        "nodeInfo": {"containerRuntimeVersion": "trireme://simulated"},
        "images": (0..20).map(image).collect::<Vec<_>>(),
    }})
}

impl Agents {
    pub fn new(servers: &ControlPlane, count: usize) -> Result<Arc<Self>> {
        Ok(Arc::new(Self {
            pki: pki::Pki::load(&servers.dir.path().join("0/pki"))?,
            urls: servers.target.servers.iter().map(|server| format!("https://{server}")).collect(),
            count,
            starting: Semaphore::new(CONCURRENT_STARTS),
            started: watch::Sender::new(0),
            events: Arc::default(),
        }))
    }

    /// Runs one registered node until it fails.
    pub async fn run(self: Arc<Self>, number: usize) -> Result<()> {
        let (permit, name) = (self.starting.acquire().await?, workloads::node_name(number));
        let certificate = self.pki.issue_client(&format!("system:node:{name}"), &["system:nodes"])?;
        let mut urls = self.urls.clone();
        urls.rotate_left(number % self.urls.len());
        let identity = Some((certificate.cert_pem, certificate.key_pem));
        let has_slow_pings = self.count >= rules::nodes::LARGE_CLUSTER_NODES;
        let endpoints =
            Endpoints { urls, ca_pem: self.pki.ca_pem(), identity, has_slow_pings, ..Endpoints::default() };
        let (client, servers) = client::connect_live(watch::channel(endpoints).1, Route::default())?;
        let nodes = Api::<Node>::all(client.clone());
        let node = patch_status(&nodes, number, status(number)).await;
        drop(permit);
        let heartbeat = Heartbeat {
            claim: NameClaim {
                client: client.clone(),
                node_name: name.clone(),
                address: address(number).into(),
            },
            servers: Some(servers),
            node: watch::channel(Some(Arc::new(node))).1,
            is_deleted: watch::channel(false).1,
            interval: HEARTBEAT_INTERVAL,
            record: Arc::default(),
        };
        let counter =
            || Arc::new(Counter { events: self.events.clone(), is_listed: watch::Sender::default() });
        let of_nodes = counter();
        let other = counter();
        let mut is_listed = of_nodes.is_listed.subscribe();
        let watches = async {
            // After the first status of all nodes, because permits are granted in order.
            let permit = self.starting.acquire().await;
            let end_start = async {
                drop(is_listed.wait_for(|is_listed| *is_listed).await);
                drop(permit);
                self.started.send_modify(|started| *started += 1);
            };
            tokio::join!(
                end_start,
                self.report_status(&nodes, number),
                Cache::builder(nodes.clone()).network_only().deliver_to(of_nodes),
                Cache::builder(nodes.clone())
                    .fields(&format!("metadata.name={name}"))
                    .deliver_to(other.clone()),
                Cache::builder(Api::<Pod>::all(client.clone()))
                    .fields(&format!("spec.nodeName={name}"))
                    .deliver_to(other.clone()),
                Cache::builder(Api::<EndpointSlice>::all(client.clone()))
                    .network_only()
                    .deliver_to(other.clone()),
                Cache::builder(Api::<Service>::all(client.clone())).deliver_to(other.clone()),
                Cache::builder(Api::<ServiceCIDR>::all(client.clone())).deliver_to(other.clone()),
                Cache::builder(Api::<NetworkPolicy>::all(client.clone())).deliver_to(other.clone()),
            )
        };
        tokio::select! {
            Err(error) = heartbeat.send_forever() => Err(error.into()),
            _ = watches => bail!("the watches have ended"),
        }
    }

    async fn report_status(&self, nodes: &Api<Node>, number: usize) {
        let first = tokio::time::Instant::now() + STATUS_INTERVAL.mul_f64(number as f64 / self.count as f64);
        let mut ticks = tokio::time::interval_at(first, STATUS_INTERVAL);
        loop {
            ticks.tick().await;
            let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": format!("{:.0}", jiff::Timestamp::now())});
            patch_status(nodes, number, json!({"status": {"conditions": [ready]}})).await;
        }
    }
}

/// Repeats the request until it succeeds: the node's server may have been killed.
async fn patch_status(nodes: &Api<Node>, number: usize, patch: Value) -> Node {
    let name = workloads::node_name(number);
    let patch = Patch::Strategic(patch);
    loop {
        match nodes.patch_status(&name, &PatchParams::default(), &patch).await {
            Ok(node) => return node,
            Err(error) => eprintln!("status of {name}: {error}"),
        }
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
    }
}

/// Counts the events of watches.
struct Counter {
    events: Arc<AtomicU64>,
    is_listed: watch::Sender<bool>,
}

impl WatchHandler for Counter {
    fn begin(&self, _is_list: bool) {}

    /// The watch resumes from its last bookmark.
    fn put(&self, _object: &str) -> Option<u64> {
        self.events.fetch_add(1, Ordering::Relaxed);
        None
    }

    fn delete(&self, object: &str) -> Option<u64> {
        self.put(object)
    }

    fn end_list(&self, _revision: u64) {
        self.is_listed.send_replace(true);
    }
}
