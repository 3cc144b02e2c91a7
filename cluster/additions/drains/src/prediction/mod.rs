//! Predicts a drain: cordons a node in a [`Simulator`], evicts its pods as far as [`rules::eviction`] allows, and schedules their
//! replacements one after the other. Pure.
//!
//! A replacement is a copy of its pod with the same name and uid, and with the requirements of its controller's next pod. It is assumed
//! to become ready if the pod is ready.
//!
//! `objects` has the input of the eviction rules; `obstacles` says why a pod stays; `owners` has the controllers; `replacement`
//! builds and places a replacement; `remarks` names the data that a pod loses; `moves` takes local volumes along;
//! `quotas` counts the pods of each namespace.

mod moves;
mod objects;
mod obstacles;
mod owners;
mod quotas;
mod remarks;
mod replacement;
#[cfg(test)]
mod tests;

use crate::replacement::{CREATION_LIMIT, Decision, decide, requested_at};
use client::{FromJson, ObjectKey};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use objects::DrainObjects;
use owners::{Owners, controller};
use quotas::Quotas;
use rules::eviction::{Budget, LONGEST_WAIT_S, decide_budget};
use scheduler::{config::Config, simulator::Simulator, state::pod_info::PodInfo};
use serde_json::{Value, json};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};

/// API version, kind and resource of the objects that a prediction needs, from all namespaces.
pub const DRAIN_KINDS: [[&str; 3]; 22] = [
    ["v1", "Node", "nodes"],
    ["v1", "Namespace", "namespaces"],
    ["v1", "PersistentVolume", "persistentvolumes"],
    ["v1", "PersistentVolumeClaim", "persistentvolumeclaims"],
    ["v1", "Service", "services"],
    ["v1", "ReplicationController", "replicationcontrollers"],
    ["apps/v1", "Deployment", "deployments"],
    ["apps/v1", "ReplicaSet", "replicasets"],
    ["apps/v1", "StatefulSet", "statefulsets"],
    ["batch/v1", "Job", "jobs"],
    ["policy/v1", "PodDisruptionBudget", "poddisruptionbudgets"],
    ["storage.k8s.io/v1", "StorageClass", "storageclasses"],
    ["storage.k8s.io/v1", "CSINode", "csinodes"],
    ["storage.k8s.io/v1", "CSIDriver", "csidrivers"],
    ["storage.k8s.io/v1", "CSIStorageCapacity", "csistoragecapacities"],
    ["storage.k8s.io/v1", "VolumeAttachment", "volumeattachments"],
    ["resource.k8s.io/v1", "DeviceClass", "deviceclasses"],
    ["resource.k8s.io/v1", "DeviceTaintRule", "devicetaintrules"],
    ["resource.k8s.io/v1", "ResourceSlice", "resourceslices"],
    ["resource.k8s.io/v1", "ResourceClaim", "resourceclaims"],
    ["scheduling.k8s.io/v1alpha2", "PodGroup", "podgroups"],
    ["v1", "Pod", "pods"],
];

/// Effect of a drain on one pod: of the node, or a victim of a preemption.
#[derive(Debug, PartialEq)]
pub struct Prediction {
    pub fate: Fate,
    /// Reasons and side effects, each a phrase.
    pub remarks: Vec<String>,
    /// Reasons why the drain may wait for the pod even after its eviction, each a phrase.
    pub doubts: Vec<String>,
    /// Options without which `kubectl drain` refuses to evict anything.
    pub options: Vec<&'static str>,
}

/// State of a pod after the drain.
#[derive(Debug, PartialEq)]
pub enum Fate {
    /// Its replacement goes to the first of these nodes, or to another one, which has the same score.
    Moves(Vec<String>),
    /// Its replacement does not fit on a node, or into a quota.
    Pending,
    /// Its replacement is refused, or lacks an object that it needs.
    Fails,
    /// Its eviction is refused, or a finalizer holds up its deletion.
    Blocks,
    /// It is not evicted.
    Stays,
    /// It is deleted without a replacement.
    Ends,
    /// Another scheduler decides.
    Unknown,
}

/// A pod that a drain evicts.
pub struct Evicted<'a> {
    pub key: &'a ObjectKey,
    pub pod: &'a api::json::Value,
    /// The built-in controller that replaces the pod, or null.
    pub owner: &'a Value,
}

/// The results of dry runs for a pod that a drain evicts.
#[derive(Default)]
pub struct Admission {
    /// The message with which the eviction is refused.
    pub refusal: Option<String>,
    /// The reason why the replacement could not start, other than a lack of room.
    pub obstacle: Option<String>,
    /// The replacement as admission would store it.
    pub next_pod: Option<PodSpec>,
}

/// Returns the effects of draining `node`. Each of the objects has its `kind`. `replaces_first`: the servers' setting
/// `--replace-before-eviction`. `admit` gets the pods that a drain evicts, and returns the results of their dry runs.
pub fn predict_drain(
    config: Config,
    objects: Vec<Value>,
    node: &str,
    replaces_first: bool,
    now: Timestamp,
    admit: impl FnOnce(&[Evicted]) -> BTreeMap<ObjectKey, Admission>,
) -> Result<BTreeMap<ObjectKey, Prediction>, serde_json::Error> {
    let mut drain = Drain {
        simulator: Simulator::new(config),
        node: node.to_owned(),
        replaces_first,
        now,
        objects: DrainObjects::default(),
        remaining: Vec::new(),
        owners: Owners::default(),
        admissions: BTreeMap::new(),
        quotas: Quotas::default(),
        created: HashSet::new(),
        replaced_first: HashSet::new(),
        waiting: Vec::new(),
        results: BTreeMap::new(),
    };
    let mut pods = Vec::new();
    for object in objects {
        pods.extend(drain.add(object)?);
    }
    pods.sort_by_cached_key(|pod| order(pod));
    pods.retain(|pod| drain.needs_eviction(pod));
    drain.admissions = admit(&Vec::from_iter(pods.iter().map(|pod| drain.evicted(pod))));
    pods.iter().for_each(|pod| drain.enqueue(pod));
    // Time passes only while nothing else happens, up to the limits of the wait for a replacement.
    for pause in [Duration::ZERO, CREATION_LIMIT, api::formats::duration::seconds(LONGEST_WAIT_S.into())] {
        drain.now += pause;
        drain.settle();
    }
    std::mem::take(&mut drain.remaining).iter().for_each(|pod| drain.record_blocked(pod));
    let finish = |(key, mut result): (ObjectKey, Outcome)| {
        result.prediction.remarks.splice(0..0, result.reason);
        (key, result.prediction)
    };
    Ok(drain.results.into_iter().map(finish).collect())
}

struct Drain {
    simulator: Simulator,
    node: String,
    replaces_first: bool,
    now: Timestamp,
    objects: DrainObjects,
    /// Pods whose eviction is admitted, and has not succeeded yet.
    remaining: Vec<Arc<PodInfo>>,
    owners: Owners,
    admissions: BTreeMap<ObjectKey, Admission>,
    quotas: Quotas,
    /// Uids of the replacements that count in their quotas.
    created: HashSet<String>,
    /// Uids of the pods whose replacement was created before their eviction.
    replaced_first: HashSet<String>,
    /// Replacements without a node.
    waiting: Vec<Arc<PodInfo>>,
    results: BTreeMap<ObjectKey, Outcome>,
}

/// A prediction, and the reason for its fate. Both change while the drain proceeds.
struct Outcome {
    prediction: Prediction,
    reason: Option<String>,
}

impl Drain {
    /// Adds an object to the state. Returns it if it is a pod of the node.
    fn add(&mut self, mut object: Value) -> Result<Option<Arc<PodInfo>>, serde_json::Error> {
        self.objects.add(object.clone().into());
        match object["kind"].as_str().unwrap_or_default() {
            "Pod" => return Ok(self.add_pod(PodInfo::new(Arc::new(Pod::from_value(&object)?)))),
            "ResourceQuota" => {
                self.quotas.add(object.into());
                return Ok(None);
            }
            "Node" if object["metadata"]["name"] == self.node => {
                let mut taints = object["spec"]["taints"].as_array().cloned().unwrap_or_default();
                taints.push(json!({"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}));
                object["spec"]["taints"] = taints.into();
                object["spec"]["unschedulable"] = true.into();
                self.objects.add(object.clone().into());
            }
            _ => self.owners.add(&object),
        }
        self.simulator.put(object).map(|()| None)
    }

    fn add_pod(&mut self, pod: Arc<PodInfo>) -> Option<Arc<PodInfo>> {
        let node = pod.spec().node_name.clone();
        let nominated = pod.pod.status.as_ref().and_then(|status| status.nominated_node_name.as_deref());
        match (&node, nominated) {
            _ if has_ended(&pod) => {}
            (Some(node), _) => _ = self.simulator.cluster.put_pod(node, pod.clone()),
            (None, Some(node)) => self.simulator.cluster.nominate(node, pod.clone()),
            (None, None) => {}
        }
        (node.as_ref() == Some(&self.node)).then_some(pod)
    }

    /// Applies the filters of `kubectl drain`, and records the fate of a pod that it skips.
    fn needs_eviction(&mut self, pod: &Arc<PodInfo>) -> bool {
        let is_daemon =
            controller(pod).is_some_and(|owner| owner.kind == "DaemonSet" && owner.api_version == "apps/v1");
        let (reason, options) = if pod.is_mirror {
            ("it is a static pod", Vec::new())
        } else if is_daemon && !has_ended(pod) {
            ("it belongs to a DaemonSet", vec!["--ignore-daemonsets"])
        } else {
            return true;
        };
        self.record(pod, Fate::Stays, Some(reason.to_owned())).options = options;
        false
    }

    fn evicted<'a>(&'a self, pod: &'a PodInfo) -> Evicted<'a> {
        let owner = if has_ended(pod) || pod.is_terminating { &Value::Null } else { self.owners.of_pod(pod) };
        Evicted { key: &pod.key, pod: self.objects.pod(pod), owner }
    }

    /// Queues a pod for its eviction, unless its fate is already certain.
    fn enqueue(&mut self, pod: &Arc<PodInfo>) {
        let refusal = self.admissions.get(&pod.key).and_then(|admission| admission.refusal.clone());
        let mut finalizers = obstacles::finalizers(pod, self.now);
        let (fate, reason) = match refusal.or_else(|| finalizers.take_if(|_| pod.is_terminating)) {
            None if has_ended(pod) => (Fate::Ends, Some("it has completed".to_owned())),
            obstacle => (Fate::Blocks, obstacle),
        };
        if reason.is_none() {
            self.remaining.push(pod.clone());
        }
        let unreachable = obstacles::unreachable_node(&self.simulator.cluster, &self.node);
        let prediction = self.record(pod, fate, reason);
        prediction.doubts.extend(finalizers);
        if !has_ended(pod) {
            prediction.doubts.extend(unreachable);
            prediction.options = remarks::drain_options(pod);
        }
    }

    /// Evicts and schedules until nothing changes. Each ready replacement lets its budget allow the next eviction.
    fn settle(&mut self) {
        loop {
            let mut has_changed = false;
            for pod in self.remaining.clone() {
                has_changed |= self.evict(&pod);
            }
            if !self.schedule_waiting() && !has_changed {
                return;
            }
        }
    }

    /// Decides as a server does. The budget of a pod that waits for its replacement is not asked.
    fn verdict(&self, pod: &PodInfo) -> (Decision, Budget) {
        let pod = self.objects.pod(pod);
        let Ok(decision) = decide(&self.objects, pod, self.replaces_first, self.now);
        let Ok(budget) = match decision {
            Decision::Request(_) | Decision::Wait(_) => Ok(Budget::Unaffected),
            Decision::Evict | Decision::EvictUnreplaced(_) => decide_budget(&self.objects, pod),
        };
        (decision, budget)
    }

    /// Simulates one request for an eviction. Returns whether it has changed something.
    fn evict(&mut self, pod: &Arc<PodInfo>) -> bool {
        let (decision, budget) = self.verdict(pod);
        if matches!(budget, Budget::Refuses(_)) {
            return false;
        }
        let moved =
            match moves::take_along(&mut self.simulator, &mut self.objects, &self.owners, pod, self.now) {
                Ok(moved) => moved,
                Err(reason) => {
                    self.remaining.retain(|other| other.uid() != pod.uid());
                    self.record(pod, Fate::Blocks, Some(reason.0));
                    return true;
                }
            };
        let remark = match decision {
            Decision::Wait(_) => return false,
            Decision::Request(_) => {
                let old = replacement::keep_running(&mut self.simulator.cluster, pod, &self.node);
                self.objects.add_marked(pod, old.uid(), self.now);
                self.replaced_first.insert(old.uid().to_owned());
                self.remaining.push(old);
                Some("its eviction waits for the replacement".to_owned())
            }
            Decision::EvictUnreplaced(reason) => {
                Some(format!("it is evicted before a replacement is available: {reason}"))
            }
            Decision::Evict => None,
        };
        self.delete(pod, None).remarks.extend(moved.into_iter().chain(remark));
        true
    }

    /// Records the fate of a pod that is left at the end.
    fn record_blocked(&mut self, pod: &PodInfo) {
        let (_, budget) = self.verdict(pod);
        let reason = match budget {
            Budget::Refuses(refusal) => obstacles::budget(refusal),
            _ => "its eviction waits for the replacement".to_owned(),
        };
        let outcome = self.outcome(pod);
        let remark = outcome.reason.take().and_then(|reason| match outcome.prediction.fate {
            Fate::Pending => Some(format!("its replacement does not fit while it runs: {reason}")),
            Fate::Fails => Some(format!("its replacement cannot start: {reason}")),
            _ => None,
        });
        self.record(pod, Fate::Blocks, Some(reason)).remarks = Vec::from_iter(remark);
    }

    /// Removes a pod from its node, and queues its replacement.
    fn delete(&mut self, pod: &Arc<PodInfo>, preemptor: Option<&ObjectKey>) -> &mut Prediction {
        let mut remarks = remarks::losses(pod, &self.simulator.cluster, &self.node);
        remarks.extend(preemptor.map(|key| format!("it is preempted by {key}")));
        let owner = controller(pod);
        let foreign = owner.filter(|owner| owner.kind != "DaemonSet" && self.owners.of_pod(pod).is_null());
        remarks
            .extend(foreign.map(|owner| format!("only if {} {} creates it again", owner.kind, owner.name)));
        let object = self.objects.delete(pod);
        self.remaining.retain(|other| other.uid() != pod.uid());
        if self.remaining.iter().all(|running| running.key != pod.key) {
            self.quotas.release(&object);
        }
        replacement::release(&mut self.simulator.cluster, pod);
        if self.replaced_first.contains(pod.uid()) {
            return &mut self.outcome(pod).prediction;
        }
        let reason = match owner {
            _ if pod.is_terminating => Some("it is being deleted already".to_owned()),
            None => Some("no controller creates it again".to_owned()),
            Some(own) if own.kind == "ReplicaSet" && requested_at(&object).is_some() => {
                Some("its replacement was requested already".to_owned())
            }
            Some(job) if self.owners.fails_with(pod) => {
                Some(format!("job/{} fails, because an eviction counts as a failed attempt", job.name))
            }
            Some(_) => None,
        };
        if reason.is_none() {
            self.objects.add_replacement(pod.uid(), object);
            let next = self.admissions.get(&pod.key).and_then(|admission| admission.next_pod.clone());
            let next = if self.owners.has_template_for(pod) { next } else { None };
            self.waiting.push(replacement::create(&mut self.simulator.cluster, pod, next));
        }
        let prediction = self.record(pod, Fate::Ends, reason);
        prediction.remarks = remarks;
        prediction
    }

    /// Tries each waiting replacement once. Returns whether one of them has got a node.
    fn schedule_waiting(&mut self) -> bool {
        self.waiting.sort_by_cached_key(|pod| order(pod));
        let mut has_placed = false;
        for pod in self.waiting.clone() {
            let (fate, reason) = self.schedule(&pod);
            if let Fate::Moves(nodes) = &fate {
                self.waiting.retain(|other| other.uid() != pod.uid());
                self.objects.start(&pod, &nodes[0]);
                has_placed = true;
            }
            self.record(&pod, fate, reason);
        }
        has_placed
    }

    fn schedule(&mut self, pod: &Arc<PodInfo>) -> (Fate, Option<String>) {
        let spec = &self.owners.of_pod(pod)["spec"];
        let is_earlier =
            |other: &&Arc<PodInfo>| controller(other) == controller(pod) && order(other) < order(pod);
        if spec["podManagementPolicy"] == "OrderedReady"
            && let Some(earlier) = self.waiting.iter().find(is_earlier)
        {
            return (Fate::Pending, Some(format!("its StatefulSet waits for {}", earlier.key.name)));
        }
        if let Some(obstacle) = self.admissions.get(&pod.key).and_then(|admission| admission.obstacle.clone())
        {
            return (Fate::Fails, Some(obstacle));
        }
        if !self.created.contains(pod.uid()) {
            if let Err(exceeded) = self.quotas.charge(pod) {
                return (Fate::Pending, Some(exceeded.to_string()));
            }
            self.created.insert(pod.uid().to_owned());
        }
        if let Some(node) = spec["template"]["spec"]["nodeName"].as_str().filter(|name| !name.is_empty()) {
            self.simulator.cluster.put_pod(node, pod.clone());
            return (Fate::Moves(vec![node.to_owned()]), Some("its template has this nodeName".to_owned()));
        }
        if self.simulator.config.profile(pod.scheduler_name()).is_none() {
            return (Fate::Unknown, Some(format!("the scheduler {} decides", pod.scheduler_name())));
        }
        match replacement::place(&mut self.simulator, pod, &self.waiting) {
            Ok((nodes, victims)) => {
                victims.iter().for_each(|victim| _ = self.delete(victim, Some(&pod.key)));
                let reason = nodes.contains(&self.node).then(|| "it tolerates the cordon".to_owned());
                (Fate::Moves(nodes), reason)
            }
            Err(reason) => {
                let reason = reason.replace(&format!("{}: cordoned. Run kubectl uncordon.", self.node), "");
                let reason = reason.trim().trim_end_matches('.').replace("  ", " ");
                (
                    Fate::Pending,
                    Some(if reason.is_empty() { "there is no other node".to_owned() } else { reason }),
                )
            }
        }
    }

    fn record(&mut self, pod: &PodInfo, fate: Fate, reason: Option<String>) -> &mut Prediction {
        let result = self.outcome(pod);
        (result.prediction.fate, result.reason) = (fate, reason);
        &mut result.prediction
    }

    fn outcome(&mut self, pod: &PodInfo) -> &mut Outcome {
        let prediction =
            Prediction { fate: Fate::Stays, remarks: Vec::new(), doubts: Vec::new(), options: Vec::new() };
        self.results.entry(pod.key.clone()).or_insert(Outcome { prediction, reason: None })
    }
}

/// Orders by priority, as the scheduler's queue does; then the pods of a StatefulSet by their ordinals.
fn order(pod: &PodInfo) -> (Reverse<i32>, usize, ObjectKey) {
    (Reverse(pod.priority), pod.key.name.len(), pod.key.clone())
}

fn has_ended(pod: &PodInfo) -> bool {
    matches!(pod.pod.status.as_ref().and_then(|status| status.phase.as_deref()), Some("Succeeded" | "Failed"))
}
