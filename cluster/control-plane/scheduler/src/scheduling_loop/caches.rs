//! Caches of the API objects that decisions depend on.

use client::{Api, Cache, newer_kinds::DeviceTaintRule};
use k8s_openapi::api::{
    apps::v1::{ReplicaSet, StatefulSet},
    core::v1::{
        Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, ReplicationController, Service,
    },
    policy::v1::PodDisruptionBudget,
    resource::v1::{DeviceClass, ResourceClaim, ResourceSlice},
    scheduling::v1alpha2::PodGroup,
    storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment},
};

/// One cache per kind, each with all objects of the cluster.
#[derive(Clone)]
pub struct Caches {
    pub pods: Cache<Pod>,
    pub nodes: Cache<Node>,
    pub namespaces: Cache<Namespace>,
    pub claims: Cache<PersistentVolumeClaim>,
    pub volumes: Cache<PersistentVolume>,
    pub classes: Cache<StorageClass>,
    pub csi_nodes: Cache<CSINode>,
    pub attachments: Cache<VolumeAttachment>,
    pub drivers: Cache<CSIDriver>,
    pub capacities: Cache<CSIStorageCapacity>,
    pub budgets: Cache<PodDisruptionBudget>,
    pub device_classes: Cache<DeviceClass>,
    pub resource_claims: Cache<ResourceClaim>,
    pub resource_slices: Cache<ResourceSlice>,
    pub device_taint_rules: Cache<DeviceTaintRule>,
    pub services: Cache<Service>,
    pub replica_sets: Cache<ReplicaSet>,
    pub stateful_sets: Cache<StatefulSet>,
    pub replication_controllers: Cache<ReplicationController>,
    pub groups: Cache<PodGroup>,
}

impl Caches {
    pub(crate) fn start(client: &kube::Client) -> Self {
        Self {
            pods: Cache::start(Api::all(client.clone())),
            nodes: Cache::start(Api::all(client.clone())),
            namespaces: Cache::start(Api::all(client.clone())),
            claims: Cache::start(Api::all(client.clone())),
            volumes: Cache::start(Api::all(client.clone())),
            classes: Cache::start(Api::all(client.clone())),
            csi_nodes: Cache::start(Api::all(client.clone())),
            attachments: Cache::start(Api::all(client.clone())),
            drivers: Cache::start(Api::all(client.clone())),
            budgets: Cache::start(Api::all(client.clone())),
            device_classes: Cache::start(Api::all(client.clone())),
            resource_claims: Cache::start(Api::all(client.clone())),
            resource_slices: Cache::start(Api::all(client.clone())),
            device_taint_rules: Cache::start(Api::all(client.clone())),
            capacities: Cache::start(Api::all(client.clone())),
            services: Cache::start(Api::all(client.clone())),
            replica_sets: Cache::start(Api::all(client.clone())),
            stateful_sets: Cache::start(Api::all(client.clone())),
            replication_controllers: Cache::start(Api::all(client.clone())),
            groups: Cache::start(Api::all(client.clone())),
        }
    }
}
