//! Controllers and namespaces of pods, and their settings for evictions.

use crate::state::{ClusterState, pod_info::PodInfo};
use api::annotations::REPLACE_BEFORE_EVICTION;
use client::ObjectKey;
use k8s_openapi::{api::core::v1::Volume, apimachinery::pkg::apis::meta::v1::OwnerReference};
use kube::ResourceExt;
use serde_json::Value;
use std::collections::HashMap;

#[derive(Default)]
pub(super) struct Owners {
    /// Built-in controllers by uid.
    controllers: HashMap<String, Value>,
    namespaces: HashMap<String, Value>,
}

impl Owners {
    /// Keeps an object if it is a controller or a namespace.
    pub fn add(&mut self, object: &Value) {
        let (map, key) = match object["kind"].as_str().unwrap_or_default() {
            "Namespace" => (&mut self.namespaces, "name"),
            "Deployment" | "ReplicaSet" | "StatefulSet" | "ReplicationController" | "Job" => {
                (&mut self.controllers, "uid")
            }
            _ => return,
        };
        map.insert(object["metadata"][key].as_str().unwrap_or_default().to_owned(), object.clone());
    }

    /// Returns the pod's controller; null unless it is of a built-in kind.
    pub fn of_pod(&self, pod: &PodInfo) -> &Value {
        controller(pod).and_then(|own| self.controllers.get(&own.uid)).unwrap_or(&Value::Null)
    }

    /// Returns whether the eviction of a ready pod first starts its replacement. `by_default`: the setting of the servers.
    pub fn replaces_first(&self, pod: &PodInfo, cluster: &ClusterState, by_default: bool) -> bool {
        let owners = self.of_pod(pod)["metadata"]["ownerReferences"].as_array().into_iter().flatten();
        let mut owners = owners.filter_map(|own| self.controllers.get(own["uid"].as_str()?));
        let Some(deployment) = owners.find(|own| own["kind"] == "Deployment") else { return false };
        let mut scopes = [deployment].into_iter().chain(self.namespaces.get(pod.namespace()));
        let setting = scopes.find_map(|own| own["metadata"]["annotations"][REPLACE_BEFORE_EVICTION].as_str());
        let strategy = &deployment["spec"]["strategy"];
        let surge = &strategy["rollingUpdate"]["maxSurge"];
        let is_exclusive = |volume: &Volume| {
            let key = volume
                .persistent_volume_claim
                .as_ref()
                .map(|own| ObjectKey::new(pod.namespace(), &*own.claim_name));
            let claim = key.and_then(|key| cluster.storage.claim(&key)?.spec.as_ref());
            let mut modes = claim.into_iter().flat_map(|spec| spec.access_modes.iter().flatten());
            modes.any(|mode| mode.starts_with("ReadWriteOnce"))
                || volume.iscsi.as_ref().is_some_and(|disk| disk.read_only != Some(true))
        };
        setting.map_or(by_default, |value| value == "true")
            && !(strategy["type"] == "Recreate" || surge == 0 || surge == "0%")
            && !pod.spec().volumes.iter().flatten().any(is_exclusive)
    }
}

/// Returns the reference to a pod's controller.
pub(super) fn controller(pod: &PodInfo) -> Option<&OwnerReference> {
    pod.pod.owner_references().iter().find(|owner| owner.controller == Some(true))
}
