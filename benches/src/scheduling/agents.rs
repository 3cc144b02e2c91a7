//! The load of node agents on the servers. Each simulated node has its own certificate and connections, and runs the agent's code
//! for heartbeats and watches. It discards the objects: the caches of thousands of nodes do not fit on one machine.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use agent::{Heartbeat, NameClaim};
use anyhow::{Context, Result, ensure};
use client::k8s_openapi::api::core::v1::Node;
use client::kube::api::{Api, DynamicObject, Patch, PatchParams};
use client::kube::core::{ApiResource, GroupVersionKind};
use client::{Cache, CacheBuilder, Endpoints, Route, Servers, WatchHandler};
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::requests::revision_in;
use super::workloads::{self, NAMESPACE};
use crate::connection::target::Target;
use crate::control_plane::{POLL_INTERVAL, START_TIMEOUT};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
const POLICY_RESOURCES: [&str; 3] =
    ["clusternetworkpolicies", "adminnetworkpolicies", "baselineadminnetworkpolicies"];

/// As in the agent, heartbeats do not share a thread with watches. Neither do the clients that measure latencies.
static HEARTBEATS: LazyLock<[Runtime; THREADS]> = LazyLock::new(|| threads("heartbeats"));
static WATCHES: LazyLock<[Runtime; THREADS]> = LazyLock::new(|| threads("watches"));
/// With three servers, the nodes of each have threads of their own. Their handshakes after its death then do not hold up the others.
const THREADS: usize = 3;

fn threads(name: &str) -> [Runtime; THREADS] {
    let start = || {
        Builder::new_multi_thread()
            .worker_threads(1)
            .global_queue_interval(2)
            .thread_name(name)
            .enable_all()
            .build()
    };
    std::array::from_fn(|_| start().expect("a thread for agents"))
}

/// One simulated agent. It stops when it is dropped.
pub struct Agent {
    number: usize,
    thread: usize,
    client: client::kube::Client,
    /// The connection of the watches.
    pub servers: Servers,
    pub watches: Vec<Arc<WatchCounts>>,
    /// Returns the age of the last acknowledged heartbeat.
    pub silence: Box<dyn Fn() -> Duration + Send + Sync>,
    tasks: JoinSet<()>,
}

/// Returns the address of a node. The servers probe it when heartbeats are late, so it is on the loopback interface.
fn address(number: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(127, 64, 0, 1).to_bits() + number as u32)
}

/// Adds the status that an agent reports to a Node.
pub fn add_status(node: &mut Value, number: usize) {
    let image =
        |n| json!({"names": [format!("example.com/app-{n}@sha256:{n:064}")], "sizeBytes": 50_000_000});
    let status = &mut node["status"];
    status["addresses"] = json!([{"type": "InternalIP", "address": address(number)}]);
    status["nodeInfo"] = json!({"containerRuntimeVersion": "trireme://simulated"});
    status["images"] = (0..20).map(image).collect();
}

impl Agent {
    /// Starts the heartbeats of a registered node, which is one of `count`.
    pub fn start(pki: &pki::Pki, target: &Target, node: Node, number: usize, count: usize) -> Result<Self> {
        let name = workloads::node_name(number);
        let certificate = pki.issue_client(&format!("system:node:{name}"), &["system:nodes"])?;
        let mut urls: Vec<_> = target.servers.iter().map(|server| format!("https://{server}")).collect();
        agent::sort_servers(&mut urls, &name);
        let thread = urls.iter().filter(|url| **url < urls[0]).count() % THREADS;
        let _entered = WATCHES[thread].enter();
        let identity = Some((certificate.cert_pem, certificate.key_pem));
        let mut endpoints = Endpoints { urls, ca_pem: pki.ca_pem(), identity, ..Endpoints::default() };
        agent::adapt_to_cluster_size(&mut endpoints, &name, count);
        let (client, servers) = client::connect_live(watch::channel(endpoints).1, Route::default())?;
        let heartbeat = Heartbeat {
            claim: NameClaim {
                client: client.clone(),
                node_name: name.clone(),
                address: address(number).into(),
            },
            servers: Some(servers.clone()),
            node: watch::channel(Some(Arc::new(node))).1,
            is_deleted: watch::channel(false).1,
            interval: HEARTBEAT_INTERVAL,
            record: Arc::default(),
        };
        let record = heartbeat.record.clone();
        let sending = async move {
            let Err(error) = heartbeat.send_forever().await;
            eprintln!("the heartbeats of {name} have ended: {error}");
        };
        let mut tasks = JoinSet::new();
        tasks.spawn_on(sending, HEARTBEATS[thread].handle());
        Ok(Self {
            number,
            thread,
            client,
            servers,
            watches: Vec::new(),
            silence: Box::new(move || record.silence()),
            tasks,
        })
    }

    pub fn is_watching_pods(&self) -> bool {
        self.watches[0].is_open.load(Relaxed)
    }

    /// Returns when a server has acknowledged a heartbeat in time.
    pub async fn wait_for_contact(&self) -> Result<()> {
        while (self.silence)() >= HEARTBEAT_INTERVAL {
            ensure!((self.silence)() < START_TIMEOUT, "node {} has no contact", self.number);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Starts the watches and the reports of the status. Returns when all lists are complete.
    pub async fn start_watches(&mut self, count: usize, has_pods: bool) -> Result<()> {
        let runtime = WATCHES[self.thread].handle();
        for builder in self.watch_builders(has_pods) {
            let counts = Arc::new(WatchCounts::default());
            self.tasks.spawn_on(builder.deliver_to(counts.clone()), runtime);
            self.watches.push(counts);
        }
        for (index, counts) in self.watches.iter().enumerate() {
            let mut lists = counts.lists.subscribe();
            let listed = async { lists.wait_for(|lists| *lists > 0).await.map(drop) };
            let listed = tokio::time::timeout(START_TIMEOUT, listed).await;
            listed.with_context(|| format!("watch {index} of node {} has no list", self.number))??;
        }
        self.tasks.spawn_on(report_status(Api::all(self.client.clone()), self.number, count), runtime);
        Ok(())
    }

    /// Returns the watches of an agent in a cluster without NetworkPolicies, whose pods mount only their tokens. That of pods is the first.
    fn watch_builders(&self, has_pods: bool) -> Vec<CacheBuilder<DynamicObject>> {
        let resource = |group: &str, plural: &str| {
            ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, "v1", ""), plural)
        };
        let all = |group: &str, plural: &str| {
            Cache::<DynamicObject>::builder(Api::all_with(self.client.clone(), &resource(group, plural)))
        };
        let config_map = |namespace: &str, name: &str| {
            let api = Api::namespaced_with(self.client.clone(), namespace, &resource("", "configmaps"));
            Cache::<DynamicObject>::builder(api).fields(&format!("metadata.name={name}"))
        };
        let name = workloads::node_name(self.number);
        let mut builders = vec![
            all("", "pods").fields(&format!("spec.nodeName={name}")).consistent(),
            all("", "nodes").network_only(),
            all("", "nodes").fields(&format!("metadata.name={name}")),
            all("discovery.k8s.io", "endpointslices").network_only(),
            // For the proxy, and for environment variables.
            all("", "services"),
            all("", "services"),
            all("networking.k8s.io", "servicecidrs"),
            all("networking.k8s.io", "networkpolicies").consistent(),
            config_map("kube-system", "coredns").consistent(),
            config_map("kube-system", "coredns-custom").consistent(),
            // For the CAs, and for the key that signs tokens.
            config_map("kube-system", "kube-root-ca.crt").consistent(),
            config_map("kube-system", "kube-root-ca.crt"),
        ];
        builders.extend(POLICY_RESOURCES.map(|plural| {
            let selector = format!("metadata.name={plural}.policy.networking.k8s.io");
            all("apiextensions.k8s.io", "customresourcedefinitions").fields(&selector).consistent()
        }));
        builders.extend(has_pods.then(|| config_map(NAMESPACE, "kube-root-ca.crt")));
        builders
    }
}

async fn report_status(nodes: Api<Node>, number: usize, count: usize) {
    let name = workloads::node_name(number);
    let interval = rules::nodes::status_interval(count);
    let first = tokio::time::Instant::now() + interval.mul_f64(rand::random());
    let mut ticks = tokio::time::interval_at(first, interval);
    loop {
        ticks.tick().await;
        let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": format!("{:.0}", jiff::Timestamp::now())});
        let patch = Patch::Strategic(json!({"status": {"conditions": [ready]}}));
        if let Err(error) = nodes.patch_status(&name, &PatchParams::default(), &patch).await {
            eprintln!("status of {name}: {error}");
            ticks.reset_after(HEARTBEAT_INTERVAL);
        }
    }
}

/// Counters of one watch.
#[derive(Default)]
pub struct WatchCounts {
    /// Events after the lists.
    pub events: AtomicU64,
    /// Complete lists.
    pub lists: watch::Sender<u64>,
    /// Set whenever the watch has resumed or completed a list.
    pub is_open: AtomicBool,
    is_listing: AtomicBool,
}

impl WatchHandler for WatchCounts {
    fn begin(&self, is_list: bool) {
        self.is_listing.store(is_list, Relaxed);
        self.is_open.store(!is_list, Relaxed);
    }

    fn put(&self, object: &str) -> Option<u64> {
        if self.is_listing.load(Relaxed) {
            return None;
        }
        self.events.fetch_add(1, Relaxed);
        revision_in(object)
    }

    fn delete(&self, object: &str) -> Option<u64> {
        self.put(object)
    }

    fn end_list(&self, _revision: u64) {
        self.begin(false);
        self.lists.send_modify(|lists| *lists += 1);
    }

    fn watch_failed(&self, error: client::kube::Error) {
        self.is_open.store(false, Relaxed);
        if *self.lists.borrow() == 0 {
            eprintln!("first list of an agent: {error}");
        }
    }
}
