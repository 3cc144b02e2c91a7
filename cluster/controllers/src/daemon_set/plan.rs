//! Nodes where pods are missing or superfluous, and the next pods to replace in a rolling update.

use crate::{
    history::HASH_LABEL,
    objects::{
        ClaimedObjects, claim_objects, creation_time, labels, name, namespace, owner_reference, scaled_value,
        selector,
    },
    pods::{
        self, is_active, is_available, is_deleting, is_ready, is_terminal, next_available, node_name,
        replacement_backoff,
    },
};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        apps::v1::{DaemonSet, DaemonSetStatus},
        core::v1::{
            Node, NodeAffinity, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec,
            Toleration,
        },
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use rules::placement::{selects_node, taints, untolerated};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// Tolerations that all daemon pods have, in addition to their template: key, effect, and whether only for pods in
/// the host network.
const DAEMON_TOLERATIONS: [(&str, &str, bool); 7] = [
    ("node.kubernetes.io/not-ready", "NoExecute", false),
    ("node.kubernetes.io/unreachable", "NoExecute", false),
    ("node.kubernetes.io/disk-pressure", "NoSchedule", false),
    ("node.kubernetes.io/memory-pressure", "NoSchedule", false),
    ("node.kubernetes.io/pid-pressure", "NoSchedule", false),
    ("node.kubernetes.io/unschedulable", "NoSchedule", false),
    ("node.kubernetes.io/network-unavailable", "NoSchedule", true),
];

pub(crate) struct Snapshot<'a> {
    pub set: &'a DaemonSet,
    pub nodes: &'a [Arc<Node>],
    /// Pods that the set controls or may adopt.
    pub pods: &'a [Arc<Pod>],
    /// Hash of the current revision.
    pub hash: &'a str,
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub claimed: ClaimedObjects<Pod>,
    pub create: Vec<Pod>,
    pub delete: Vec<Arc<Pod>>,
    pub status: Option<DaemonSetStatus>,
    pub hashes_in_use: BTreeSet<String>,
    pub again_after: Option<Duration>,
}

/// Plans the next step; `None` for a DaemonSet with an empty selector.
pub(crate) fn plan(snapshot: &Snapshot, now: Timestamp) -> Option<Plan> {
    let set = snapshot.set;
    let spec = set.spec.as_ref()?;
    let selector = selector(&spec.selector).filter(|s| !s.is_empty())?;
    let claimed = claim_objects(&set.metadata, &selector, snapshot.pods);
    let rollout = Rollout::new(set, snapshot.hash, now);
    let pod_spec = daemon_pod_spec(set);
    let mut by_node = pods_by_node(&claimed.owned);
    let mut node_plans: Vec<NodePlan> = Vec::with_capacity(snapshot.nodes.len());
    for node in snapshot.nodes {
        let pods = by_node.remove(name(&node.metadata)).unwrap_or_default();
        node_plans.push(rollout.plan_node(node, pods, &pod_spec));
    }
    let status = rollout.status(&node_plans);
    rollout.replace_old_pods(&mut node_plans);
    let unused = node_plans.iter_mut().flat_map(|node_plan| std::mem::take(&mut node_plan.delete));
    // Pods that are pending for a node that no longer exists.
    let lost = by_node.into_values().flatten().filter(|pod| node_name(pod).is_none() && !is_deleting(pod));
    let mut delete: Vec<Arc<Pod>> = unused.chain(lost).collect();
    let missing = node_plans.iter().filter(|node_plan| node_plan.create);
    // Creating these triggers the next reconciliation.
    let burst = if missing.clone().nth(1).is_some() { pods::burst_size(&spec.template) } else { 1 };
    let missing = missing.take(burst);
    let mut create: Vec<Pod> =
        missing.map(|node_plan| new_pod(set, &node_plan.node, snapshot.hash)).collect();
    if set.metadata.deletion_timestamp.is_some() {
        create.clear();
        delete.clear();
    }
    let waiting =
        node_plans.iter().flat_map(NodePlan::kept).map(|pod| &**pod).filter(|pod| !rollout.is_available(pod));
    let retry_after = node_plans.iter().filter_map(|node_plan| node_plan.retry_after);
    let again_after = next_available(waiting, rollout.min_ready, now).into_iter().chain(retry_after).min();
    let hashes_in_use =
        claimed.owned.iter().filter_map(|pod| labels(&pod.metadata).get(HASH_LABEL).cloned()).collect();
    let status = (set.status.as_ref() != Some(&status)).then_some(status);
    Some(Plan { claimed, create, delete, status, hashes_in_use, again_after })
}

/// Groups the pods by the nodes that they are for.
fn pods_by_node(pods: &[Arc<Pod>]) -> BTreeMap<&str, Vec<Arc<Pod>>> {
    let mut by_node: BTreeMap<&str, Vec<Arc<Pod>>> = BTreeMap::new();
    for pod in pods {
        if let Some(node) = target_node(pod) {
            by_node.entry(node).or_default().push(pod.clone());
        }
    }
    by_node
}

/// A node, with the planned changes of its pods.
struct NodePlan {
    node: String,
    /// Desired state: the node should have a pod.
    should_run: bool,
    /// Its Ready condition is False or Unknown: its pods cannot become available.
    node_failed: bool,
    has_pods: bool,
    /// Pod of the current revision that stays, and pod of an earlier one. Both exist only during a surge.
    new: Option<Arc<Pod>>,
    old: Option<Arc<Pod>>,
    create: bool,
    delete: Vec<Arc<Pod>>,
    /// Time until a replacement may be created, because the node rejected the last pod.
    retry_after: Option<Duration>,
}

impl NodePlan {
    fn kept(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.old.iter().chain(&self.new)
    }
}

/// State of a rollout, and its limits.
struct Rollout<'a> {
    set: &'a DaemonSet,
    hash: &'a str,
    now: Timestamp,
    min_ready: i32,
    /// Strategy `OnDelete`: pods of earlier revisions are replaced only after a user deleted them.
    is_on_delete: bool,
    max_unavailable: IntOrString,
    /// Maximum number of nodes with a new pod besides an available old one; 0 deletes the old pod first.
    max_surge: IntOrString,
}

impl<'a> Rollout<'a> {
    fn new(set: &'a DaemonSet, hash: &'a str, now: Timestamp) -> Self {
        let spec = set.spec.clone().unwrap_or_default();
        let strategy = spec.update_strategy.unwrap_or_default();
        let rolling = strategy.rolling_update.unwrap_or_default();
        Self {
            set,
            hash,
            now,
            min_ready: spec.min_ready_seconds.unwrap_or(0),
            is_on_delete: strategy.type_.as_deref() == Some("OnDelete"),
            max_unavailable: rolling.max_unavailable.unwrap_or(IntOrString::Int(1)),
            max_surge: rolling.max_surge.unwrap_or(IntOrString::Int(0)),
        }
    }

    fn is_new(&self, pod: &Pod) -> bool {
        labels(&pod.metadata).get(HASH_LABEL).is_some_and(|hash| hash == self.hash)
    }

    fn is_available(&self, pod: &Pod) -> bool {
        is_available(pod, self.min_ready, self.now)
    }

    fn allows_surge(&self) -> bool {
        !self.is_on_delete && scaled_value(&self.max_surge, 100, true) > 0
    }

    /// Decides which pods of one node stay.
    fn plan_node(&self, node: &Node, pods: Vec<Arc<Pod>>, pod_spec: &PodSpec) -> NodePlan {
        let fits = selects_node(pod_spec, node);
        let tolerates = |effects: &[&str]| untolerated(pod_spec, taints(node), effects).is_none();
        let should_run = fits && tolerates(&["NoSchedule", "NoExecute"]);
        let should_continue_running = fits && tolerates(&["NoExecute"]);
        let mut node_plan = NodePlan {
            node: name(&node.metadata).to_owned(),
            should_run,
            node_failed: crate::node::has_failed(node),
            has_pods: !pods.is_empty(),
            new: None,
            old: None,
            create: false,
            delete: Vec::new(),
            retry_after: pods
                .iter()
                .filter_map(|pod| replacement_backoff(pod, self.now))
                .min()
                .filter(|_| should_run),
        };
        let mut active: Vec<&Arc<Pod>> = pods.iter().filter(|pod| is_active(pod)).collect();
        // Prefers assigned pods, then ready ones, then the oldest.
        active.sort_by_key(|pod| (node_name(pod).is_none(), !is_ready(pod), creation_time(&pod.metadata)));
        if should_continue_running {
            node_plan.new = active.iter().find(|pod| self.is_new(pod)).map(|pod| (*pod).clone());
            node_plan.old = active.iter().find(|pod| !self.is_new(pod)).map(|pod| (*pod).clone());
        }
        if let (Some(new), Some(old)) = (&node_plan.new, &node_plan.old) {
            if !self.allows_surge() {
                let first_is_new = active.first().is_some_and(|first| self.is_new(first));
                if first_is_new { node_plan.old = None } else { node_plan.new = None }
            } else if !is_ready(old) || self.is_available(new) {
                node_plan.old = None;
            }
        }
        let is_empty = node_plan.new.is_none() && node_plan.old.is_none();
        if node_plan.retry_after.is_some() && is_empty {
            return node_plan;
        }
        let ended = || pods.iter().all(|pod| is_terminal(pod) && !is_deleting(pod));
        node_plan.create = is_empty && should_run && (self.allows_surge() || ended());
        let stays = |pod: &Arc<Pod>| node_plan.kept().any(|kept| kept.metadata.uid == pod.metadata.uid);
        node_plan.delete = pods.iter().filter(|pod| !is_deleting(pod) && !stays(pod)).cloned().collect();
        node_plan
    }

    fn status(&self, node_plans: &[NodePlan]) -> DaemonSetStatus {
        let number = |keep: &dyn Fn(&NodePlan) -> bool| {
            node_plans.iter().filter(|node_plan| keep(node_plan)).count() as i32
        };
        // During a surge the old pod counts.
        let pod = |node_plan: &NodePlan, is: &dyn Fn(&Pod) -> bool| {
            node_plan.should_run && node_plan.kept().next().is_some_and(|pod| is(pod))
        };
        let desired = number(&|node_plan| node_plan.should_run);
        let available = number(&|node_plan| pod(node_plan, &|pod| self.is_available(pod)));
        let positive = |n: i32| Some(n).filter(|n| *n > 0);
        let old = self.set.status.as_ref();
        DaemonSetStatus {
            observed_generation: self.set.metadata.generation,
            collision_count: old.and_then(|status| status.collision_count),
            conditions: old.and_then(|status| status.conditions.clone()),
            desired_number_scheduled: desired,
            current_number_scheduled: number(&|node_plan| node_plan.should_run && node_plan.has_pods),
            number_misscheduled: number(&|node_plan| !node_plan.should_run && node_plan.has_pods),
            number_ready: number(&|node_plan| pod(node_plan, &is_ready)),
            number_available: positive(available),
            number_unavailable: positive(desired - available),
            updated_number_scheduled: positive(number(&|node_plan| pod(node_plan, &|pod| self.is_new(pod)))),
        }
    }

    /// Replaces pods of earlier revisions, within the limits.
    fn replace_old_pods(&self, node_plans: &mut [NodePlan]) {
        let desired = node_plans.iter().filter(|node_plan| node_plan.should_run).count() as i32;
        if self.allows_surge() {
            self.create_surge_pods(node_plans, scaled_value(&self.max_surge, desired, true));
        } else if !self.is_on_delete {
            self.delete_old_pods(node_plans, scaled_value(&self.max_unavailable, desired, true).max(1));
        }
    }

    /// Creates new pods besides old ones, up to `limit` nodes.
    fn create_surge_pods(&self, node_plans: &mut [NodePlan], limit: i32) {
        let mut surging =
            node_plans.iter().filter(|node_plan| node_plan.new.is_some() && node_plan.old.is_some()).count()
                as i32;
        for node_plan in
            node_plans.iter_mut().filter(|node_plan| node_plan.should_run && node_plan.retry_after.is_none())
        {
            let Some(old) = node_plan.old.as_ref().filter(|_| node_plan.new.is_none()) else { continue };
            let is_working = self.is_available(old);
            if !is_working || surging < limit {
                node_plan.create = true;
                surging += i32::from(is_working);
            }
        }
    }

    /// Deletes old pods: unavailable ones, and others as long as few enough are unavailable. Failed nodes do not
    /// count: otherwise each would block the rollout.
    fn delete_old_pods(&self, node_plans: &mut [NodePlan], limit: i32) {
        let is_working = |node_plan: &NodePlan| node_plan.kept().any(|pod| self.is_available(pod));
        let missing =
            |node_plan: &&NodePlan| node_plan.should_run && !node_plan.node_failed && !is_working(node_plan);
        let mut room = limit - node_plans.iter().filter(missing).count() as i32;
        for node_plan in node_plans.iter_mut().filter(|node_plan| node_plan.should_run) {
            let Some(old) = node_plan.old.take() else { continue };
            if self.is_available(&old) {
                if room <= 0 {
                    node_plan.old = Some(old);
                    continue;
                }
                room -= 1;
            }
            node_plan.delete.push(old);
        }
    }
}

/// Returns the node that a pod runs on, or is meant for.
fn target_node(pod: &Pod) -> Option<&str> {
    if let Some(node) = node_name(pod) {
        return Some(node);
    }
    let affinity = pod.spec.as_ref()?.affinity.as_ref()?.node_affinity.as_ref()?;
    let terms = &affinity.required_during_scheduling_ignored_during_execution.as_ref()?.node_selector_terms;
    let fields = terms.iter().flat_map(|term| term.match_fields.iter().flatten());
    fields
        .filter(|field| field.key == "metadata.name")
        .find_map(|field| field.values.as_ref()?.first())
        .map(String::as_str)
}

/// Returns the pod spec of the template with the tolerations of all daemon pods.
fn daemon_pod_spec(set: &DaemonSet) -> PodSpec {
    let mut spec = set.spec.as_ref().and_then(|spec| spec.template.spec.clone()).unwrap_or_default();
    let in_host_network = spec.host_network.unwrap_or(false);
    let tolerations = spec.tolerations.get_or_insert_default();
    for (key, effect, only_in_host_network) in DAEMON_TOLERATIONS {
        let has =
            tolerations.iter().any(|t| t.key.as_deref() == Some(key) && t.effect.as_deref() == Some(effect));
        if !has && (in_host_network || !only_in_host_network) {
            tolerations.push(Toleration {
                key: Some(key.into()),
                operator: Some("Exists".into()),
                effect: Some(effect.into()),
                ..Toleration::default()
            });
        }
    }
    spec
}

fn new_pod(set: &DaemonSet, node: &str, hash: &str) -> Pod {
    let template = set.spec.as_ref().map(|spec| spec.template.clone()).unwrap_or_default();
    let mut pod =
        pods::from_template(&template, name(&set.metadata), namespace(&set.metadata), owner_reference(set));
    let own = pod.metadata.labels.get_or_insert_default();
    own.insert(HASH_LABEL.into(), hash.into());
    let generation =
        set.metadata.annotations.as_ref().and_then(|a| a.get("deprecated.daemonset.template.generation"));
    if let Some(generation) = generation {
        own.insert("pod-template-generation".into(), generation.clone());
    }
    let mut spec = daemon_pod_spec(set);
    let field = NodeSelectorRequirement {
        key: "metadata.name".into(),
        operator: "In".into(),
        values: Some(vec![node.to_owned()]),
    };
    let affinity: &mut NodeAffinity =
        spec.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
    let required: &mut NodeSelector =
        affinity.required_during_scheduling_ignored_during_execution.get_or_insert_default();
    if required.node_selector_terms.is_empty() {
        required.node_selector_terms.push(NodeSelectorTerm::default());
    }
    for term in &mut required.node_selector_terms {
        term.match_fields = Some(vec![field.clone()]);
    }
    pod.spec = Some(spec);
    pod
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, object, pod};
    use serde_json::{Value, json};

    fn set(extra: Value) -> DaemonSet {
        let mut value = json!({
            "metadata": { "name": "web", "namespace": "ns", "uid": "ds-uid", "generation": 1 },
            "spec": { "selector": { "matchLabels": { "app": "web" } },
                "template": { "metadata": { "labels": { "app": "web" } }, "spec": { "containers": [] } } },
        });
        for (key, part) in extra.as_object().unwrap() {
            value["spec"][key] = part.clone();
        }
        object(value)
    }

    fn node(name: &str, taints: Value) -> Arc<Node> {
        Arc::new(object(json!({ "metadata": { "name": name }, "spec": { "taints": taints } })))
    }

    fn daemon(name: &str, node: &str, hash: &str, ready: bool) -> Arc<Pod> {
        let mut has = json!({ "owner": "ds-uid", "kind": "DaemonSet", "node": node,
            "labels": { "app": "web", "controller-revision-hash": hash } });
        if ready {
            has["ready"] = json!(true);
        }
        pod(name, has)
    }

    fn decide(set: &DaemonSet, nodes: &[Arc<Node>], pods: &[Arc<Pod>]) -> Plan {
        plan(&Snapshot { set, nodes, pods, hash: "new" }, at(100)).unwrap()
    }

    fn deleted(plan: &Plan) -> Vec<&str> {
        plan.delete.iter().map(|pod| name(&pod.metadata)).collect()
    }

    #[test]
    fn one_pod_on_every_matching_node() {
        let nodes = [
            node("n1", json!([])),
            node("n2", json!([{ "key": "k", "effect": "NoSchedule" }])),
            node("n3", json!([{ "key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule" }])),
            node("n4", json!([{ "key": "k", "effect": "NoExecute" }])),
        ];
        let pods = [
            daemon("a", "n1", "new", true),
            daemon("a2", "n1", "new", false),
            daemon("b", "n2", "new", true),
            daemon("d", "n4", "new", true),
        ];
        let plan = decide(&set(json!({})), &nodes, &pods);
        let targets: Vec<_> = plan.create.iter().filter_map(target_node).collect();
        assert_eq!(targets, ["n3"], "n2 keeps its pod, but gets no new one");
        assert_eq!(deleted(&plan), ["a2", "d"]);
        let status = plan.status.unwrap();
        assert_eq!(
            (status.desired_number_scheduled, status.current_number_scheduled, status.number_misscheduled),
            (2, 1, 2)
        );
        assert_eq!((status.number_ready, status.number_unavailable), (1, Some(1)));
    }

    #[test]
    fn old_pods_are_replaced_within_max_unavailable() {
        let nodes: Vec<_> = ["n1", "n2", "n3"].iter().map(|name| node(name, json!([]))).collect();
        let all = |ready: [bool; 3]| -> Vec<_> {
            ["n1", "n2", "n3"]
                .iter()
                .zip(ready)
                .map(|(n, ready)| daemon(&format!("p-{n}"), n, "old", ready))
                .collect()
        };
        assert_eq!(deleted(&decide(&set(json!({})), &nodes, &all([true; 3]))), ["p-n1"]);
        // Unavailable pods are deleted first, and count against maxUnavailable.
        assert_eq!(deleted(&decide(&set(json!({})), &nodes, &all([true, false, true]))), ["p-n2"]);
        let two = set(json!({ "updateStrategy": { "rollingUpdate": { "maxUnavailable": 2 } } }));
        assert_eq!(deleted(&decide(&two, &nodes, &all([true; 3]))), ["p-n1", "p-n2"]);
        let on_delete = set(json!({ "updateStrategy": { "type": "OnDelete" } }));
        assert_eq!(deleted(&decide(&on_delete, &nodes, &all([true; 3]))), [""; 0]);
    }

    #[test]
    fn a_failed_node_does_not_halt_a_rollout() {
        let failed = Arc::new(object(json!({ "metadata": { "name": "n1" },
            "status": { "conditions": [{ "type": "Ready", "status": "Unknown" }] } })));
        let nodes = [failed, node("n2", json!([])), node("n3", json!([]))];
        let pods =
            [daemon("a", "n1", "new", false), daemon("b", "n2", "old", true), daemon("c", "n3", "old", true)];
        assert_eq!(deleted(&decide(&set(json!({})), &nodes, &pods)), ["b"]);
    }

    #[test]
    fn with_a_surge_the_new_pod_is_created_first() {
        let nodes: Vec<_> = ["n1", "n2", "n3"].iter().map(|name| node(name, json!([]))).collect();
        let surge =
            set(json!({ "updateStrategy": { "rollingUpdate": { "maxSurge": 1, "maxUnavailable": 0 } } }));
        let pods = |text: &str| -> Vec<Arc<Pod>> {
            let pod = |part: &str| {
                let (node, state) = part.split_once(':').unwrap();
                daemon(&format!("{node}-{state}"), node, state.trim_end_matches('!'), !state.ends_with('!'))
            };
            text.split_whitespace().map(pod).collect()
        };
        // Nodes that get a pod, and deleted pods.
        for (members, created, removed) in [
            ("n1:old n2:old n3:old", "n1", ""),
            ("n1:old n1:new! n2:old n3:old", "", ""),
            ("n1:old n1:new n2:old n3:old", "n2", "n1-old"),
            // Old pods that are not available do not count against maxSurge.
            ("n1:old n2:old! n3:old!", "n1 n2 n3", ""),
            ("n1:old! n1:new! n2:new n3:new", "", "n1-old!"),
            ("n1:new n2:new", "n3", ""),
        ] {
            let plan = decide(&surge, &nodes, &pods(members));
            let targets: Vec<_> = plan.create.iter().filter_map(target_node).collect();
            assert_eq!(
                (targets.join(" "), deleted(&plan).join(" ")),
                (created.into(), removed.into()),
                "{members}"
            );
        }
        let status = decide(&surge, &nodes, &pods("n1:old n1:new! n2:new n3:old")).status.unwrap();
        assert_eq!((status.number_available, status.updated_number_scheduled), (Some(3), Some(1)));
    }

    #[test]
    fn ended_pods_are_replaced() {
        let nodes = [node("n1", json!([]))];
        let ended =
            pod("a", json!({ "owner": "ds-uid", "kind": "DaemonSet", "node": "n1", "phase": "Failed" }));
        let pods = [ended];
        let plan = decide(&set(json!({})), &nodes, &pods);
        assert_eq!((plan.create.len(), deleted(&plan)), (1, vec!["a"]));
        // Not at once: the node rejected it, and would probably reject the next one.
        let early = Snapshot { set: &set(json!({})), nodes: &nodes, pods: &pods, hash: "new" };
        let early = super::plan(&early, at(3)).unwrap();
        assert_eq!((early.create.len(), early.delete.len()), (0, 0));
        assert_eq!(early.again_after, Some(Duration::from_secs(7)));
    }
}
