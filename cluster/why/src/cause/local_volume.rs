//! Local volumes: moves and restores in progress, and data that is lost with its node.

use anyhow::Result;
use k8s_openapi::api::core::v1::PersistentVolume;
use rules::volume_backups::{NAMESPACE, VolumeBackup, VolumeRecord, record_name};
use rules::volume_transfer::{Transfer, awaits_first_data, place_of};

use super::answer::Answer;
use super::objects::{CONFIG_MAP, Lookup, NODE, Object, Objects, VOLUME, text};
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
        Lookup::Found(node) if node.condition("Ready", "Unknown").is_some() => "is unreachable",
        Lookup::Found(_) if objects.lacks_data(&object)? => "does not have its data",
        Lookup::Found(_) | Lookup::Forbidden(_) => return Ok(None),
    };
    let cause = format!("is a local volume of the node {}, which {problem}", place.node);
    Ok(Some(Answer::held_up(claim, cause, remedy(objects, claim, &name, &place.node)?)))
}

fn remedy(objects: &Objects, claim: &Object, volume: &str, node: &str) -> Result<String> {
    let restore = |backup: &str| {
        format!("If the disk is lost permanently, restore {backup}: trireme volume restore --node {node}")
    };
    let record = match objects.get(CONFIG_MAP, NAMESPACE, &record_name(volume))? {
        Lookup::Found(map) => VolumeRecord::from_config_map(&map.decode()?).ok(),
        Lookup::Missing => Some(VolumeRecord::default()),
        Lookup::Forbidden(_) => None,
    };
    let is_own = |backup: &&VolumeBackup| claim["metadata"]["namespace"] == backup.namespace.as_str();
    Ok(match record.as_ref().map(|record| record.backups.iter().find(is_own)) {
        Some(Some(backup)) => restore(&format!("the backup of {}", backup.at.strftime("%F %H:%M UTC"))),
        // A restored volume can use the backup of its original.
        Some(None) if claim["spec"]["dataSourceRef"].is_null() && volume.starts_with("pvc-") => {
            "The volume has no backup. Bring its disk back, or delete the claim and its pods to start with an empty volume".to_owned()
        }
        _ => restore("its backup, if it has one"),
    })
}
