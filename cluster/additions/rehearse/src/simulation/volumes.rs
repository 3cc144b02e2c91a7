//! Provisions a volume for any StorageClass, deletes released volumes, and lets the moves of local volumes succeed.

use api::json::{Value, from_value, get, has, json, text, to_value};
use api::meta;
use api::well_known::{HOSTNAME_LABEL, TRANSFER_ANNOTATION, ZONE_LABEL};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use registry::storage::View;
use rules::volume_transfer::{Phase, Transfer, set_node};
use rules::volumes::{LOCAL_PROVISIONER, NO_PROVISIONER, PROVISIONED_BY, SELECTED_NODE, class_of_claim};

use super::write::Write;
use crate::objects::{CLASSES, NODES, VOLUMES, is_present, read, uid};

/// Parts of the names of provisioners whose volumes are on one node.
const NODE_LOCAL: [&str; 3] = ["local", "hostpath", "lvm"];

/// Returns the creation of a volume for a claim that waits for its provisioner.
pub fn provision(view: &View, claim: &Value) -> Option<Write> {
    let name = format!("pvc-{}", uid(claim));
    if !is_present(claim)
        || !text(claim, "spec.volumeName").is_empty()
        || view.get(&format!("{VOLUMES}{name}")).is_some()
    {
        return None;
    }
    let typed: PersistentVolumeClaim = from_value(claim.clone()).ok()?;
    let class = read(view, &format!("{CLASSES}{}", class_of_claim(&typed)));
    let provisioner = class["provisioner"].as_str().filter(|name| *name != NO_PROVISIONER)?;
    let node = read(
        view,
        &format!("{NODES}{}", get(claim, "metadata.annotations")[SELECTED_NODE].as_str().unwrap_or_default()),
    );
    if node.is_null() && class["volumeBindingMode"] == "WaitForFirstConsumer" {
        return None;
    }
    let mut spec = json!({
        "accessModes": claim["spec"]["accessModes"], "capacity": get(claim, "spec.resources.requests"), "volumeMode": claim["spec"]["volumeMode"],
        "storageClassName": meta::name(&class), "persistentVolumeReclaimPolicy": class["reclaimPolicy"],
        "claimRef": {"kind": "PersistentVolumeClaim", "namespace": meta::namespace(claim), "name": meta::name(claim), "uid": uid(claim)},
    });
    let label =
        if NODE_LOCAL.iter().any(|part| provisioner.contains(part)) { HOSTNAME_LABEL } else { ZONE_LABEL };
    if let Some(value) = get(&node, "metadata.labels").get(label) {
        let term = json!({"matchExpressions": [{"key": label, "operator": "In", "values": [value]}]});
        spec["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [term]}});
    }
    match provisioner {
        LOCAL_PROVISIONER if has(&spec, "nodeAffinity") => {
            spec["local"] = json!({"path": format!("/simulated/{name}")})
        }
        // The name of a CSI driver has no slash.
        _ if provisioner.contains('/') => spec["hostPath"] = json!({"path": format!("/simulated/{name}")}),
        _ => spec["csi"] = json!({"driver": provisioner, "volumeHandle": name}),
    }
    let metadata = json!({"name": name, "annotations": {PROVISIONED_BY: provisioner}});
    Some(Write::create(
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}),
    ))
}

pub fn step(view: &View, volume: &Value) -> Option<Write> {
    let annotations = get(volume, "metadata.annotations");
    let phase = text(volume, "status.phase");
    let is_reclaimed = annotations[PROVISIONED_BY].is_string()
        && volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete";
    if is_present(volume) && phase == "Released" && is_reclaimed {
        return Some(Write::delete(volume, None));
    }
    annotations.get(TRANSFER_ANNOTATION).and_then(|_| next_phase(view, volume))
}

/// Takes a transfer towards its end, once the scheduler has chosen its node.
fn next_phase(view: &View, volume: &Value) -> Option<Write> {
    let mut typed: PersistentVolume = from_value(volume.clone()).ok()?;
    let transfer = Transfer::read(&typed).filter(|transfer| !transfer.has_ended())?;
    let target = transfer.target()?;
    let phase = match transfer.phase {
        Phase::Committed => Phase::Done,
        Phase::Prepared => {
            set_node(&mut typed, &from_value(read(view, &format!("{NODES}{}", target.node))).ok()?);
            typed.spec.as_mut()?.local.as_mut()?.path = format!("/simulated/{}", target.directory);
            Phase::Committed
        }
        _ => Phase::Prepared,
    };
    transfer.enter(phase, "simulated", jiff::Timestamp::now()).write(&mut typed);
    let next = to_value(typed).ok()?;
    Some(Write::patch(
        volume,
        json!({"metadata": {"annotations": next["metadata"]["annotations"]}, "spec": next["spec"]}),
    ))
}
