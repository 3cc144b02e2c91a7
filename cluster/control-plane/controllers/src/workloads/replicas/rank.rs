//! Ranking of pods for deletion when there are too many.

use crate::common::{
    objects::{creation_time, uid},
    pods::{is_ready, node_name, phase, ready_since, restart_count},
};
use api::accessors::Annotated;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use std::{cmp::Reverse, collections::HashMap, sync::Arc};

/// Annotation with which users set the deletion cost of a pod.
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// Returns `pods` in the order of deletion. Criteria, in this order: unassigned before assigned; Pending, Unknown,
/// Running; not ready before ready; lower deletion cost; more `related` pods on the same node; more recently
/// ready, then created (compared in powers of two, so that it is not always the youngest); more restarts.
pub(crate) fn rank(pods: &[Arc<Pod>], related: &[Arc<Pod>], now: Timestamp) -> Vec<Arc<Pod>> {
    let mut pods_by_node: HashMap<&str, usize> = HashMap::new();
    for pod in related.iter().filter(|pod| crate::common::pods::is_active(pod)) {
        if let Some(node) = node_name(pod) {
            *pods_by_node.entry(node).or_default() += 1;
        }
    }
    let mut ranked = pods.to_vec();
    ranked.sort_by_cached_key(|pod| {
        let cost = pod.metadata.annotation(DELETION_COST).and_then(|c| c.parse::<i32>().ok()).unwrap_or(0);
        let neighbours = node_name(pod).and_then(|node| pods_by_node.get(node)).copied().unwrap_or(0);
        (
            (node_name(pod).is_some(), phase_rank(pod), is_ready(pod), cost),
            Reverse(neighbours),
            (
                ready_since(pod).map(|since| age_class(since, now)),
                Reverse((restart_count(pod), sidecar_restart_count(pod))),
            ),
            (age_class(creation_time(&pod.metadata), now), uid(&pod.metadata).to_owned()),
        )
    });
    ranked
}

/// Returns the highest restart count of the pod's sidecars.
fn sidecar_restart_count(pod: &Pod) -> i32 {
    let is_sidecar = |name: &str| {
        let mut containers = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
        containers.any(|one| one.name == name && one.restart_policy.as_deref() == Some("Always"))
    };
    let statuses = pod.status.iter().flat_map(|status| status.init_container_statuses.iter().flatten());
    statuses.filter(|one| is_sidecar(&one.name)).map(|one| one.restart_count).max().unwrap_or(0)
}

fn phase_rank(pod: &Pod) -> u8 {
    match phase(pod) {
        "Pending" => 0,
        "Unknown" => 1,
        _ => 2,
    }
}

/// Binary logarithm of the age in nanoseconds, which gives the classes of Kubernetes.
fn age_class(since: Timestamp, now: Timestamp) -> u32 {
    now.duration_since(since).as_nanos().checked_ilog2().map_or(0, |log| log + 1)
}

#[cfg(test)]
mod tests {
    use crate::testing::at;

    #[test]
    fn ages_have_the_classes_of_kubernetes() {
        let classes = [-1, 0, 35, 68, 69].map(|age_s| super::age_class(at(0), at(age_s)));
        assert_eq!(classes, [0, 0, 36, 36, 37]);
    }
}
