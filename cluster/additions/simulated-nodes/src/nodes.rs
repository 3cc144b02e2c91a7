//! Follows the simulated nodes and their pods, and writes their status.

use std::time::Duration;

use api::annotations::SIMULATED;
use api::meta::RENEWED_BY_HEARTBEATS;
use client::{Api, Cache, ObjectKey, Queue};
use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use serde_json::json;
use store::Broadcasts;
use tokio_util::sync::CancellationToken;

/// Interval of heartbeats: several for each renewal that clients see.
const HEARTBEAT: Duration = Duration::from_secs(4);
const BY_NODE: &str = "node";

/// Creates the nodes `node-1` to `node-COUNT`, and simulates all nodes with the annotation until `stop`.
pub async fn run(
    client: kube::Client,
    broadcasts: Broadcasts,
    count: u8,
    release: &'static str,
    stop: CancellationToken,
) {
    let on_node = |pod: &Pod| Vec::from_iter(node_name(pod).map(str::to_owned));
    let simulation = Simulation {
        nodes: Cache::start(Api::all(client.clone())),
        pods: Cache::builder(Api::all(client.clone())).index(BY_NODE, on_node).start(),
        queue: Queue::new(),
        client,
        broadcasts,
        release,
    };
    stop.run_until_cancelled(async {
        for number in 1..=count {
            let nodes = Api::<Node>::all(simulation.client.clone());
            let node = crate::status::new_node(number, SIMULATED);
            let name = node["metadata"]["name"].as_str().unwrap_or_default();
            if let Err(error) = nodes.patch(name, &PatchParams::apply(SIMULATED), &Patch::Apply(&node)).await
            {
                tracing::error!(name, %error, "cannot create a simulated node");
            }
        }
        tokio::join!(simulation.nodes.synced(), simulation.pods.synced());
        tokio::join!(simulation.queue_changes(), simulation.work());
    })
    .await;
}

fn node_name(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

struct Simulation {
    /// Release of this program, which the nodes report.
    release: &'static str,
    client: kube::Client,
    broadcasts: Broadcasts,
    nodes: Cache<Node>,
    pods: Cache<Pod>,
    /// Keys with a namespace are pods, those without are nodes.
    queue: Queue<ObjectKey>,
}

impl Simulation {
    async fn queue_changes(&self) {
        let mut nodes = self.nodes.changes();
        let mut pods = self.pods.changes();
        loop {
            tokio::select! {
                Some(change) = nodes.next() => {
                    let waiting = self.pods.by_index(BY_NODE, &change.key.name);
                    waiting.iter().for_each(|pod| self.queue.add(ObjectKey::from_object(&**pod)));
                    self.queue.add(change.key);
                }
                Some(change) = pods.next() => self.queue.add(change.key),
                else => return,
            }
        }
    }

    /// Reconciles one key at a time, so that no two pods get the same address.
    async fn work(&self) {
        while let Some(key) = self.queue.next().await {
            let result = if key.namespace.is_empty() {
                self.reconcile_node(&key).await
            } else {
                self.reconcile_pod(&key).await
            };
            match result {
                Ok(()) => self.queue.forget(&key),
                Err(error) => {
                    if !matches!(&error, kube::Error::Api(status) if [404, 409].contains(&status.code)) {
                        tracing::warn!(%key, %error, "simulation failed, retrying");
                    }
                    self.queue.retry(key.clone());
                }
            }
            self.queue.done(&key);
        }
    }

    fn simulated_node(&self, name: &str) -> Option<std::sync::Arc<Node>> {
        self.nodes.get("", name).filter(|node| {
            node.annotations().get(SIMULATED).is_some_and(|value| api::annotations::is_on(value))
        })
    }

    async fn reconcile_node(&self, key: &ObjectKey) -> kube::Result<()> {
        let Some(node) = self.simulated_node(&key.name) else { return Ok(()) };
        let now = Timestamp::now();
        self.send_heartbeat(&node, now).await?;
        if let Some(status) = crate::status::of_node(&node, self.release, now) {
            let patch = Patch::Strategic(
                json!({"metadata": {"resourceVersion": node.resource_version()}, "status": status}),
            );
            self.nodes.record_write(
                Api::all(self.client.clone())
                    .patch_status(&key.name, &PatchParams::default(), &patch)
                    .await?,
            );
        }
        self.queue.add_after(key.clone(), HEARTBEAT);
        Ok(())
    }

    /// Writes the Lease only if the servers cannot renew it by a heartbeat.
    async fn send_heartbeat(&self, node: &Node, now: Timestamp) -> kube::Result<()> {
        let name = node.name_any();
        let leases = Api::<Lease>::namespaced(self.client.clone(), "kube-node-lease");
        let is_stored = leases.get_opt(&name).await?.is_some_and(|lease| {
            lease.annotations().get(RENEWED_BY_HEARTBEATS) == Some(&name)
                && lease.owner_references().iter().any(|owner| Some(&owner.uid) == node.metadata.uid.as_ref())
                && lease.spec.as_ref().and_then(|spec| spec.holder_identity.as_ref()) == Some(&name)
        });
        if is_stored && self.broadcasts.send(name.clone().into()).await {
            return Ok(());
        }
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": node.uid()});
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"ownerReferences": [owner], "annotations": {RENEWED_BY_HEARTBEATS: name}},
            "spec": {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": format!("{now:.6}")},
        });
        leases.patch(&name, &PatchParams::apply(SIMULATED).force(), &Patch::Apply(lease)).await.map(drop)
    }

    async fn reconcile_pod(&self, key: &ObjectKey) -> kube::Result<()> {
        let Some(pod) = self.pods.get(&key.namespace, &key.name) else { return Ok(()) };
        let Some(node) = node_name(&pod).and_then(|name| self.simulated_node(name)) else { return Ok(()) };
        let api = Api::<Pod>::namespaced(self.client.clone(), &key.namespace);
        let neighbours = self.pods.by_index(BY_NODE, &node.name_any());
        let allocate = || Some(vec![crate::status::free_address(&node, &neighbours)?]);
        if let Some(status) = crate::status::of_pod(&pod, &node, allocate, Timestamp::now()) {
            let patch = Patch::Strategic(
                json!({"metadata": {"resourceVersion": pod.resource_version()}, "status": status}),
            );
            self.pods.record_write(api.patch_status(&key.name, &PatchParams::default(), &patch).await?);
        }
        if pod.metadata.deletion_grace_period_seconds.is_some_and(|seconds| seconds > 0) {
            let preconditions = Preconditions { uid: pod.uid(), resource_version: None };
            api.delete(&key.name, &DeleteParams::default().grace_period(0).preconditions(preconditions))
                .await?;
        }
        Ok(())
    }
}
