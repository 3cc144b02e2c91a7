//! Effects of the transfer of a local volume on the pods that use it.

use crate::state::{ClusterState, pod_info::PodInfo};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PodSpec, Toleration};
use kube::ResourceExt;
use rules::{
    volume_transfer::{Phase, Transfer, asks_for_backup},
    volumes::{is_bound, volume_name},
};

/// Returns why no pod may start with the claim yet.
pub(super) fn reason_to_wait(claim: &PersistentVolumeClaim, cluster: &ClusterState) -> Option<String> {
    let waits = match is_bound(claim) {
        true => transfer(claim, cluster).is_some_and(|own| own.is_open() && own.phase >= Phase::Stopping),
        false => asks_for_backup(claim),
    };
    waits.then(|| {
        format!("persistentvolumeclaim \"{}\" waits for its data to be moved or restored", claim.name_any())
    })
}

/// Returns the pod's spec with a toleration of the cordon, if a transfer has stopped its predecessor and then failed.
pub(crate) fn spec_for_return(pod: &PodInfo, cluster: &ClusterState) -> Option<PodSpec> {
    let mut transfers = pod.claims.iter().filter_map(|key| transfer(cluster.storage.claim(key)?, cluster));
    transfers.any(|own| own.pods_return).then(|| {
        let mut spec = pod.spec().clone();
        spec.tolerations.get_or_insert_default().push(Toleration {
            key: Some("node.kubernetes.io/unschedulable".to_owned()),
            operator: Some("Exists".to_owned()),
            ..Toleration::default()
        });
        spec
    })
}

fn transfer(claim: &PersistentVolumeClaim, cluster: &ClusterState) -> Option<Transfer> {
    Transfer::read(cluster.storage.volume(volume_name(claim))?)
}
