//! Controllers and namespaces of pods, and their settings for evictions.

use crate::state::{ClusterState, pod_info::PodInfo};
use api::replacement::{exclusion, is_enabled};
use client::{ObjectKey, ToValue};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::ResourceExt;
use serde::Serialize;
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
        let deployment = untyped(deployment);
        let sources =
            pod.spec().volumes.iter().flatten().filter_map(|own| own.persistent_volume_claim.as_ref());
        let claims = sources
            .filter_map(|own| cluster.storage.claim(&ObjectKey::new(pod.namespace(), &*own.claim_name)));
        let claims: Vec<_> = claims.map(|claim| untyped(claim.to_value())).collect();
        is_enabled(&deployment, &untyped(self.namespaces.get(pod.namespace())), by_default) == Ok(true)
            && exclusion(&deployment, &untyped(pod.pod.to_value()), &claims).is_none()
    }
}

fn untyped(object: impl Serialize) -> api::json::Value {
    api::json::to_value(object).expect("an API object is JSON")
}

/// Returns the reference to a pod's controller.
pub(super) fn controller(pod: &PodInfo) -> Option<&OwnerReference> {
    pod.pod.owner_references().iter().find(|owner| owner.controller == Some(true))
}
