//! Quality of service: the cgroup and OOM settings that follow from a pod's class and resources. Pure.

use std::collections::BTreeMap;

use api::formats::quantity::Quantity;
use api::pods::resources::PodResources;
pub use api::pods::resources::QosClass as Class;
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as QuantityText;

use super::spec;

/// Returns the QoS class of a pod.
pub fn class(pod: &Pod) -> Class {
    PodResources::from(pod).qos_class()
}

/// Returns the parent cgroup of the pods in a class, below the agent's cgroup.
pub fn parent_cgroup(class: Class) -> &'static str {
    match class {
        Class::Guaranteed => "kubepods",
        Class::Burstable => "kubepods/burstable",
        Class::BestEffort => "kubepods/besteffort",
    }
}

fn milli(list: Option<&BTreeMap<String, QuantityText>>, resource: &str) -> Option<i64> {
    list?.get(resource).map(|text| Quantity::from(text).milli_value())
}

fn limit(resources: Option<&ResourceRequirements>, resource: &str) -> Option<i64> {
    milli(resources?.limits.as_ref(), resource).filter(|limit| *limit > 0)
}

/// Request of a container for `resource`, in thousandths. Defaults to the limit.
pub fn request_milli(c: &Container, resource: &str) -> Option<i64> {
    let resources = c.resources.as_ref()?;
    let request = milli(resources.requests.as_ref(), resource).or_else(|| limit(Some(resources), resource));
    request.filter(|request| *request > 0)
}

/// Limit of a container for `resource`, in thousandths.
pub fn limit_milli(c: &Container, resource: &str) -> Option<i64> {
    limit(c.resources.as_ref(), resource)
}

/// Limit of a container, or else of its pod, for `resource`, in thousandths.
pub fn effective_limit_milli(pod: &Pod, c: &Container, resource: &str) -> Option<i64> {
    inherited_limit_milli(spec::spec(pod).resources.as_ref(), c, resource)
}

/// Limit of a container, or else that in the pod-level resources, for `resource`, in thousandths.
pub fn inherited_limit_milli(
    pod_level: Option<&ResourceRequirements>,
    c: &Container,
    resource: &str,
) -> Option<i64> {
    limit_milli(c, resource).or_else(|| limit(pod_level, resource))
}

/// `oom_score_adj` of a container: the larger its memory request, relative to the machine's memory, the later it is
/// killed.
pub fn oom_score_adj(pod: &Pod, c: &Container, machine_memory: u64) -> i32 {
    if spec::spec(pod).priority_class_name.as_deref() == Some("system-node-critical") {
        return -997;
    }
    match class(pod) {
        Class::Guaranteed => -997,
        Class::BestEffort => 1000,
        Class::Burstable => {
            let capacity = machine_memory.max(1);
            let share = unallocated_memory_share(pod);
            let score = |bytes: i64| (1000 - i128::from(bytes) * 1000 / i128::from(capacity)) as i64;
            let own = score(memory_request(c) + share);
            // A sidecar is killed no earlier than the main containers.
            let main = spec::spec(pod).containers.iter().map(memory_request).min();
            let main = main.filter(|_| is_sidecar_of(pod, c)).map(|least| score(least + share));
            own.min(main.unwrap_or(own)).clamp(3, 999) as i32
        }
    }
}

fn is_sidecar_of(pod: &Pod, c: &Container) -> bool {
    spec::is_sidecar(c) && spec::spec(pod).init_containers.iter().flatten().any(|i| i.name == c.name)
}

fn memory_request(c: &Container) -> i64 {
    request_milli(c, "memory").unwrap_or(0) / 1000
}

/// Returns each container's share of the pod-level memory request beyond the sum of the containers' requests.
fn unallocated_memory_share(pod: &Pod) -> i64 {
    let s = spec::spec(pod);
    let pod_level = s.resources.as_ref().and_then(|r| milli(r.requests.as_ref(), "memory"));
    let Some(pod_level) = pod_level.filter(|request| *request > 0) else { return 0 };
    let allocated = PodResources::from(pod).container_requests().get("memory").map_or(0, Quantity::value);
    let containers = s.containers.len() + s.init_containers.iter().flatten().count();
    (pod_level / 1000 - allocated) / containers.max(1) as i64
}

/// CPU shares for a request of `milli` thousandths of a CPU; at least 2.
pub fn cpu_shares(milli: i64) -> u64 {
    ((milli.max(0) as u64).saturating_mul(1024) / 1000).clamp(2, 262_144)
}

/// CPU quota in microseconds per period of 100 ms; at least 1 ms.
pub fn cpu_quota(milli: i64) -> i64 {
    (milli * 100).max(1000)
}
