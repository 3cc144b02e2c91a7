//! Predicts a drain: cordons a node in a [`Simulator`], evicts its pods as far as their budgets allow, and schedules their
//! replacements one after the other. Pure.
//!
//! A replacement is a copy of its pod with the same name and uid. It is assumed to become ready if the pod is ready.
//!
//! `budgets` counts disruptions; `owners` has the controllers; `replacement` builds and places a replacement; `remarks` names what a pod loses.

mod budgets;
mod owners;
mod remarks;
mod replacement;
#[cfg(test)]
mod tests;

use crate::{config::Config, simulator::Simulator, state::pod_info::PodInfo};
use api::annotations::DELETE_PROTECTION;
use budgets::Budgets;
use client::{FromJson, ObjectKey};
use k8s_openapi::api::{core::v1::Pod, policy::v1::PodDisruptionBudget};
use kube::ResourceExt;
use owners::{Owners, controller};
use serde_json::{Value, json};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashSet},
    sync::Arc,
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
    /// Options without which `kubectl drain` refuses to evict anything.
    pub options: Vec<&'static str>,
}

/// State of a pod after the drain.
#[derive(Debug, PartialEq)]
pub enum Fate {
    /// Its replacement goes to the first of these nodes, or to another one, which has the same score.
    Moves(Vec<String>),
    /// Its replacement does not fit.
    Pending,
    /// Its eviction is refused.
    Blocks,
    /// It is not evicted.
    Stays,
    /// It is deleted without a replacement.
    Ends,
    /// Another scheduler decides.
    Unknown,
}

/// Returns the effects of draining `node`. Each of the objects has its `kind`. `replaces_first`: the servers' setting
/// `--replace-before-eviction`.
pub fn predict_drain(
    config: Config,
    objects: Vec<Value>,
    node: &str,
    replaces_first: bool,
) -> Result<BTreeMap<ObjectKey, Prediction>, serde_json::Error> {
    let mut drain = Drain {
        simulator: Simulator::new(config),
        node: node.to_owned(),
        budgets: Budgets::default(),
        owners: Owners::default(),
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
    pods.iter().for_each(|pod| drain.replace_first(pod, replaces_first));
    // Each ready replacement lets its budget allow the next eviction.
    loop {
        let count = pods.len();
        pods.retain(|pod| !drain.evict(pod));
        if !drain.schedule_waiting() && pods.len() == count {
            break;
        }
    }
    for pod in pods {
        drain.record(&pod, Fate::Blocks, drain.budgets.refusal(&pod)).remarks.clear();
    }
    let finish = |(key, mut result): (ObjectKey, Outcome)| {
        result.prediction.remarks.splice(0..0, result.reason);
        (key, result.prediction)
    };
    Ok(drain.results.into_iter().map(finish).collect())
}

struct Drain {
    simulator: Simulator,
    node: String,
    budgets: Budgets,
    owners: Owners,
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
        match object["kind"].as_str().unwrap_or_default() {
            "Pod" => return Ok(self.add_pod(PodInfo::new(Arc::new(Pod::from_value(&object)?)))),
            "Node" if object["metadata"]["name"] == self.node => {
                let mut taints = object["spec"]["taints"].as_array().cloned().unwrap_or_default();
                taints.push(json!({"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}));
                object["spec"]["taints"] = taints.into();
                object["spec"]["unschedulable"] = true.into();
            }
            "PodDisruptionBudget" => self.budgets.add(PodDisruptionBudget::from_value(&object)?),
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
        self.budgets.add_pod(&pod);
        (node.as_ref() == Some(&self.node)).then_some(pod)
    }

    /// Applies the filters of `kubectl drain`, and records the fate of a pod that needs no further decision.
    fn needs_eviction(&mut self, pod: &Arc<PodInfo>) -> bool {
        let is_daemon =
            controller(pod).is_some_and(|own| own.kind == "DaemonSet" && own.api_version == "apps/v1");
        let is_protected = pod.pod.annotations().get(DELETE_PROTECTION).is_some_and(|value| value != "false");
        let (fate, reason, options) = if pod.is_mirror {
            (Fate::Stays, "it is a static pod".to_owned(), Vec::new())
        } else if is_daemon && !has_ended(pod) {
            (Fate::Stays, "it belongs to a DaemonSet".to_owned(), vec!["--ignore-daemonsets"])
        } else if is_protected && !pod.is_terminating {
            (Fate::Blocks, format!("it has the annotation {DELETE_PROTECTION}"), remarks::drain_options(pod))
        } else if has_ended(pod) {
            (Fate::Ends, "it has completed".to_owned(), Vec::new())
        } else {
            self.record(pod, Fate::Blocks, None).options = remarks::drain_options(pod);
            return true;
        };
        self.record(pod, fate, Some(reason)).options = options;
        false
    }

    /// Queues the replacement of a pod whose Deployment asks for it. The pod still counts for its budget.
    fn replace_first(&mut self, pod: &Arc<PodInfo>, by_default: bool) {
        if self.budgets.is_ready(pod) && self.owners.replaces_first(pod, &self.simulator.cluster, by_default)
        {
            self.delete(pod, None).remarks.push("its eviction waits for the replacement".to_owned());
            self.budgets.count(pod, 1);
            self.replaced_first.insert(pod.uid().to_owned());
        }
    }

    /// Returns whether the pod's budget allows its eviction.
    fn evict(&mut self, pod: &Arc<PodInfo>) -> bool {
        match self.budgets.refusal(pod) {
            Some(_) => return false,
            None if self.replaced_first.contains(pod.uid()) => self.budgets.count(pod, -1),
            None => _ = self.delete(pod, None),
        }
        true
    }

    /// Removes a pod from its node, and queues its replacement.
    fn delete(&mut self, pod: &Arc<PodInfo>, preemptor: Option<&ObjectKey>) -> &mut Prediction {
        let mut remarks = remarks::losses(pod, &self.simulator.cluster, &self.node);
        remarks.extend(preemptor.map(|key| format!("it is preempted by {key}")));
        let owner = controller(pod);
        let foreign = owner.filter(|own| own.kind != "DaemonSet" && self.owners.of_pod(pod).is_null());
        remarks.extend(foreign.map(|own| format!("only if {} {} creates it again", own.kind, own.name)));
        self.budgets.count(pod, -1);
        replacement::release(&mut self.simulator.cluster, pod);
        let reason = match owner {
            _ if pod.is_terminating => Some("it is being deleted already".to_owned()),
            None => Some("no controller creates it again".to_owned()),
            Some(_) => None,
        };
        if reason.is_none() {
            self.waiting.push(replacement::create(&mut self.simulator.cluster, pod));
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
            if let Fate::Moves(_) = fate {
                self.waiting.retain(|other| other.uid() != pod.uid());
                self.budgets.count(&pod, 1);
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
        let prediction = Prediction { fate: Fate::Stays, remarks: Vec::new(), options: Vec::new() };
        let result = self.results.entry(pod.key.clone()).or_insert(Outcome { prediction, reason: None });
        (result.prediction.fate, result.reason) = (fate, reason);
        &mut result.prediction
    }
}

/// Orders by priority, as the scheduler's queue does; then the pods of a StatefulSet by their ordinals.
fn order(pod: &PodInfo) -> (Reverse<i32>, usize, ObjectKey) {
    (Reverse(pod.priority), pod.key.name.len(), pod.key.clone())
}

fn has_ended(pod: &PodInfo) -> bool {
    matches!(pod.pod.status.as_ref().and_then(|status| status.phase.as_deref()), Some("Succeeded" | "Failed"))
}
