//! Reasons why a pod stays on a drained node. `kubectl drain` waits until the object of each evicted pod is gone.

use api::accessors::Conditions;
use api::meta::{FOREGROUND, ORPHAN};
use jiff::Timestamp;
use kube::ResourceExt;
use rules::{
    eviction::{JOB_FINALIZER, Refusal},
    volume_transfer::MOVE_FINALIZER,
};
use scheduler::state::ClusterState;
use scheduler::state::pod_info::PodInfo;

/// Time after a pod's grace period in which the built-in controllers remove their finalizers.
const FINALIZER_MARGIN_S: i64 = 60;

pub(super) fn budget(refusal: Refusal) -> String {
    match refusal {
        Refusal::Several(names) => format!("it has more than one budget: pdb/{}", names.join(", pdb/")),
        Refusal::Unprocessed(name) => format!("pdb/{name} has not counted its pods, and allows no eviction"),
        Refusal::Exhausted { name, healthy, desired, .. } if healthy > desired => {
            format!("pdb/{name} cannot count its pods, and allows no eviction")
        }
        Refusal::Exhausted { name, healthy, desired, .. } => {
            format!("pdb/{name} needs {desired} of its pods ready, and {healthy} would be")
        }
    }
}

/// Names the finalizers of a pod. Those of the built-in controllers count only if they are overdue.
pub(super) fn finalizers(pod: &PodInfo, now: Timestamp) -> Option<String> {
    let deadline = pod.pod.metadata.deletion_timestamp.as_ref();
    let is_overdue = deadline.is_some_and(|time| now.duration_since(time.0).as_secs() > FINALIZER_MARGIN_S);
    let names = pod.pod.finalizers().iter().map(String::as_str);
    let names: Vec<_> = names
        .filter(|name| is_overdue || ![JOB_FINALIZER, MOVE_FINALIZER, FOREGROUND, ORPHAN].contains(name))
        .collect();
    (!names.is_empty()).then(|| format!("its deletion waits for the finalizer {}", names.join(" and ")))
}

/// Says so if the node cannot confirm that a pod has stopped.
pub(super) fn unreachable_node(cluster: &ClusterState, node: &str) -> Option<String> {
    let ready = cluster.nodes.object(cluster.nodes.registered_id(node)?).condition("Ready")?;
    (ready.status == "Unknown").then(|| format!("its deletion waits for {node}, which is unreachable"))
}
