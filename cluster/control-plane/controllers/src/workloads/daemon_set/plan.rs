//! Nodes where pods are missing or superfluous, and the next pods to replace in a rolling update.

use super::memory::Memory;
use crate::{
    common::{
        objects::{
            ClaimedObjects, claim_objects, creation_time, labels, name, namespace, owner_reference,
            scaled_value, selector,
        },
        pods::{
            self, is_active, is_available, is_deleting, is_ready, is_terminal, next_available, node_name,
            phase,
        },
    },
    workloads::revisions::HASH_LABEL,
};
use api::accessors::Annotated;
use api::well_known::TEMPLATE_GENERATION_ANNOTATION;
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

const GENERATION_LABEL: &str = "pod-template-generation";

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
    pub memory: &'a Memory,
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub claimed: ClaimedObjects<Pod>,
    pub create: Vec<Pod>,
    pub delete: Vec<Arc<Pod>>,
    /// Pods of `delete` that have ended on a node where they may run, with that node.
    pub ended: Vec<(Arc<Pod>, String)>,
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
    let rollout = Rollout::new(snapshot, now);
    let pod_spec = daemon_pod_spec(set);
    let mut by_node = pods_by_node(&claimed.owned);
    let mut node_plans: Vec<NodePlan> = Vec::with_capacity(snapshot.nodes.len());
    for node in snapshot.nodes {
        let pods = by_node.remove(name(&node.metadata)).unwrap_or_default();
        node_plans.push(rollout.plan_node(node, pods, &pod_spec));
    }
    let status = rollout.status(&node_plans);
    rollout.replace_old_pods(&mut node_plans, by_node.len());
    let ended = node_plans.iter().flat_map(NodePlan::ended).collect();
    let unused = node_plans.iter_mut().flat_map(|node_plan| std::mem::take(&mut node_plan.delete));
    // Pods that are pending for a node that no longer exists.
    let lost = by_node.into_values().flatten().filter(|pod| node_name(pod).is_none() && !is_deleting(pod));
    let delete: Vec<Arc<Pod>> = unused.chain(lost).collect();
    let missing = node_plans.iter().filter(|node_plan| node_plan.create);
    // Creating these triggers the next reconciliation.
    let burst = if missing.clone().nth(1).is_some() { pods::burst_size(&spec.template) } else { 1 };
    let missing = missing.take(burst);
    let create: Vec<Pod> = missing.map(|node_plan| new_pod(set, &node_plan.node, snapshot.hash)).collect();
    let waiting = claimed.owned.iter().map(|pod| &**pod).filter(|pod| !rollout.is_available(pod));
    let retry_after = node_plans.iter().filter_map(|node_plan| node_plan.retry_after);
    let again_after = next_available(waiting, rollout.min_ready, now).into_iter().chain(retry_after).min();
    let hashes_in_use =
        claimed.owned.iter().filter_map(|pod| labels(&pod.metadata).get(HASH_LABEL).cloned()).collect();
    let status = (set.status.as_ref() != Some(&status)).then_some(status);
    Some(Plan { claimed, create, delete, ended, status, hashes_in_use, again_after })
}

/// Groups the pods by the nodes that they are for. Ended pods that only wait for a finalizer are left out.
fn pods_by_node(pods: &[Arc<Pod>]) -> BTreeMap<&str, Vec<Arc<Pod>>> {
    let mut by_node: BTreeMap<&str, Vec<Arc<Pod>>> = BTreeMap::new();
    for pod in pods.iter().filter(|pod| !(is_terminal(pod) && is_deleting(pod))) {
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
    /// An existing pod may stay, as despite a `NoSchedule` taint.
    may_run: bool,
    /// Pod that the status counts, even while it terminates.
    oldest: Option<Arc<Pod>>,
    /// Pod of the current revision that stays, and pod of an earlier one. Both exist only during a surge.
    new: Option<Arc<Pod>>,
    old: Option<Arc<Pod>>,
    create: bool,
    delete: Vec<Arc<Pod>>,
    /// Time until a replacement may be created, because pods keep failing on the node.
    retry_after: Option<Duration>,
}

impl NodePlan {
    fn ended(&self) -> Vec<(Arc<Pod>, String)> {
        let ended = self.delete.iter().filter(|pod| self.may_run && is_terminal(pod));
        ended.map(|pod| (pod.clone(), self.node.clone())).collect()
    }

    fn kept(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.old.iter().chain(&self.new)
    }
}

/// State of a rollout, and its limits.
struct Rollout<'a> {
    set: &'a DaemonSet,
    hash: &'a str,
    memory: &'a Memory,
    now: Timestamp,
    min_ready: i32,
    /// Strategy `OnDelete`: pods of earlier revisions are replaced only after a user deleted them.
    is_on_delete: bool,
    max_unavailable: IntOrString,
    /// Maximum number of nodes with a new pod besides an available old one; 0 deletes the old pod first.
    max_surge: IntOrString,
}

impl<'a> Rollout<'a> {
    fn new(snapshot: &Snapshot<'a>, now: Timestamp) -> Self {
        let set = snapshot.set;
        let spec = set.spec.clone().unwrap_or_default();
        let strategy = spec.update_strategy.unwrap_or_default();
        let rolling = strategy.rolling_update.unwrap_or_default();
        Self {
            set,
            hash: snapshot.hash,
            memory: snapshot.memory,
            now,
            min_ready: spec.min_ready_seconds.unwrap_or(0),
            is_on_delete: strategy.type_.as_deref() == Some("OnDelete"),
            max_unavailable: rolling.max_unavailable.unwrap_or(IntOrString::Int(1)),
            max_surge: rolling.max_surge.unwrap_or(IntOrString::Int(0)),
        }
    }

    /// Returns whether the pod has the current template. The hash alone changes if a revision is lost, copied or relabelled.
    fn is_new(&self, pod: &Pod) -> bool {
        let has = |key: &str, value: &str| labels(&pod.metadata).get(key).is_some_and(|own| own == value);
        // An older pod has the generation of another DaemonSet.
        let generation = self
            .set
            .metadata
            .annotation(TEMPLATE_GENERATION_ANNOTATION)
            .filter(|_| creation_time(&pod.metadata) >= creation_time(&self.set.metadata));
        has(HASH_LABEL, self.hash) || generation.is_some_and(|generation| has(GENERATION_LABEL, generation))
    }

    fn is_available(&self, pod: &Pod) -> bool {
        is_available(pod, self.min_ready, self.now)
    }

    fn allows_surge(&self) -> bool {
        !self.is_on_delete && scaled_value(&self.max_surge, 100, true) > 0
    }

    /// Decides which pods of one node stay.
    fn plan_node(&self, node: &Node, mut pods: Vec<Arc<Pod>>, pod_spec: &PodSpec) -> NodePlan {
        let own_name = name(&node.metadata);
        let fits = pod_spec.node_name.as_deref().is_none_or(|only| only.is_empty() || only == own_name)
            && selects_node(pod_spec, node);
        let tolerates = |effects: &[&str]| untolerated(pod_spec, taints(node), effects).is_none();
        let should_run = fits && tolerates(&["NoSchedule", "NoExecute"]);
        let may_run = fits && tolerates(&["NoExecute"]);
        // Assigned pods come first, then the oldest. Creation times have whole seconds.
        pods.sort_by_key(|pod| (node_name(pod).is_none(), creation_time(&pod.metadata), self.is_new(pod)));
        let has_failed_pod = may_run && pods.iter().any(|pod| phase(pod) == "Failed");
        let mut node_plan = NodePlan {
            node: own_name.to_owned(),
            should_run,
            may_run,
            oldest: pods.first().cloned(),
            new: None,
            old: None,
            create: false,
            delete: Vec::new(),
            retry_after: self.memory.backoff(own_name, self.now).filter(|_| has_failed_pod),
        };
        let active: Vec<&Arc<Pod>> = pods.iter().filter(|pod| is_active(pod)).collect();
        if may_run {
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
        let is_in_backoff = node_plan.retry_after.is_some();
        let has_room = self.allows_surge() || pods.iter().all(|pod| is_terminal(pod));
        node_plan.create = is_empty && should_run && has_room && !is_in_backoff;
        let stays = |pod: &Arc<Pod>| {
            (is_in_backoff && phase(pod) == "Failed")
                || node_plan.kept().any(|kept| kept.metadata.uid == pod.metadata.uid)
        };
        node_plan.delete = pods.iter().filter(|pod| !is_deleting(pod) && !stays(pod)).cloned().collect();
        node_plan
    }

    fn status(&self, node_plans: &[NodePlan]) -> DaemonSetStatus {
        let number = |keep: &dyn Fn(&NodePlan) -> bool| {
            node_plans.iter().filter(|node_plan| keep(node_plan)).count() as i32
        };
        let pod = |node_plan: &NodePlan, is: &dyn Fn(&Pod) -> bool| {
            node_plan.should_run && node_plan.oldest.as_deref().is_some_and(is)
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
            current_number_scheduled: number(&|node_plan| node_plan.should_run && node_plan.oldest.is_some()),
            number_misscheduled: number(&|node_plan| !node_plan.should_run && node_plan.oldest.is_some()),
            number_ready: number(&|node_plan| pod(node_plan, &is_ready)),
            number_available: positive(available),
            number_unavailable: positive(desired - available),
            updated_number_scheduled: positive(number(&|node_plan| pod(node_plan, &|pod| self.is_new(pod)))),
        }
    }

    /// Replaces pods of earlier revisions, within the limits. `deleted_nodes` counts those that still have pods.
    fn replace_old_pods(&self, node_plans: &mut [NodePlan], deleted_nodes: usize) {
        // A finished rollout may have left old pods on tainted nodes. A restart or upgrade of the servers must not stop them.
        let is_rolling = self.memory.has_begun_rollout
            || node_plans.iter().any(|node_plan| node_plan.should_run && node_plan.old.is_some());
        if self.is_on_delete || !is_rolling {
            return;
        }
        let desired = node_plans.iter().filter(|node_plan| node_plan.should_run).count() as i32;
        let surge = scaled_value(&self.max_surge, desired, true);
        if surge > 0 {
            self.create_surge_pods(node_plans, surge);
            let working = node_plans.iter().filter(|node_plan| self.is_working(node_plan)).count() as i32;
            let tainted =
                node_plans.iter_mut().filter(|node_plan| !node_plan.should_run && node_plan.new.is_none());
            self.delete_old_pods(tainted, working - desired);
        } else {
            let limit = scaled_value(&self.max_unavailable, desired, true).max(i32::from(desired > 0));
            // Failed nodes count, because the new revision may have broken them.
            let unavailable = node_plans.iter().filter(|node_plan| {
                (node_plan.should_run || node_plan.oldest.is_some()) && !self.is_working(node_plan)
            });
            let room = limit - (unavailable.count() + deleted_nodes) as i32;
            self.delete_old_pods(node_plans.iter_mut(), room);
        }
    }

    fn is_working(&self, node_plan: &NodePlan) -> bool {
        node_plan.kept().any(|pod| self.is_available(pod))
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

    /// Deletes the old pods that are unavailable, and up to `room` others.
    fn delete_old_pods<'n>(&self, node_plans: impl Iterator<Item = &'n mut NodePlan>, mut room: i32) {
        for node_plan in node_plans {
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
        .filter(|field| field.key == "metadata.name" && field.operator == "In")
        .find_map(|field| field.values.as_ref()?.first())
        .map(String::as_str)
}

/// Returns the pod spec of the template with the tolerations of all daemon pods.
fn daemon_pod_spec(set: &DaemonSet) -> PodSpec {
    let mut spec = set.spec.as_ref().and_then(|spec| spec.template.spec.clone()).unwrap_or_default();
    let in_host_network = spec.host_network.unwrap_or(false);
    let tolerations = spec.tolerations.get_or_insert_default();
    for (key, effect, only_in_host_network) in DAEMON_TOLERATIONS {
        if only_in_host_network && !in_host_network {
            continue;
        }
        let required = Toleration {
            key: Some(key.into()),
            operator: Some("Exists".into()),
            effect: Some(effect.into()),
            ..Toleration::default()
        };
        for own in tolerations.iter_mut() {
            if own.key == required.key && own.operator == required.operator && own.effect == required.effect {
                // This removes a time limit.
                own.clone_from(&required);
            }
        }
        if !tolerations.contains(&required) {
            tolerations.push(required);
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
    if let Some(generation) = set.metadata.annotation(TEMPLATE_GENERATION_ANNOTATION) {
        own.insert(GENERATION_LABEL.into(), generation.to_owned());
    }
    let mut spec = daemon_pod_spec(set);
    let field = NodeSelectorRequirement {
        key: "metadata.name".into(),
        operator: "In".into(),
        values: Some(vec![node.to_owned()]),
    };
    let affinity: &mut NodeAffinity =
        spec.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
    let term = NodeSelectorTerm { match_fields: Some(vec![field]), match_expressions: None };
    affinity.required_during_scheduling_ignored_during_execution =
        Some(NodeSelector { node_selector_terms: vec![term] });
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
        let mut memory = Memory::default();
        memory.refresh(set, at(100));
        plan(&Snapshot { set, nodes, pods, hash: "new", memory: &memory }, at(100)).unwrap()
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
    fn a_revision_that_breaks_its_node_reaches_no_other() {
        let failed = Arc::new(object(json!({ "metadata": { "name": "n1" },
            "status": { "conditions": [{ "type": "Ready", "status": "Unknown" }] } })));
        let nodes = [failed, node("n2", json!([])), node("n3", json!([]))];
        let pods =
            [daemon("a", "n1", "new", false), daemon("b", "n2", "old", true), daemon("c", "n3", "old", true)];
        assert_eq!(deleted(&decide(&set(json!({})), &nodes, &pods)), [""; 0]);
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
    fn failed_pods_are_replaced_with_a_backoff() {
        let nodes = [node("n1", json!([]))];
        let ended =
            pod("a", json!({ "owner": "ds-uid", "kind": "DaemonSet", "node": "n1", "phase": "Failed" }));
        let pods = [ended];
        let plan = decide(&set(json!({})), &nodes, &pods);
        assert_eq!((plan.create.len(), deleted(&plan)), (1, vec!["a"]));
        assert_eq!(plan.ended.len(), 1);
        let set = set(json!({}));
        let mut memory = Memory::default();
        memory.refresh(&set, at(0));
        for seconds in [1, 2, 4] {
            memory.count_failure("n1", at(0));
            let early = Snapshot { set: &set, nodes: &nodes, pods: &pods, hash: "new", memory: &memory };
            let early = super::plan(&early, at(0)).unwrap();
            assert_eq!((early.create.len(), early.delete.len()), (0, 0));
            assert_eq!(early.again_after, Some(Duration::from_secs(seconds)));
        }
        memory.refresh(&set, at(1800));
        memory.count_failure("n1", at(1800));
        assert_eq!(memory.backoff("n1", at(1800)), Some(Duration::from_secs(1)));
    }

    #[test]
    fn a_deleted_pod_counts_until_it_has_ended() {
        for (phase, created, ready) in [("Running", 0, 1), ("Failed", 1, 0)] {
            let has =
                json!({ "owner": "ds-uid", "node": "n1", "phase": phase, "ready": true, "deleting": true });
            let plan = decide(&set(json!({})), &[node("n1", json!([]))], &[pod("a", has)]);
            assert_eq!((plan.create.len(), plan.status.unwrap().number_ready), (created, ready), "{phase}");
        }
    }

    #[test]
    fn a_node_name_selects_one_node() {
        let set = set(json!({ "template": { "spec": { "containers": [], "nodeName": "n2" } } }));
        assert_eq!(decide(&set, &[node("n1", json!([])), node("n2", json!([]))], &[]).create.len(), 1);
    }

    #[test]
    fn daemon_tolerations_have_no_time_limit() {
        let timed = json!({ "key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 9 });
        let timed = set(json!({ "template": { "spec": { "containers": [], "tolerations": [timed] } } }));
        assert_eq!(daemon_pod_spec(&timed), daemon_pod_spec(&set(json!({}))));
    }

    #[test]
    fn only_a_rollout_deletes_old_pods_on_tainted_nodes() {
        let nodes = [node("n1", json!([])), node("n2", json!([{ "key": "k", "effect": "NoSchedule" }]))];
        let pods = |ready| [daemon("a", "n1", "new", ready), daemon("b", "n2", "old", true)];
        for limits in [json!({}), json!({ "maxSurge": 1, "maxUnavailable": 0 })] {
            let mut set = set(json!({ "updateStrategy": { "rollingUpdate": limits } }));
            assert_eq!(deleted(&decide(&set, &nodes, &pods(false))), [""; 0]);
            let plan = decide(&set, &nodes, &pods(true));
            assert_eq!(deleted(&plan), ["b"]);
            set.status = plan.status;
            assert_eq!(deleted(&decide(&set, &nodes, &pods(true))), [""; 0], "after an upgrade");
        }
    }

    #[test]
    fn a_pod_that_leaves_its_node_delays_a_rollout() {
        let nodes = [node("n1", json!([])), node("n2", json!([{ "key": "k", "effect": "NoExecute" }]))];
        let pods = [daemon("a", "n1", "old", true), daemon("b", "n2", "old", true)];
        assert_eq!(deleted(&decide(&set(json!({})), &nodes, &pods)), ["b"]);
    }

    #[test]
    fn another_hash_of_the_same_template_replaces_no_pod() {
        let own = json!({ "app": "web", "controller-revision-hash": "lost", "pod-template-generation": "1" });
        let pods = [pod("a", json!({ "owner": "ds-uid", "node": "n1", "labels": own }))];
        for (generation, created_s, replaced) in [("1", 0, 0), ("2", 0, 1), ("1", 5, 1)] {
            let mut set = set(json!({}));
            set.metadata.annotations =
                Some([(TEMPLATE_GENERATION_ANNOTATION.to_owned(), generation.to_owned())].into());
            set.metadata.creation_timestamp = crate::common::objects::time(at(created_s));
            let plan = decide(&set, &[node("n1", json!([]))], &pods);
            assert_eq!(plan.delete.len(), replaced, "{generation} {created_s}");
        }
    }
}
