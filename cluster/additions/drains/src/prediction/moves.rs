//! Moves of local volumes that an eviction requests. A move is assumed to succeed if it gets a node.

use super::{objects::DrainObjects, owners::Owners};
use crate::moves::{Hold, decide_moves};
use api::well_known::TRANSFER_ANNOTATION;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;
use rules::{
    volume_transfer::{Phase, Transfer, set_node},
    volumes::{claim_ref, volume_name},
};
use scheduler::{
    simulator::Simulator,
    state::{ClusterState, pod_info::PodInfo},
    transfers::{NoTarget, place},
};
use serde_json::json;
use std::sync::Arc;

/// Moves the volumes for which the eviction of the pod waits. Returns a phrase for each.
pub(super) fn take_along(
    simulator: &mut Simulator,
    objects: &mut DrainObjects,
    owners: &Owners,
    pod: &Arc<PodInfo>,
    now: Timestamp,
) -> Result<Vec<String>, NoTarget> {
    let Simulator { cluster, config } = simulator;
    let Ok(moves) = decide_moves(&*objects, &pod.key.to_string(), objects.pod(pod), now);
    match moves.hold {
        Hold::None => return Ok(Vec::new()),
        Hold::Failed(reason) => return Err(NoTarget(reason)),
        _ => {}
    }
    for record in &moves.records {
        let Some(mut volume) = cluster.storage.volume(&record.volume).map(|stored| (**stored).clone()) else {
            continue;
        };
        record.write(&mut volume);
        put(cluster, objects, volume);
    }
    let claims = pod.claims.iter().filter_map(|key| cluster.storage.claim(key));
    let own: Vec<_> = claims.map(|claim| volume_name(claim).to_owned()).collect();
    let is_pinned = |pod: &PodInfo| owners.of_pod(pod)["spec"]["template"]["spec"]["nodeName"].is_string();
    let mut remarks = Vec::new();
    for name in own.iter().chain(moves.records.iter().map(|record| &record.volume)) {
        let Some(volume) = cluster.storage.volume(name) else { continue };
        let Some(transfer) = Transfer::read(volume).filter(Transfer::is_open) else { continue };
        let placed = match transfer.phase {
            Phase::Placing => {
                place(cluster, config, &[], &is_pinned, &transfer, now).map_err(|NoTarget(reason)| {
                    NoTarget(format!("{} cannot move: {reason}", describe(volume, pod)))
                })?
            }
            _ => vec![PersistentVolume::clone(volume)],
        };
        for mut volume in placed {
            let node = Transfer::read(&volume).and_then(|transfer| transfer.to_node).unwrap_or_default();
            let Some(id) = cluster.nodes.registered_id(&node) else { continue };
            set_node(&mut volume, cluster.nodes.object(id));
            volume.annotations_mut().remove(TRANSFER_ANNOTATION);
            let claim = describe(&volume, pod);
            remarks.push(format!("its eviction waits until {claim} has moved to {node}"));
            put(cluster, objects, volume);
            if own.contains(name) {
                cluster.nominate(&node, pod.clone());
            }
        }
    }
    Ok(remarks)
}

fn put(cluster: &mut ClusterState, objects: &mut DrainObjects, volume: PersistentVolume) {
    objects.add(json!(volume).into());
    cluster.storage.set_volume(&volume.name_any(), Some(Arc::new(volume)), &mut cluster.nodes);
}

/// Names the claim of a volume, with its namespace unless that is the pod's.
fn describe(volume: &PersistentVolume, pod: &PodInfo) -> String {
    let claim = claim_ref(volume).cloned().unwrap_or_default();
    let place = claim.namespace.filter(|namespace| namespace != pod.namespace());
    format!(
        "pvc/{}{}",
        claim.name.unwrap_or_default(),
        place.map(|name| format!(" in {name}")).unwrap_or_default()
    )
}
