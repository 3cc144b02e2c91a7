//! The Node object: registration, status and heartbeats.
//!
//! - `resources`: capacity and allocatable resources; `status`: content of the Node object
//! - `cloud`: external cloud providers
//! - `claim`: one machine for each name; `heartbeat`: the node's Lease; `heartbeat_link`: the connection for it;
//!   `heartbeat_limit`: its time limit
//! - this file: registration, and writes of the status
//! - `shutdown`: graceful node shutdown; `dbus`: D-Bus client that receives its announcement
//! - `trial`: tries a container and the pod network; `stall`: detects a hung disk, pod manager or runtime

mod claim;
mod cloud;
mod dbus;
mod heartbeat;
mod heartbeat_limit;
mod heartbeat_link;
mod resources;
mod shutdown;
pub(crate) mod stall;
mod status;
pub(crate) mod trial;

use std::sync::Arc;
use std::time::Duration;

use client::{Api, Cache};
use futures::StreamExt;
use k8s_openapi::api::core::v1::{Node, NodeStatus};
use kube::api::{Patch, PatchParams, PostParams};
use rules::nodes::{BEHIND_NAT_LABEL, DNS_POD_LABEL, TUNNELED_LABEL, status_interval};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::common::events::EventRecorder;
use crate::contact::ContactRecord;
use crate::contact::neighbours::Neighbours;
use crate::contact::tunnels::Tunnels;
pub use claim::{NameClaim, NameConflict};
pub use cloud::CloudProvider;
pub use heartbeat::{Heartbeat, HeartbeatError, WriteSchedule};
pub use resources::{NodeResources, Reserved};
pub use shutdown::{ShutdownGrace, ShutdownManager, Systemd, is_system_stopping};
pub use status::NodeObject;

const RETRY: Duration = Duration::from_millis(300);
/// Changes within this time are written together.
const SETTLE: Duration = Duration::from_millis(100);
const NETWORK_START_TIMEOUT: Duration = Duration::from_secs(20);
/// Check interval for sources without change notifications (images, the network).
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A restore raises the cluster's revision by more than this, and the writes between two checks do not.
const RESTORE_GAP: u64 = 10_000_000;

/// Registers the node and reports its status.
pub struct NodeReporter {
    pub client: kube::Client,
    pub object: NodeObject,
    pub tunnels: Option<Tunnels>,
    /// Receives the Node object as last read or written.
    pub node: watch::Sender<Option<Arc<Node>>>,
    /// Set while the Node is deleted.
    pub is_deleted: watch::Sender<bool>,
    pub events: EventRecorder,
    pub record: Arc<ContactRecord>,
    /// Longest interval between two writes of the status, changed or not. By default it depends on the number of agents.
    pub status_refresh: Option<Duration>,
    pub neighbours: Arc<Neighbours>,
    /// Time without heartbeats after which the loss of all API servers has been logged.
    pub monitor_grace: Duration,
}

impl NodeReporter {
    /// Registers the node. Writes its status when it has changed, when another client has changed it, and at least
    /// every `status_refresh`. Like a kubelet, it does not register a deleted Node again. Never returns.
    pub async fn run(self) {
        let api: Api<Node> = Api::all(self.client.clone());
        let mut node = self.start(&api).await;
        let own = Cache::builder(api.clone()).named(&self.object.name).start();
        let mut changes = own.changes();
        let mut pressures = self.object.pressures.clone();
        let mut shutting_down = self.object.shutting_down.clone();
        let mut stall = self.object.stall.clone();
        let mut trials = self.object.trials.clone();
        let mut devices = self.object.devices.clone();
        let mut in_use = self.object.volumes_in_use.subscribe();
        // Last written status, its time and the resulting revision.
        let mut written = NodeStatus::default();
        let mut written_at: Option<(Instant, u64)> = None;
        let mut address_warning = None;
        let mut watched = 0;
        loop {
            if self.follow(&api, &own, &mut node, &mut watched).await {
                written_at = None;
            }
            self.node.send_replace(Some(node.clone()));
            let known = node.status.clone().unwrap_or_default();
            self.check_addresses(&known, &mut address_warning);
            let network = self.object.network.ready();
            let volumes_version = in_use.borrow_and_update().version;
            let status = self.object.status(&known, jiff::Timestamp::now());
            if self.needs_refresh(&node, &known, &status, written_at) || status::differs(&status, &written) {
                match self.write(&api, &status).await {
                    Ok(new) => {
                        self.record_events(&known, &written, &status);
                        written = status;
                        written_at = Some((Instant::now(), status::revision(&new)));
                        node = Arc::new(new);
                    }
                    Err(error) => {
                        self.log_failed_write(&error);
                        // The write may have succeeded all the same: the API's state is unknown.
                        written_at = None;
                        tokio::time::sleep(RETRY).await;
                        continue;
                    }
                }
            }
            self.node.send_replace(Some(node.clone()));
            self.object.volumes_in_use.set_reported(volumes_version);
            tokio::select! {
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
                _ = changes.next() => {}
                () = own.reached(watched + RESTORE_GAP) => {}
                Ok(()) = devices.changed() => {}
                Ok(()) = in_use.changed() => {}
                Ok(()) = pressures.changed() => {}
                Ok(()) = stall.changed() => {}
                Ok(()) = trials.changed() => {}
                Ok(()) = shutting_down.changed() => {}
                () = self.object.network.ready_changed(&network) => {}
            }
            tokio::time::sleep(SETTLE).await;
        }
    }

    /// Returns the registered Node when its first status can be written.
    async fn start(&self, api: &Api<Node>) -> Arc<Node> {
        self.events.node(false, "Starting", "Starting kubelet.".to_owned());
        let node = Arc::new(self.register(api).await);
        self.node.send_replace(Some(node.clone()));
        self.wait_for_network(&node).await;
        node
    }

    /// Returns whether even an unchanged status must be written. `written_at`: time and revision of the last write.
    fn needs_refresh(
        &self,
        node: &Node,
        known: &NodeStatus,
        status: &NodeStatus,
        written_at: Option<(Instant, u64)>,
    ) -> bool {
        // The cluster marked the node as unreachable in the meantime, or another client added a resource.
        let contradicted = written_at.is_some_and(|(_, revision)| status::revision(node) > revision)
            && status::contradicts(known, status);
        let interval = self.status_refresh.unwrap_or_else(|| status_interval(self.neighbours.agent_count()));
        let old = written_at.is_none_or(|(at, _)| at.elapsed() >= interval);
        self.record.take_status_request() || old || contradicted
    }

    /// Records the events for changed conditions, and for a reboot since the status `stored` in the API.
    fn record_events(&self, stored: &NodeStatus, before: &NodeStatus, now: &NodeStatus) {
        if let Some(message) = status::reboot_message(&self.object.name, stored, now) {
            self.events.node(true, "Rebooted", message);
        }
        for (is_warning, reason, message) in crate::node::trial::problem_events(stored, now) {
            self.events.node(is_warning, &reason, message);
        }
        for (reason, message) in status::condition_events(&self.object.name, before, now) {
            self.events.node(false, reason, message);
        }
    }

    /// Gives the network of a Ready node time to start, so that a restart of its agent does not make it unready.
    async fn wait_for_network(&self, node: &Node) {
        let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let network = &self.object.network;
        let started = async {
            while let problem @ Err(_) = network.ready() {
                network.ready_changed(&problem).await;
            }
        };
        if conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True") {
            // After the timeout, the status reports the problem.
            let _ = tokio::time::timeout(NETWORK_START_TIMEOUT, started).await;
        }
    }

    /// Updates `node` from the cache, which was last complete up to the revision `watched`. Waits while the Node is
    /// deleted. Returns whether it has registered again, because its latest writes may be lost.
    async fn follow(
        &self,
        api: &Api<Node>,
        own: &Cache<Node>,
        node: &mut Arc<Node>,
        watched: &mut u64,
    ) -> bool {
        let before = std::mem::replace(watched, own.revision());
        let known = status::revision(node);
        if before > 0 && !(before..before + RESTORE_GAP).contains(watched) {
            tracing::warn!("the cluster was restored: registering the node again");
        } else if let Some(cached) = own.get("", &self.object.name) {
            if status::revision(&cached) > known {
                *node = cached;
            }
            return false;
        } else if *watched < known {
            // The cache does not have the registration yet.
            return false;
        } else {
            self.wait_for_node(own).await;
        }
        *node = Arc::new(self.register(api).await);
        *watched = own.revision();
        true
    }

    /// Returns when the deleted Node exists again.
    async fn wait_for_node(&self, own: &Cache<Node>) {
        tracing::error!(node = %self.object.name, "the Node was deleted: restart the agent to register it again");
        self.is_deleted.send_replace(true);
        let mut changes = own.changes();
        while changes.next().await.is_some_and(|change| change.new.is_none()) {}
        self.is_deleted.send_replace(false);
    }

    /// Reports addresses from a cloud controller that make this node unreachable, unless `last` is the same warning.
    fn check_addresses(&self, known: &NodeStatus, last: &mut Option<String>) {
        let warning = self.object.cloud.address_warning(self.object.ips[0], known);
        if let Some(message) = warning.as_ref().filter(|_| warning != *last) {
            tracing::warn!("{message}");
            self.events.node(true, "InvalidNodeAddress", message.clone());
        }
        *last = warning;
    }

    fn log_failed_write(&self, error: &kube::Error) {
        // The heartbeats log the loss of all API servers once.
        if self.record.silence() < self.monitor_grace {
            tracing::warn!(%error, "node status not written");
        }
    }

    /// Creates the Node, or updates the labels of an existing one.
    async fn register(&self, api: &Api<Node>) -> Node {
        loop {
            match self.try_register(api).await {
                Ok(node) => {
                    tracing::info!(node = %self.object.name, "node registered");
                    return node;
                }
                Err(error) => tracing::warn!(%error, "node not registered yet"),
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn try_register(&self, api: &Api<Node>) -> kube::Result<Node> {
        let mut new = self.object.registration();
        // Until a server has checked it, so that no traffic of pods leaves unencrypted meanwhile.
        if let Some(tunnels) = &self.tunnels
            && tunnels.arrive_at(self.object.ips[0]).await
        {
            let labels = [TUNNELED_LABEL, BEHIND_NAT_LABEL].map(|key| (key.to_owned(), "true".to_owned()));
            new.metadata.labels.get_or_insert_default().extend(labels);
        }
        match api.create(&PostParams::default(), &new).await {
            Ok(node) => return Ok(node),
            Err(kube::Error::Api(e)) if e.code == 409 => {}
            Err(error) => return Err(error),
        }
        let mut annotations = json!(new.metadata.annotations);
        if !self.object.cloud.is_external {
            annotations[cloud::PROVIDED_NODE_IP] = json!(null);
        }
        let mut labels = json!(new.metadata.labels);
        // A null removes the label.
        labels[DNS_POD_LABEL] = json!(self.object.labels.get(DNS_POD_LABEL));
        let patch = json!({"metadata": {"labels": labels, "annotations": annotations}});
        let node = api.patch(&self.object.name, &PatchParams::default(), &Patch::Merge(patch)).await?;
        self.set_provider_id(api, node).await
    }

    /// Gives an existing Node the configured provider ID, unless it has one: the field is immutable.
    async fn set_provider_id(&self, api: &Api<Node>, node: Node) -> kube::Result<Node> {
        let Some(configured) = &self.object.cloud.provider_id else { return Ok(node) };
        let current = node.spec.as_ref().and_then(|spec| spec.provider_id.as_deref()).unwrap_or_default();
        if current.is_empty() {
            let patch = Patch::Merge(json!({"spec": {"providerID": configured}}));
            return api.patch(&self.object.name, &PatchParams::default(), &patch).await;
        }
        if current != configured {
            tracing::warn!(
                current,
                configured,
                "--provider-id ignored: the Node has another one. Delete the Node to change it"
            );
        }
        Ok(node)
    }

    async fn write(&self, api: &Api<Node>, status: &NodeStatus) -> kube::Result<Node> {
        let mut status = json!(status);
        // Otherwise addresses are merged by their type: both families would collide, and a removed one would stay.
        if let Some(list) = status.get_mut("addresses").and_then(|list| list.as_array_mut()) {
            list.push(json!({"$patch": "replace"}));
        }
        let patch = Patch::Strategic(json!({"status": status}));
        api.patch_status(&self.object.name, &PatchParams::default(), &patch).await
    }
}
