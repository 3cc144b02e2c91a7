//! Node lifecycle controller: marks nodes without heartbeats as unreachable, takes their pods out of Services, and
//! taints them for eviction at a limited rate.

use super::{
    fencing::release::time_until_release,
    health::{Observed, Plan, plan},
    heartbeats::Heartbeats,
    is_ready as is_node_ready, is_unreachable,
    late_agents::{WriteLimit, may_postpone},
    machine::{MachineProbe, OVERDUE, Prober},
    options::NodeMonitoring,
    taints::has_eviction_taint,
    zones::{Member, Zones},
};
use crate::{
    caches::BY_NODE,
    common::{
        api_errors::ignore_not_found,
        objects::{api_in, labels, name, namespace, time},
        pods::is_ready,
    },
    context::ControllerContext,
    controller::{Controller, Keys, mapped_keys, run_controller},
    sabotage::{self, Sabotage},
};
use client::{Api, EventType, ObjectKey, Recorder};
use futures::{
    StreamExt, TryStreamExt,
    channel::mpsc::{UnboundedSender, unbounded},
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use rules::nodes::{can_be_probed, is_tunneled};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// Labels that make up the zone of a node, each with its predecessor.
const ZONE_LABELS: [[&str; 2]; 2] = [
    ["topology.kubernetes.io/region", "failure-domain.beta.kubernetes.io/region"],
    ["topology.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/zone"],
];
/// Label of nodes that are ignored when the state of their zone is determined.
const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-disruption";
/// Number of pods of one node that are marked as not ready at a time.
const PARALLEL_WRITES: usize = 16;
/// Interval of the search for late nodes. Healthy agents have no timers of their own.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Time without a heartbeat from which a node has its own timer. So the search finds it before its first probe is due.
const NEEDS_TIMER: Duration = OVERDUE.saturating_sub(SCAN_INTERVAL);
/// A review of the zones reads all nodes. Without a pause, reviews would take a whole core while many nodes join or fail.
const REVIEW_PAUSE_PER_NODE: Duration = Duration::from_micros(30);

/// Returns the controller, which runs until the context stops, and its probes of machines.
pub(crate) fn start(
    context: ControllerContext,
    heartbeats: Heartbeats,
    options: NodeMonitoring,
    probe: MachineProbe,
    zones: Arc<Mutex<Zones>>,
    write_limit: WriteLimit,
) -> (impl Future<Output = ()> + use<>, Prober) {
    let caches = &context.caches;
    let nodes = mapped_keys(&caches.nodes, |change| {
        // The state of the other nodes decides about evictions.
        let relevant = |node: &Option<Arc<Node>>| {
            node.as_deref().map(|node| (is_node_ready(node), is_unreachable(node), zone(node)))
        };
        let zones = (relevant(&change.old) != relevant(&change.new)).then(all_zones);
        zones.into_iter().chain([change.key.clone()])
    });
    let late = late_nodes(heartbeats.clone());
    let (reconcile, reviewed) = unbounded();
    let prober = Prober::new(context.clone(), heartbeats.clone(), probe, reconcile.clone());
    let controller = NodeLifecycleController {
        recorder: context.recorder("node-controller"),
        prober: prober.clone(),
        heartbeats,
        options,
        zones,
        write_limit,
        reconcile,
        context: context.clone(),
    };
    let reviewed: Keys = reviewed.boxed();
    (run_controller(context, controller, vec![nodes, reviewed, late]), prober)
}

fn late_nodes(heartbeats: Heartbeats) -> Keys {
    let scans = futures::stream::unfold(heartbeats, |heartbeats| async move {
        tokio::time::sleep(SCAN_INTERVAL).await;
        let late = heartbeats.take_late(NEEDS_TIMER, Instant::now());
        Some((futures::stream::iter(late), heartbeats))
    });
    scans.flatten().map(|node| ObjectKey::new("", node)).boxed()
}

/// Returns the key that represents the review of all zones.
fn all_zones() -> ObjectKey {
    ObjectKey::new("", "")
}

/// Returns region and zone of the node; both may be empty.
fn zone(node: &Node) -> String {
    let label = |keys: &[&str; 2]| {
        let found = keys.iter().find_map(|key| labels(&node.metadata).get(*key));
        found.cloned().unwrap_or_default()
    };
    ZONE_LABELS.iter().map(label).collect::<Vec<_>>().join("/")
}

struct NodeLifecycleController {
    context: ControllerContext,
    recorder: Recorder,
    heartbeats: Heartbeats,
    prober: Prober,
    options: NodeMonitoring,
    zones: Arc<Mutex<Zones>>,
    write_limit: WriteLimit,
    /// Sends the nodes that are affected by a review of the zones.
    reconcile: UnboundedSender<ObjectKey>,
}

impl Controller for NodeLifecycleController {
    fn name(&self) -> &'static str {
        "node_lifecycle"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        if *key == all_zones() {
            let nodes = self.context.caches.nodes.len();
            if nodes >= rules::nodes::LARGE_CLUSTER_NODES {
                tokio::time::sleep(REVIEW_PAUSE_PER_NODE * nodes as u32).await;
            }
            return Ok(self.review_zones());
        }
        let Some(node) = self.context.caches.nodes.get("", &key.name) else {
            self.prober.forget(&key.name);
            return Ok(None);
        };
        let now = Instant::now();
        let since_heartbeat = self.heartbeats.time_since_heartbeat(&key.name, now);
        let next_probe = self.prober.probe_if_due(&node, since_heartbeat, now);
        // No probe wakes the controller for a tunneled node, whose fenced pods need a taint in time.
        let next_probe = next_probe.or((is_tunneled(&node) && is_node_ready(&node)).then_some(SCAN_INTERVAL));
        let machine = self.prober.machine(&key.name, since_heartbeat, now);
        let observed = Observed {
            since_heartbeat,
            since_any_heartbeat: self.heartbeats.time_since_any_heartbeat(now),
            silent_for: machine.silent_for,
            eviction: self.zones.lock().eviction(&key.name),
            has_fenced_pods: is_tunneled(&node)
                && time_until_release(&self.context, &self.heartbeats, &key.name).is_some(),
        };
        let plan = plan(&node, observed, &self.options, Timestamp::now());
        if may_postpone(&node, &plan, since_heartbeat, machine)
            && let Err(delay) = self.write_limit.take(self.context.caches.nodes.len(), now)
        {
            // The release of a fenced pod waits for the taint.
            let release = time_until_release(&self.context, &self.heartbeats, &key.name);
            if release != Some(Duration::ZERO) {
                return Ok([plan.again_after, next_probe, release, Some(delay)].into_iter().flatten().min());
            }
        }
        self.update_node(&node, &plan).await?;
        let pods = if plan.unready_pods {
            self.context.caches.pods.by_index(BY_NODE, &key.name)
        } else {
            Vec::new()
        };
        // In parallel, because each of these pods gets traffic until its write is done.
        let writes: Vec<_> =
            pods.iter().filter(|pod| is_ready(pod)).map(|pod| self.mark_not_ready(pod)).collect();
        futures::stream::iter(writes).buffer_unordered(PARALLEL_WRITES).try_collect::<()>().await?;
        let next = plan.again_after.into_iter().chain(next_probe).min();
        let is_settled = is_node_ready(&node) && plan.taints.is_none();
        if is_settled && since_heartbeat < NEEDS_TIMER && next == next_probe {
            self.heartbeats.report_when_late(&key.name, now);
            return Ok(None);
        }
        Ok(next)
    }
}

impl NodeLifecycleController {
    /// Determines the nodes whose pods may be evicted now.
    fn review_zones(&self) -> Option<Duration> {
        let options = &self.options;
        let now = Instant::now();
        let member = |node: &Arc<Node>| {
            let since_heartbeat = self.heartbeats.time_since_heartbeat(name(&node.metadata), now);
            let grace = if can_be_probed(node) { options.silent_grace() } else { options.longest_grace() };
            let machine = self.prober.machine(name(&node.metadata), since_heartbeat, now);
            Member {
                name: name(&node.metadata).to_owned(),
                zone: zone(node),
                ready: is_node_ready(node),
                since_heartbeat,
                late: since_heartbeat > grace / 2 && !machine.answers,
                is_unreachable: is_unreachable(node),
                tainted: has_eviction_taint(node),
                counted: !labels(&node.metadata).contains_key(EXCLUDE_LABEL),
            }
        };
        let members: Vec<Member> = self.context.caches.nodes.list().iter().map(member).collect();
        let review = self.zones.lock().review(&members, options, now);
        for node in review.reconcile {
            // The receiver lives as long as this controller.
            let _ = self.reconcile.unbounded_send(ObjectKey::new("", node));
        }
        review.again_after
    }

    /// Writes the planned conditions and taints.
    async fn update_node(&self, node: &Node, plan: &Plan) -> Result<(), kube::Error> {
        let nodes = &self.context.caches.nodes;
        let api: Api<Node> = Api::all(self.context.client.clone());
        let node_name = name(&node.metadata);
        let params = PatchParams::default();
        let mut version = node.metadata.resource_version.clone();
        if !plan.conditions.is_empty() {
            let patch = serde_json::json!({ "metadata": { "resourceVersion": version },
                "status": { "conditions": plan.conditions } });
            let patched = api.patch_status(node_name, &params, &Patch::Strategic(patch)).await?;
            version.clone_from(&patched.metadata.resource_version);
            nodes.record_write(patched);
            if plan.conditions.iter().any(|c| c.type_ == "Ready") {
                tracing::warn!(node = node_name, "node is unreachable");
                let message = format!("Node {node_name} status is now: NodeNotReady");
                self.recorder.event_for(node, EventType::Normal, "NodeNotReady", message);
            }
        }
        let keeps_taints = is_node_ready(node) && sabotage::is(Sabotage::TaintsKept);
        if let Some(taints) = plan.taints.as_ref().filter(|_| !keeps_taints) {
            let patch = serde_json::json!({ "metadata": { "resourceVersion": version }, "spec": { "taints": taints } });
            nodes.record_write(api.patch(node_name, &params, &Patch::Merge(patch)).await?);
        }
        Ok(())
    }

    async fn mark_not_ready(&self, pod: &Pod) -> Result<(), kube::Error> {
        let api: Api<Pod> = api_in(&self.context.client, namespace(&pod.metadata));
        let condition = serde_json::json!({ "type": "Ready", "status": "False",
            "lastTransitionTime": time(Timestamp::now()) });
        let patch = serde_json::json!({ "metadata": { "uid": pod.metadata.uid }, "status": { "conditions": [condition] } });
        let patched =
            api.patch_status(name(&pod.metadata), &PatchParams::default(), &Patch::Strategic(patch)).await;
        if let Some(patched) = ignore_not_found(patched)? {
            self.context.caches.pods.record_write(patched);
            self.recorder.event_for(pod, EventType::Warning, "NodeNotReady", "Node is not ready");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::caches::{Caches, SharedCaches};
    use api::well_known::FENCED_CONDITION;
    use fake_api::FakeApi;
    use rules::nodes::LARGE_CLUSTER_NODES;
    use serde_json::{Value, json};

    /// Returns a large cluster of agents. The node `n0` has a fenced pod, whose release is due after 12.1 s.
    fn large_cluster() -> FakeApi {
        let api = FakeApi::default();
        let node = json!({ "metadata": { "uid": "u" }, "spec": {}, "status": {
            "conditions": [{ "type": "Ready", "status": "True" }],
            "addresses": [{ "type": "InternalIP", "address": "192.0.2.1" }],
            "nodeInfo": { "containerRuntimeVersion": "trireme://0" } } });
        for number in 0..LARGE_CLUSTER_NODES {
            api.put(&format!("/api/v1/nodes/n{number}"), node.clone());
        }
        let terms = json!({ "stopAfterSeconds": 5, "killAfterSeconds": 10, "witnesses": [] });
        let pod = json!({ "spec": { "nodeName": "n0", "containers": [] }, "status": { "phase": "Running",
            "conditions": [{ "type": FENCED_CONDITION, "status": "True", "message": terms.to_string() }] } });
        api.put("/api/v1/namespaces/default/pods/fenced", pod);
        api.put("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/n0", json!({ "spec": {} }));
        api
    }

    #[tokio::test(start_paused = true)]
    async fn the_write_limit_postpones_a_taint_until_a_release_or_the_end_of_the_grace_period() {
        let api = large_cluster();
        let client = api.client();
        let caches = Arc::new(Caches::start(&client, SharedCaches::start(&client)));
        caches.caught_up(api.store().revision()).await;
        let metrics = client::QueueMetrics::new(&prometheus::Registry::new());
        let context = ControllerContext { client, caches, metrics, stop: Default::default() };
        let options = NodeMonitoring::default();
        let start = Instant::now();
        let heartbeats = Heartbeats::start(
            &context.caches,
            None,
            options.silent_grace(),
            crate::testing::paused_clock(),
            context.stop.clone(),
        );
        // A token from the future leaves none for this test.
        let limit = WriteLimit::default();
        limit.take(LARGE_CLUSTER_NODES, start + Duration::from_secs(1000)).unwrap();
        let answers: MachineProbe = Arc::new(|_| Box::pin(std::future::ready(true)));
        tokio::spawn(super::start(context, heartbeats, options, answers, Arc::default(), limit).0);

        let is_tainted = |node: &Value| node["spec"]["taints"][0].is_object();
        for (path, second) in [("/api/v1/nodes/n0", 12), ("/api/v1/nodes/n1", 50)] {
            api.wait(path, |node| node.is_some_and(is_tainted)).await;
            assert_eq!(start.elapsed().as_secs(), second, "{path}");
        }
    }
}
