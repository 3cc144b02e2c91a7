//! Controllers of pods.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::ResourceExt;
use scheduler::state::pod_info::PodInfo;
use serde_json::Value;
use std::collections::HashMap;

#[derive(Default)]
pub(super) struct Owners {
    /// Built-in controllers by uid.
    controllers: HashMap<String, Value>,
}

impl Owners {
    /// Keeps an object if it is a controller.
    pub fn add(&mut self, object: &Value) {
        let kind = object["kind"].as_str().unwrap_or_default();
        if matches!(kind, "ReplicaSet" | "StatefulSet" | "ReplicationController" | "Job") {
            self.controllers
                .insert(object["metadata"]["uid"].as_str().unwrap_or_default().to_owned(), object.clone());
        }
    }

    /// Returns the pod's controller; null unless it is of a built-in kind.
    pub fn of_pod(&self, pod: &PodInfo) -> &Value {
        controller(pod).and_then(|owner| self.controllers.get(&owner.uid)).unwrap_or(&Value::Null)
    }
}

/// Returns the reference to a pod's controller.
pub(super) fn controller(pod: &PodInfo) -> Option<&OwnerReference> {
    pod.pod.owner_references().iter().find(|owner| owner.controller == Some(true))
}
