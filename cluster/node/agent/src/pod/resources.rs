//! Compute resources that the node has allocated to a pod, and the progress of its in-place resize.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};

use super::spec;

/// Resources of a pod: its own `resources`, and those of each container by name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AllocatedResources {
    pub pod: Option<ResourceRequirements>,
    pub containers: BTreeMap<String, ResourceRequirements>,
}

impl AllocatedResources {
    pub fn of_pod(pod: &Pod) -> AllocatedResources {
        let s = spec::spec(pod);
        let all = s.containers.iter().chain(s.init_containers.iter().flatten());
        AllocatedResources {
            pod: s.resources.clone(),
            containers: all.map(|c| (c.name.clone(), c.resources.clone().unwrap_or_default())).collect(),
        }
    }

    /// Returns `pod` with these resources.
    pub fn put_into(&self, pod: &Pod) -> Pod {
        let mut pod = pod.clone();
        let Some(s) = &mut pod.spec else { return pod };
        s.resources.clone_from(&self.pod);
        for c in s.containers.iter_mut().chain(s.init_containers.iter_mut().flatten()) {
            if let Some(allocated) = self.containers.get(&c.name) {
                c.resources = Some(allocated.clone());
            }
        }
        pod
    }
}

/// Progress of a pod's resize.
#[derive(Clone, Debug, Default)]
pub struct Resize {
    /// Newest version of the object, while the node has not allocated the resources that it requests.
    pub requested: Option<Arc<Pod>>,
    /// Condition `PodResizePending`: the node has not enough free resources for the request.
    pub pending: Option<ResizeCondition>,
    /// Condition `PodResizeInProgress`: allocated, but not yet applied everywhere.
    pub in_progress: Option<ResizeCondition>,
    /// Resources for which the pod's cgroup was created or last updated.
    pub applied: AllocatedResources,
    /// An update of the cgroups is running.
    pub applying: bool,
    pub retry_at: Option<Timestamp>,
}

/// Content of a resize condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResizeCondition {
    pub reason: Option<&'static str>,
    pub message: Option<String>,
    /// Generation of the object that requested the resize.
    pub generation: Option<i64>,
}
