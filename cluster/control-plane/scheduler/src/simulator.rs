//! Decisions without an API server, for predictions of drains, benchmarks, and comparisons with kube-scheduler.

use crate::{
    config::Config,
    decision::{Attempt, Decision, Failure},
    evaluation::{filter::Filters, score},
    extenders::Answers,
    plan::decide,
    plugin_set::Plugin,
    state::{
        ClusterState,
        pod_info::PodInfo,
        selector::{equal_labels, label_selector},
    },
    trace::Trace,
};
use client::{FromJson, ObjectKey};
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{Namespace, Pod, ReplicationController, Service},
    policy::v1::PodDisruptionBudget,
    storage::v1::VolumeAttachment,
};
use kube::ResourceExt;
use serde_json::{Value, from_value};
use std::sync::Arc;

/// A cluster state in memory. Extenders are not asked.
pub struct Simulator {
    pub config: Config,
    pub cluster: ClusterState,
}

/// Result of scheduling a pod.
#[derive(Debug, PartialEq)]
pub enum Placement {
    Node(String),
    /// The node, and the uids of the victims.
    Preemption(String, Vec<String>),
    /// With the message of the pod's condition.
    Pending(String),
}

impl Simulator {
    pub fn new(config: Config) -> Self {
        Self { config, cluster: ClusterState::default() }
    }

    /// Adds or updates an object. A pod must have a node. Kinds that decisions do not depend on are ignored.
    pub fn put(&mut self, object: Value) -> Result<(), serde_json::Error> {
        let text = |field: &str| object["metadata"][field].as_str().unwrap_or("").to_owned();
        let key = ObjectKey::new(text("namespace"), text("name"));
        let uid = text("uid");
        let ClusterState { nodes, pods, storage, workloads, devices, groups, .. } = &mut self.cluster;
        match object["kind"].as_str().unwrap_or("") {
            "Node" => _ = self.cluster.put_node(decode(&object)?),
            "Pod" => {
                let pod = PodInfo::new(decode(&object)?);
                self.cluster.put_pod(pod.spec().node_name.as_deref().unwrap_or(""), pod.clone());
            }
            "Namespace" => {
                self.cluster.set_namespace(&key.name, Some(Namespace::from_value(&object)?.labels()));
            }
            "PersistentVolume" => storage.set_volume(&key.name, Some(decode(&object)?), nodes),
            "PersistentVolumeClaim" => storage.set_claim(&key, Some(decode(&object)?), nodes),
            "CSINode" => storage.set_csi_node(&key.name, Some(decode(&object)?), nodes),
            "PodDisruptionBudget" => {
                workloads.set_budget(&key, Some(&PodDisruptionBudget::from_value(&object)?), pods)
            }
            "Service" => {
                let selector = Service::from_value(&object)?.spec.and_then(|spec| spec.selector);
                workloads.set_service(&key, selector.as_ref(), pods);
            }
            "ReplicaSet" | "StatefulSet" => {
                let selector: Option<_> = from_value(object["spec"]["selector"].clone())?;
                workloads.set_controller(uid, Some(label_selector(selector.as_ref())));
            }
            "ReplicationController" => {
                let selector =
                    ReplicationController::from_value(&object)?.spec.and_then(|spec| spec.selector);
                workloads.set_controller(uid, selector.as_ref().map(equal_labels));
            }
            "StorageClass" => storage.set_class(&key.name, Some(decode(&object)?), nodes),
            "CSIDriver" => _ = storage.drivers.insert(key.name.to_string(), decode(&object)?),
            "CSIStorageCapacity" => _ = storage.capacities.insert(key, decode(&object)?),
            "VolumeAttachment" => {
                storage.set_attachment(&VolumeAttachment::from_value(&object)?, true, nodes)
            }
            "DeviceClass" => _ = devices.classes.insert(key.name.to_string(), decode(&object)?),
            "DeviceTaintRule" => _ = devices.taint_rules.insert(key.name.to_string(), decode(&object)?),
            "ResourceSlice" => devices.set_slice(&key.name, Some(decode(&object)?)),
            "ResourceClaim" => devices.set_claim(&key, Some(decode(&object)?)),
            "PodGroup" => _ = groups.insert(key, decode(&object)?),
            _ => {}
        }
        Ok(())
    }

    pub fn remove_pod(&mut self, uid: &str) {
        self.cluster.remove_pod(uid);
    }

    /// Decides for a pod and applies the decision: the pod takes its node, and victims leave at once.
    pub fn schedule(&mut self, pod: Arc<Pod>) -> Placement {
        let pod = PodInfo::new(pod);
        let placement = self.decide_info(&pod);
        if let Placement::Preemption(_, victims) = &placement {
            victims.iter().for_each(|victim| self.remove_pod(victim));
        }
        if let Placement::Node(node) | Placement::Preemption(node, _) = &placement {
            self.cluster.put_pod(node, pod);
        }
        placement
    }

    /// Decides for a pod without changing the state.
    pub fn decide(&self, pod: Arc<Pod>) -> Placement {
        self.decide_info(&PodInfo::new(pod))
    }

    /// Returns the feasible nodes that have the highest score for a pod.
    pub fn best_nodes(&self, pod: Arc<Pod>) -> Vec<String> {
        let best = |attempt: Attempt| {
            let filters = Filters::new(attempt).ok()?;
            let fit = filters.run();
            let totals = score::totals(&filters, &fit);
            let best =
                fit.feasible.iter().zip(&totals).filter(|(_, total)| Some(*total) == totals.iter().max());
            Some(best.map(|(node, _)| self.cluster.node_name(*node).to_owned()).collect())
        };
        self.attempt(&PodInfo::new(pod), best).flatten().unwrap_or_default()
    }

    pub fn decision(&self, pod: &PodInfo) -> Decision {
        let step = self.attempt(pod, |attempt| decide(attempt, Timestamp::now(), &mut Trace::default()));
        let no_profile = || Failure::new(Plugin::NodeName, format!("no profile {}", pod.scheduler_name()));
        step.map_or_else(|| Decision::Unschedulable(no_profile()), |step| step.expect("no extender is asked"))
    }

    fn decide_info(&self, pod: &PodInfo) -> Placement {
        match self.decision(pod) {
            Decision::Preempt { node, victims, .. } => {
                Placement::Preemption(node, victims.iter().map(|victim| victim.uid().to_owned()).collect())
            }
            Decision::Unschedulable(failure) => Placement::Pending(failure.message),
            Decision::Bind(node) | Decision::BindVolumes { node, .. } => Placement::Node(node),
            other => Placement::Pending(format!("{other:?}")),
        }
    }

    fn attempt<T>(&self, pod: &PodInfo, run: impl FnOnce(Attempt) -> T) -> Option<T> {
        let profile = self.config.profile(pod.scheduler_name())?;
        Some(run(Attempt { cluster: &self.cluster, profile, pod, answers: &Answers::new(&[], pod) }))
    }
}

fn decode<K: FromJson>(object: &Value) -> Result<Arc<K>, serde_json::Error> {
    K::from_value(object).map(Arc::new)
}
