//! Watch events: each updates the cluster state, and wakes the pods that it may make schedulable.

use super::SchedulingLoop;
use crate::{
    plan::{depends_on_other_pods, may_make_schedulable},
    resources::releases_resources,
    storage::claim_key,
    volumes::provisioning_failure,
};
use client::{
    Change,
    resource_claims::{allocation, claim_names, entries},
    volumes::claims_of,
};
use k8s_openapi::api::{
    core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod},
    policy::v1::PodDisruptionBudget,
    resource::v1::{DeviceClass, ResourceClaim, ResourceSlice},
    storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment},
};
use std::sync::Arc;
use tokio::time::Instant;

impl SchedulingLoop {
    pub(super) fn on_node(&mut self, change: &Change<Node>) {
        match &change.new {
            Some(node) => {
                self.cluster.put_node(node.clone());
                if may_make_schedulable(change.old.as_deref(), node) {
                    self.queue.requeue_all(Instant::now());
                }
            }
            None => self.cluster.remove_node(&change.key.name),
        }
    }

    pub(super) fn on_namespace(&mut self, change: &Change<Namespace>) {
        let name = change.key.name.to_string();
        match &change.new {
            Some(namespace) => {
                let labels = namespace.metadata.labels.clone().unwrap_or_default();
                if self.cluster.namespaces.insert(name, labels.clone()) != Some(labels) {
                    self.queue.requeue_all(Instant::now());
                }
            }
            None => {
                self.cluster.namespaces.remove(&name);
            }
        }
    }

    pub(super) fn on_pod(&mut self, change: &Change<Pod>) {
        let now = Instant::now();
        let old_uid = change.old.as_ref().and_then(|pod| pod.metadata.uid.clone());
        let new_uid = change.new.as_ref().and_then(|pod| pod.metadata.uid.clone());
        if let Some(uid) = old_uid.filter(|uid| Some(uid) != new_uid.as_ref()) {
            self.remove_pod(&uid, now);
        }
        let (Some(pod), Some(uid)) = (&change.new, new_uid) else { return };
        let spec = pod.spec.as_ref();
        let node = spec.and_then(|spec| spec.node_name.as_deref()).filter(|name| !name.is_empty());
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending");
        match node {
            _ if matches!(phase, "Succeeded" | "Failed") => self.remove_pod(&uid, now),
            Some(node) => {
                self.queue.remove(&uid);
                self.cluster.put_pod(node, pod.clone());
                let frees_room =
                    self.cluster.nominated.remove(&uid).is_some_and(|(nominated, _)| nominated != node);
                if frees_room || change.old.as_ref().is_some_and(|old| releases_resources(old, pod)) {
                    self.queue.requeue_all(now);
                } else if is_placed_differently(change.old.as_deref(), pod) {
                    self.queue.requeue(now, depends_on_other_pods);
                }
            }
            None if pod.metadata.deletion_timestamp.is_some() => self.remove_pod(&uid, now),
            None if self.is_schedulable(pod) => self.add_pending(uid, pod, now),
            None => {}
        }
    }

    pub(super) fn on_claim(&mut self, change: &Change<PersistentVolumeClaim>) {
        let claim = change.latest();
        match &change.new {
            Some(claim) => self.cluster.storage.claims.insert(claim_key(claim), claim.clone()),
            None => self.cluster.storage.claims.remove(&claim_key(claim)),
        };
        let (namespace, name) = (&claim.metadata.namespace, &claim.metadata.name);
        let uses =
            |pod: &Pod| pod.metadata.namespace == *namespace && claims_of(pod).any(|c| Some(c) == *name);
        let failure = change.new.as_ref().and_then(|new| provisioning_failure(change.old.as_deref(), new));
        let Some(reason) = failure else {
            return self.queue.requeue(Instant::now(), uses);
        };
        for pod in self.queue.take_volume_failures(Instant::now(), uses) {
            self.on_volume_failure(&pod, &reason);
        }
    }

    /// Releases the resources reserved for a pod whose volumes were not provisioned, and reports the reason.
    pub(super) fn on_volume_failure(&mut self, pod: &Arc<Pod>, reason: &str) {
        self.cluster.remove_pod(pod.metadata.uid.as_deref().unwrap_or(""));
        self.report_failure(pod, "Unschedulable", format!("binding volumes: {reason}"));
        self.queue.requeue_all(Instant::now());
    }

    pub(super) fn on_csi_node(&mut self, change: &Change<CSINode>) {
        let name = change.key.name.to_string();
        match &change.new {
            Some(node) => self.cluster.storage.csi_nodes.insert(name, node.clone()),
            None => self.cluster.storage.csi_nodes.remove(&name),
        };
        self.queue.requeue(Instant::now(), |pod| claims_of(pod).next().is_some());
    }

    pub(super) fn on_attachment(&mut self, change: &Change<VolumeAttachment>) {
        let name = change.key.name.to_string();
        if let Some(attachment) = &change.new {
            self.cluster.storage.attachments.insert(name, attachment.clone());
            return;
        }
        self.cluster.storage.attachments.remove(&name);
        self.queue.requeue(Instant::now(), |pod| claims_of(pod).next().is_some());
    }

    pub(super) fn on_driver(&mut self, change: &Change<CSIDriver>) {
        let name = change.key.name.to_string();
        match &change.new {
            Some(driver) => self.cluster.storage.drivers.insert(name, driver.clone()),
            None => self.cluster.storage.drivers.remove(&name),
        };
        self.queue.requeue(Instant::now(), |pod| claims_of(pod).next().is_some());
    }

    pub(super) fn on_capacity(&mut self, change: &Change<CSIStorageCapacity>) {
        let key = (change.key.namespace.to_string(), change.key.name.to_string());
        match &change.new {
            Some(capacity) => self.cluster.storage.capacities.insert(key, capacity.clone()),
            None => self.cluster.storage.capacities.remove(&key),
        };
        self.queue.requeue(Instant::now(), |pod| claims_of(pod).next().is_some());
    }

    pub(super) fn on_volume(&mut self, change: &Change<PersistentVolume>) {
        let name = change.key.name.to_string();
        match &change.new {
            Some(volume) => self.cluster.storage.volumes.insert(name, volume.clone()),
            None => self.cluster.storage.volumes.remove(&name),
        };
        // A bound volume is relevant only to the pods of its claim. Later changes of it are covered by the claim's
        // events; the first is not, because the claim's event may have arrived before.
        let claim_ref = change.new.as_ref().and_then(|volume| client::volumes::claim_ref(volume));
        let uses = |pod: &Pod| match claim_ref {
            None => claims_of(pod).next().is_some(),
            Some(r) => pod.metadata.namespace == r.namespace && claims_of(pod).any(|c| Some(c) == r.name),
        };
        if change.new.is_some() && (claim_ref.is_none() || change.old.is_none()) {
            self.queue.requeue(Instant::now(), uses);
        }
    }

    pub(super) fn on_class(&mut self, change: &Change<StorageClass>) {
        let name = change.key.name.to_string();
        match &change.new {
            Some(class) => self.cluster.storage.classes.insert(name, class.clone()),
            None => self.cluster.storage.classes.remove(&name),
        };
        self.queue.requeue(Instant::now(), |pod| claims_of(pod).next().is_some());
    }

    pub(super) fn on_budget(&mut self, change: &Change<PodDisruptionBudget>) {
        match &change.new {
            Some(budget) => self.cluster.budgets.insert(change.key.clone(), budget.clone()),
            None => self.cluster.budgets.remove(&change.key),
        };
    }

    pub(super) fn on_device_class(&mut self, change: &Change<DeviceClass>) {
        match &change.new {
            Some(class) => self.cluster.devices.classes.insert(change.key.name.to_string(), class.clone()),
            None => self.cluster.devices.classes.remove(&*change.key.name),
        };
        self.queue.requeue(Instant::now(), |pod| !entries(pod).is_empty());
    }

    pub(super) fn on_resource_slice(&mut self, change: &Change<ResourceSlice>) {
        self.cluster.devices.set_slice(&change.key.name, change.new.clone());
        self.queue.requeue(Instant::now(), |pod| !entries(pod).is_empty());
    }

    pub(super) fn on_resource_claim(&mut self, change: &Change<ResourceClaim>) {
        let old = self.cluster.devices.claim(&change.key).and_then(allocation);
        let frees_devices = old.is_some() && old != change.new.as_deref().and_then(allocation);
        self.cluster.devices.set_claim(&change.key, change.new.clone());
        self.queue.requeue(Instant::now(), |pod| {
            claim_names(pod).any(|name| frees_devices || name == &*change.key.name)
        });
    }

    /// Queues a pod without a node. One that an earlier leader has nominated keeps its nomination.
    fn add_pending(&mut self, uid: String, pod: &Arc<Pod>, now: Instant) {
        let node = match self.queue.contains(&uid) {
            true => self.cluster.nominated.remove(&uid).map(|(node, _)| node),
            false => pod.status.as_ref().and_then(|status| status.nominated_node_name.clone()),
        };
        self.cluster.nominated.extend(node.map(|node| (uid, (node, pod.clone()))));
        self.queue.put(pod.clone(), now);
    }

    /// Removes a pod that was deleted or has terminated. Its resources may make other pods schedulable.
    fn remove_pod(&mut self, uid: &str, now: Instant) {
        self.queue.remove(uid);
        self.cluster.preempted.remove(uid);
        let was_nominated = self.cluster.nominated.remove(uid).is_some();
        if self.cluster.remove_pod(uid) || was_nominated {
            self.queue.requeue_all(now);
        }
    }

    /// Returns whether the pod is for this scheduler and has no scheduling gates.
    fn is_schedulable(&self, pod: &Pod) -> bool {
        let spec = pod.spec.as_ref();
        let scheduler = spec.and_then(|spec| spec.scheduler_name.as_deref()).unwrap_or("default-scheduler");
        let gated =
            spec.and_then(|spec| spec.scheduling_gates.as_ref()).is_some_and(|gates| !gates.is_empty());
        scheduler == self.scheduler_name && !gated
    }
}

/// Returns whether pod affinity or topology spread constraints of other pods may now be satisfied: the pod was bound, its
/// labels changed, or it terminates.
fn is_placed_differently(old: Option<&Pod>, new: &Pod) -> bool {
    let placement = |pod: &Pod| {
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.clone());
        (node, pod.metadata.labels.clone(), pod.metadata.deletion_timestamp.is_some())
    };
    old.is_none_or(|old| placement(old) != placement(new))
}
