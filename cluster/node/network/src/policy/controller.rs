//! Control loop that applies changes of policies, pods, namespaces and leases.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use client::Changes;
use futures::{FutureExt, StreamExt};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;

use super::cluster_watches::ClusterWatches;
use super::directory::Directory;
use super::enforcer::{Enforcer, Snapshot};
use super::gate::{PolicyGate, SyncRequest};
use super::nodes::NodeIdentity;
use super::peers::{PeerChange, PeerWatches};
use super::table::TABLE;
use crate::addresses::family::Stack;
use crate::backoff::BACKOFF;
use crate::caches::Caches;
use crate::kernel::drift::{DriftWatch, Monitor};
use crate::kernel::netlink::RequestError;
use crate::metrics::PolicyMetrics;
use crate::pods::{Lease, Leases};

/// Number of queued requests of starting pods; further ones wait.
const MAX_REQUESTS: usize = 256;

/// Settings of the policy controller.
pub struct PolicyConfig {
    pub node_name: String,
    /// Socket address on which the built-in cluster DNS listens.
    pub dns: Option<SocketAddr>,
    pub stacks: Vec<Stack>,
    pub metrics: PolicyMetrics,
    pub monitor: Monitor,
}

/// Starts the controller in the current network namespace. Its rules stay in force after `shutdown` is cancelled.
pub fn start(
    config: PolicyConfig,
    caches: &Caches,
    leases: Arc<Mutex<Leases>>,
    shutdown: &CancellationToken,
) -> io::Result<PolicyGate> {
    let (sender, requests) = mpsc::channel(MAX_REQUESTS);
    let released = Arc::new(Notify::new());
    let cluster = Arc::new(ClusterWatches::start(caches));
    let controller = PolicyController {
        node_name: config.node_name,
        caches: caches.clone(),
        policy_changes: caches.policies.changes(),
        cluster: cluster.clone(),
        dns_ip: config.dns.map(|dns| dns.ip()),
        peers: None,
        leases,
        enforcer: Arc::new(Mutex::new(Enforcer::open(config.dns, config.stacks, config.metrics)?)),
        requests,
        released: released.clone(),
        waiting: Vec::new(),
        drift_watch: config.monitor.watch("policies", |table| table.starts_with(TABLE)),
    };
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(controller.run()));
    Ok(PolicyGate {
        client: caches.client.clone(),
        policies: caches.policies.clone(),
        cluster,
        requests: sender,
        released,
    })
}

struct PolicyController {
    node_name: String,
    caches: Caches,
    policy_changes: Changes<NetworkPolicy>,
    cluster: Arc<ClusterWatches>,
    dns_ip: Option<IpAddr>,
    /// `None` while there is no policy.
    peers: Option<PeerWatches>,
    leases: Arc<Mutex<Leases>>,
    /// Shared only with the blocking thread that this controller awaits.
    enforcer: Arc<Mutex<Enforcer>>,
    requests: mpsc::Receiver<SyncRequest>,
    released: Arc<Notify>,
    /// Requests that the next snapshot answers.
    waiting: Vec<SyncRequest>,
    drift_watch: DriftWatch,
}

/// Caches for which a server had sent a complete list before a snapshot.
#[derive(Clone, Copy)]
struct Current {
    policies: bool,
    peers: bool,
}

impl PolicyController {
    async fn run(mut self) {
        let mut backoff = BACKOFF;
        loop {
            let (snapshot, current) = self.snapshot();
            let Some(result) = self.on_thread(move |enforcer| enforcer.apply(&snapshot)).await else {
                return;
            };
            let result = result.map_err(Arc::new);
            for request in self.waiting.drain(..) {
                // The start of the pod may have been cancelled.
                let _ = request.done.send(result.clone());
            }
            match result {
                Ok(()) => {
                    backoff.reset();
                    self.drift_watch.intact();
                    while !self.next_event(current).await {}
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot update the rules of NetworkPolicies, retrying");
                    // Only a delay that has run out makes the next one longer.
                    let mut longer = backoff.clone();
                    tokio::select! {
                        () = tokio::time::sleep(longer.next_delay()) => backoff = longer,
                        Some(request) = self.requests.recv() => self.waiting.push(request),
                    }
                }
            }
        }
    }

    /// Waits for an event. Returns whether it needs a new snapshot.
    async fn next_event(&mut self, current: Current) -> bool {
        let has_policies = self.peers.is_some();
        tokio::select! {
            Some(request) = self.requests.recv() => self.waiting.push(request),
            Some(_) = self.policy_changes.next() => {}
            () = self.cluster.changed.notified() => {}
            () = self.caches.policies.current(), if !current.policies => {}
            () = self.released.notified(), if has_policies => {}
            change = next_peer_change(self.peers.as_mut(), current.peers) => {
                let directory = &mut self.enforcer.lock().directory;
                return change.is_none_or(|change| change.record(directory, &self.node_name, &self.leases.lock()));
            }
            () = self.drift_watch.table_changed() => {
                let uids: Vec<String> = self.leases.lock().all().map(|lease| lease.uid.clone()).collect();
                self.enforcer.lock().forget_tables(uids);
            }
        }
        true
    }

    /// Takes all pending requests and changes, and starts or stops the watches of peers.
    fn snapshot(&mut self) -> (Snapshot, Current) {
        // The order matters: requests before the objects that they wait for, states of caches before their contents.
        while let Ok(request) = self.requests.try_recv() {
            self.waiting.push(request);
        }
        while let Some(Some(_)) = self.policy_changes.next().now_or_never() {}
        let has_current_policies = self.caches.policies.is_current();
        let policies = self.caches.policies.list();
        let (cluster_policies, has_current_cluster) = self.cluster.snapshot();
        let is_complete = has_current_policies && has_current_cluster;
        let mut enforcer = self.enforcer.lock();
        for uid in self.waiting.iter_mut().filter_map(|request| request.new_pod.take()) {
            enforcer.add_new_pod(uid);
        }
        if policies.is_empty() && cluster_policies.is_empty() {
            if let Some(peers) = self.peers.take() {
                peers.stop(&self.caches.dir);
                enforcer.directory = Directory::default();
            }
            let leases = self.leases.lock().snapshot();
            let snapshot = Snapshot { policies, cluster_policies, leases, nodes: Vec::new(), is_complete };
            return (snapshot, Current { policies: has_current_policies, peers: true });
        }
        let peers = self.peers.get_or_insert_with(|| PeerWatches::start(&self.caches));
        let current = Current { policies: has_current_policies, peers: peers.is_current() };
        while let Some(change) = peers.pending() {
            change.record(&mut enforcer.directory, &self.node_name, &self.leases.lock());
        }
        let leases = refresh_leases(&mut self.leases.lock(), peers);
        let identity = |node: &Arc<Node>| {
            let mut identity = NodeIdentity::from_node(node);
            identity
                .aliases
                .extend(self.dns_ip.filter(|_| node.metadata.name.as_ref() == Some(&self.node_name)));
            identity
        };
        let nodes = self.caches.nodes.list().iter().map(identity).collect();
        (
            Snapshot { policies, cluster_policies, leases, nodes, is_complete: is_complete && current.peers },
            current,
        )
    }

    /// Runs `work` on a thread that may block; `None` if the tokio runtime is shutting down.
    async fn on_thread<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Enforcer) -> Result<T, RequestError> + Send + 'static,
    ) -> Option<Result<T, RequestError>> {
        let enforcer = self.enforcer.clone();
        match tokio::task::spawn_blocking(move || work(&mut enforcer.lock())).await {
            Ok(result) => Some(result),
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => None,
        }
    }
}

async fn next_peer_change(peers: Option<&mut PeerWatches>, was_current: bool) -> Option<PeerChange> {
    match peers {
        Some(peers) => peers.next(was_current).await,
        None => std::future::pending().await,
    }
}

/// Copies changed labels to the leases and returns them. A pod that still runs after its deletion keeps its last labels.
fn refresh_leases(leases: &mut Leases, peers: &PeerWatches) -> Vec<Arc<Lease>> {
    let newer = |lease: &Lease| {
        let pod = peers.newer_identity(lease).filter(|pod| !pod.has(&lease.attributes))?;
        Some((lease.uid.clone(), pod))
    };
    for (uid, pod) in leases.all().filter_map(newer).collect::<Vec<_>>() {
        if let Err(error) = leases.set_attributes(&uid, pod.attributes()) {
            tracing::warn!(%error, "cannot store the labels of a pod");
        }
    }
    leases.snapshot()
}
