//! Local volumes: moves and restores in progress, and data that is lost with its node.

use anyhow::Result;
use api::accessors::Conditions;
use k8s_openapi::api::core::v1::PersistentVolume;
use rules::volume_transfer::{Transfer, awaits_first_data, place_of};

use super::answer::Answer;
use super::objects::{Lookup, NODE, Object, Objects, VOLUME, text};
use crate::transfers::describe;

/// Returns the answer for a claim whose volume is in a transfer or out of reach. `None` also if the user may not read volumes.
pub fn examine(objects: &Objects, claim: &Object) -> Result<Option<Answer>> {
    let name = match text(&claim["spec"]["volumeName"]) {
        "" if claim["spec"]["dataSourceRef"].is_object() => format!("pvc-{}", claim.uid()),
        name => name.to_owned(),
    };
    let Lookup::Found(object) = objects.get(VOLUME, "", &name)? else { return Ok(None) };
    let volume: PersistentVolume = object.decode()?;
    let command = |verb: &str| format!("trireme volume {verb} -n {} {}", claim.namespace(), claim.name());
    match Transfer::read(&volume) {
        Some(transfer) if !transfer.has_ended() => {
            let help = format!("Wait: {}. To give up: {}", command("list"), command("cancel"));
            return Ok(Some(Answer::held_up(claim, format!("waits for its {}", describe(&transfer)), help)));
        }
        Some(transfer) if awaits_first_data(&volume) => {
            let help = format!("Remove the cause, and try again: {} --in-place", command("restore"));
            return Ok(Some(Answer::held_up(claim, format!("has no data: {}", describe(&transfer)), help)));
        }
        _ => {}
    }
    let Some(place) = place_of(&volume).filter(|_| claim["status"]["phase"] == "Bound") else {
        return Ok(None);
    };
    let problem = match objects.get(NODE, "", &place.node)? {
        Lookup::Missing => "is not in the cluster",
        Lookup::Found(node) if node.condition_with("Ready", "Unknown").is_some() => "is unreachable",
        Lookup::Found(_) if objects.lacks_data(&object)? => "does not have its data",
        Lookup::Found(_) | Lookup::Forbidden(_) => return Ok(None),
    };
    let cause = format!("is a local volume of the node {}, which {problem}", place.node);
    let restore = format!("trireme volume restore --node {}", place.node);
    let help = format!("If the disk is lost permanently, restore the volume: {restore}");
    Ok(Some(Answer::held_up(claim, cause, help)))
}
