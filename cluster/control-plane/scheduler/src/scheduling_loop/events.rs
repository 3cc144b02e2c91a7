//! Watch events of objects other than pods: each updates the cluster state, and wakes the pods that it may make schedulable.

use super::SchedulingLoop;
use crate::{
    plugin_set::{Plugin, PluginSet},
    plugins::volumes::provisioning_failure,
    queue::Event,
    state::{
        pod_info::PodInfo,
        selector::{equal_labels, label_selector},
        storage,
    },
};
use api::selector::LabelSelector;
use client::{Change, ObjectKey};
use k8s_openapi::api::{
    apps::v1::{ReplicaSet, StatefulSet},
    core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, ReplicationController, Service},
    policy::v1::PodDisruptionBudget,
    resource::v1::{DeviceClass, ResourceClaim, ResourceSlice},
    scheduling::v1alpha2::PodGroup,
    storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment},
};
use kube::{Resource, ResourceExt};
use rules::{
    resource_claims::{allocation, claim_names},
    volume_space::{awaited_node, promising_nodes},
    volumes::{claim_ref, volume_name},
};
use tokio::time::Instant;

const VOLUME_PLUGINS: PluginSet = PluginSet::new(&[
    Plugin::VolumeRestrictions,
    Plugin::NodeVolumeLimits,
    Plugin::VolumeBinding,
    Plugin::VolumeZone,
]);

impl SchedulingLoop {
    pub(super) fn on_node(&mut self, change: &Change<Node>) {
        let Some(node) = &change.new else {
            self.cluster.remove_node(&change.key.name);
            // Its domains may be gone, and a pod that waits for it has to go elsewhere.
            let plugins = [
                Plugin::PodTopologySpread,
                Plugin::InterPodAffinity,
                Plugin::DefaultPreemption,
                Plugin::GangScheduling,
            ];
            return self.wake("NodeDelete", PluginSet::new(&plugins));
        };
        if self.cluster.put_node(node.clone()) {
            self.queue.wake_all(Instant::now(), if change.old.is_some() { "NodeUpdate" } else { "NodeAdd" });
        }
    }

    pub(super) fn on_namespace(&mut self, change: &Change<Namespace>) {
        if self
            .cluster
            .set_namespace(&change.key.name, change.new.as_ref().map(|namespace| namespace.labels()))
        {
            self.wake("NamespaceUpdate", Plugin::InterPodAffinity);
        }
    }

    pub(super) fn on_claim(&mut self, change: &Change<PersistentVolumeClaim>) {
        self.cluster.storage.set_claim(&change.key, change.new.clone(), &mut self.cluster.nodes);
        let uses = |pod: &PodInfo| pod.claims.contains(&change.key);
        let failure = change.new.as_ref().and_then(|new| provisioning_failure(change.old.as_deref(), new));
        if let Some(reason) = failure {
            for pod in self.queue.take_volume_failures(Instant::now(), uses) {
                self.on_volume_failure(&pod, &reason);
            }
        }
        self.queue.wake(Instant::now(), "PersistentVolumeClaimUpdate", VOLUME_PLUGINS, uses);
        // A claim that gives up its node without a volume frees space there.
        let has_no_space =
            |claim: &PersistentVolumeClaim| awaited_node(claim).is_none() && volume_name(claim).is_empty();
        if change.old.as_deref().and_then(awaited_node).is_some()
            && change.new.as_deref().is_none_or(has_no_space)
        {
            self.wake("PersistentVolumeClaimUpdate", Plugin::VolumeBinding);
        }
    }

    pub(super) fn on_volume(&mut self, change: &Change<PersistentVolume>) {
        self.cluster.storage.set_volume(&change.key.name, change.new.clone(), &mut self.cluster.nodes);
        // A local volume that leaves a node frees space there.
        let nodes = change.new.as_deref().map(promising_nodes).unwrap_or_default();
        if change
            .old
            .as_deref()
            .is_some_and(|old| promising_nodes(old).iter().any(|node| !nodes.contains(node)))
        {
            self.wake("PersistentVolumeUpdate", Plugin::VolumeBinding);
        }
        self.track_transfer(&change.key.name);
        let Some(volume) = &change.new else { return };
        // A bound volume is relevant only to the pods of its claim.
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        let claim = claim_ref(volume).map(|claim| ObjectKey::new(text(&claim.namespace), text(&claim.name)));
        let uses = |pod: &PodInfo| claim.as_ref().is_none_or(|claim| pod.claims.contains(claim));
        self.queue.wake(Instant::now(), "PersistentVolumeUpdate", VOLUME_PLUGINS, uses);
    }

    pub(super) fn on_class(&mut self, change: &Change<StorageClass>) {
        self.cluster.storage.set_class(&change.key.name, change.new.clone(), &mut self.cluster.nodes);
        self.wake("StorageClassUpdate", VOLUME_PLUGINS);
    }

    pub(super) fn on_csi_node(&mut self, change: &Change<CSINode>) {
        self.cluster.storage.set_csi_node(&change.key.name, change.new.clone(), &mut self.cluster.nodes);
        self.wake("CSINodeUpdate", Plugin::NodeVolumeLimits);
    }

    pub(super) fn on_attachment(&mut self, change: &Change<VolumeAttachment>) {
        for (attachment, exists) in [(&change.old, false), (&change.new, true)] {
            if let Some(attachment) = attachment {
                self.cluster.storage.set_attachment(attachment, exists, &mut self.cluster.nodes);
            }
        }
        if change.new.is_none() {
            self.wake("VolumeAttachmentDelete", Plugin::NodeVolumeLimits);
        }
    }

    pub(super) fn on_driver(&mut self, change: &Change<CSIDriver>) {
        storage::set(&mut self.cluster.storage.drivers, &change.key.name, change.new.clone());
        self.wake("CSIDriverUpdate", PluginSet::new(&[Plugin::VolumeBinding, Plugin::NodeVolumeLimits]));
    }

    pub(super) fn on_capacity(&mut self, change: &Change<CSIStorageCapacity>) {
        match &change.new {
            Some(capacity) => self.cluster.storage.capacities.insert(change.key.clone(), capacity.clone()),
            None => self.cluster.storage.capacities.remove(&change.key),
        };
        self.wake("CSIStorageCapacityUpdate", Plugin::VolumeBinding);
    }

    pub(super) fn on_budget(&mut self, change: &Change<PodDisruptionBudget>) {
        self.cluster.workloads.set_budget(&change.key, change.new.as_deref(), &self.cluster.pods);
    }

    pub(super) fn on_device_class(&mut self, change: &Change<DeviceClass>) {
        match &change.new {
            Some(class) => self.cluster.devices.classes.insert(change.key.name.to_string(), class.clone()),
            None => self.cluster.devices.classes.remove(&*change.key.name),
        };
        self.wake("DeviceClassUpdate", Plugin::DynamicResources);
        let may_use_it = |pod: &PodInfo| pod.extended_claim.is_some();
        self.queue.wake(Instant::now(), "DeviceClassUpdate", Plugin::NodeResourcesFit.into(), may_use_it);
    }

    pub(super) fn on_device_taint_rule(&mut self, change: &Change<client::newer_kinds::DeviceTaintRule>) {
        let rules = &mut self.cluster.devices.taint_rules;
        let name = change.key.name.to_string();
        match &change.new {
            Some(rule) => rules.insert(name, rule.clone()),
            None => rules.remove(&name),
        };
        self.wake("DeviceTaintRuleUpdate", Plugin::DynamicResources);
    }

    pub(super) fn on_resource_slice(&mut self, change: &Change<ResourceSlice>) {
        self.cluster.devices.set_slice(&change.key.name, change.new.clone());
        self.wake("ResourceSliceUpdate", Plugin::DynamicResources);
    }

    pub(super) fn on_resource_claim(&mut self, change: &Change<ResourceClaim>) {
        let old = self.cluster.devices.claim(&change.key).and_then(allocation);
        let frees_devices = old.is_some() && old != change.new.as_deref().and_then(allocation);
        self.cluster.devices.set_claim(&change.key, change.new.clone());
        self.wake_claim_users(frees_devices, |name| name == &*change.key.name);
    }

    /// Wakes the pods that have a changed ResourceClaim; all pods with claims if devices have become free.
    pub(super) fn wake_claim_users(&mut self, frees_devices: bool, has_changed: impl Fn(&str) -> bool) {
        let is_affected = |pod: &PodInfo| {
            let extended = pod.extended_claim.as_ref().map(|key| &*key.name);
            frees_devices || claim_names(&pod.pod).chain(extended).any(&has_changed)
        };
        self.queue.wake(Instant::now(), "ResourceClaimUpdate", Plugin::DynamicResources.into(), is_affected);
    }

    pub(super) fn on_service(&mut self, change: &Change<Service>) {
        let selector = change.new.as_ref().and_then(|service| service.spec.as_ref()?.selector.as_ref());
        self.cluster.workloads.set_service(&change.key, selector, &self.cluster.pods);
    }

    pub(super) fn on_replica_set(&mut self, change: &Change<ReplicaSet>) {
        self.on_controller(change, |set| Some(label_selector(Some(&set.spec.as_ref()?.selector))));
    }

    pub(super) fn on_stateful_set(&mut self, change: &Change<StatefulSet>) {
        self.on_controller(change, |set| Some(label_selector(Some(&set.spec.as_ref()?.selector))));
    }

    pub(super) fn on_replication_controller(&mut self, change: &Change<ReplicationController>) {
        self.on_controller(change, |controller| {
            Some(equal_labels(controller.spec.as_ref()?.selector.as_ref()?))
        });
    }

    fn on_controller<K: Resource>(&mut self, change: &Change<K>, selector: fn(&K) -> Option<LabelSelector>) {
        if let Some(uid) = change.old.as_ref().and_then(|old| old.uid()) {
            self.cluster.workloads.set_controller(uid, None);
        }
        if let Some(new) = &change.new {
            self.cluster.workloads.set_controller(new.uid().unwrap_or_default(), selector(new));
        }
    }

    pub(super) fn on_group(&mut self, change: &Change<PodGroup>) {
        match &change.new {
            Some(group) => self.cluster.groups.insert(change.key.clone(), group.clone()),
            None => self.cluster.groups.remove(&change.key),
        };
        // The spec of a group never changes.
        if change.old.as_ref().map(|old| old.uid()) != change.new.as_ref().map(|new| new.uid()) {
            self.queue.wake_group(&change.key, Instant::now(), "PodGroupAdd");
        }
    }

    fn wake(&mut self, event: Event, plugins: impl Into<PluginSet>) {
        self.queue.wake(Instant::now(), event, plugins.into(), |_| true);
    }
}
