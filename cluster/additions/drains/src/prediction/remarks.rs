//! Data that an evicted pod loses or leaves behind, and the options of `kubectl drain` that accept this.

use super::owners::controller;
use client::ObjectKey;
use k8s_openapi::api::core::v1::Volume;
use rules::volumes::{fits_node, volume_name};
use scheduler::state::ClusterState;
use scheduler::state::pod_info::PodInfo;

/// Returns the options that the eviction of a running pod needs.
pub(super) fn drain_options(pod: &PodInfo) -> Vec<&'static str> {
    let has_empty_dir = pod.spec().volumes.iter().flatten().any(|volume| volume.empty_dir.is_some());
    let is_bare = controller(pod).is_none();
    [has_empty_dir.then_some("--delete-emptydir-data"), is_bare.then_some("--force")]
        .into_iter()
        .flatten()
        .collect()
}

/// Returns a phrase for each volume whose data does not follow the pod from the node `drained`.
pub(super) fn losses(pod: &PodInfo, cluster: &ClusterState, drained: &str) -> Vec<String> {
    let is_local = |claim: &str| {
        let claim = cluster.storage.claim(&ObjectKey::new(pod.namespace(), claim));
        claim.and_then(|claim| cluster.storage.volume(volume_name(claim))).is_some_and(|volume| {
            let fitting =
                cluster.nodes.registered.iter().filter(|id| fits_node(volume, cluster.nodes.object(**id)));
            fitting.map(|id| cluster.node_name(*id)).eq([drained])
        })
    };
    let loss = |volume: &Volume| {
        let name = &volume.name;
        let claim = volume.persistent_volume_claim.as_ref().map(|source| &source.claim_name);
        match claim {
            Some(claim) => is_local(claim).then(|| format!("pvc/{claim} is a local volume of {drained}")),
            None if volume.empty_dir.is_some() => Some(format!("the data of the emptyDir {name} is lost")),
            None if volume.ephemeral.is_some() => {
                Some(format!("the data of the ephemeral volume {name} is lost"))
            }
            None => {
                volume.host_path.as_ref().map(|source| format!("the hostPath {} stays behind", source.path))
            }
        }
    };
    pod.spec().volumes.iter().flatten().filter_map(loss).collect()
}
