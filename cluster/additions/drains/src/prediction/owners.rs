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

    /// Returns false for a pod below the partition of its StatefulSet, which keeps an earlier template.
    pub fn has_template_for(&self, pod: &PodInfo) -> bool {
        let partition = self.of_pod(pod)["spec"]["updateStrategy"]["rollingUpdate"]["partition"].as_u64();
        let ordinal = pod.key.name.rsplit('-').next().and_then(|ordinal| ordinal.parse().ok());
        partition <= ordinal
    }

    /// Counts the eviction of a Job's pod as a failure. Returns whether the Job then gives up.
    pub fn fails_with(&mut self, pod: &PodInfo) -> bool {
        let owner = controller(pod).and_then(|owner| self.controllers.get_mut(&owner.uid));
        let Some(job) = owner.filter(|owner| owner["kind"] == "Job") else { return false };
        let list = |list: &Value| list.as_array().cloned().unwrap_or_default();
        let rule = list(&job["spec"]["podFailurePolicy"]["rules"]).into_iter().find(|rule| {
            list(&rule["onPodConditions"]).iter().any(|condition| condition["type"] == "DisruptionTarget")
        });
        match rule.as_ref().and_then(|rule| rule["action"].as_str()) {
            Some("Ignore") => false,
            Some("FailJob" | "FailIndex") => true,
            _ => {
                let failed = job["status"]["failed"].as_u64().unwrap_or(0) + 1;
                job["status"]["failed"] = failed.into();
                let limit = job["spec"]["backoffLimit"].as_u64();
                limit.is_some_and(|limit| failed > limit) || job["spec"]["backoffLimitPerIndex"] == 0
            }
        }
    }
}

/// Returns the reference to a pod's controller.
pub(super) fn controller(pod: &PodInfo) -> Option<&OwnerReference> {
    pod.pod.owner_references().iter().find(|owner| owner.controller == Some(true))
}
