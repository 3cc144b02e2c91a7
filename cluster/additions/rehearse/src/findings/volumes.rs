//! Claims and volumes that are deleted.

use api::json::{Value, text};

use crate::changes::Changes;
use crate::objects::{CLAIMS, Name, VOLUMES, controller_of, is_present, read, uid};

pub fn find(changes: &Changes) -> Vec<(Name, String)> {
    let mut found = Vec::new();
    let lost_claims = Vec::from_iter(changes.written(CLAIMS).filter(|claim| claim.is_lost()));
    for claim in lost_claims.iter().filter(|claim| !is_ephemeral(&claim.old)) {
        let when = if uid(&claim.new) == uid(&claim.old) {
            "is marked for deletion, which ends when no pod uses it"
        } else {
            "is deleted"
        };
        found.push((Name::from_object(&claim.old), format!("{when}. {}", fate_of_data(changes, &claim.old))));
    }
    for volume in changes.written(VOLUMES).filter(|volume| volume.is_lost()) {
        if lost_claims.iter().all(|claim| uid(&claim.old) != text(&volume.old, "spec.claimRef.uid")) {
            let policy = text(&volume.last, "spec.persistentVolumeReclaimPolicy");
            let message = format!(
                "is deleted. It has {}, and the reclaim policy {policy}",
                text(&volume.old, "spec.capacity.storage")
            );
            found.push((Name::from_object(&volume.old), message));
        }
    }
    found
}

/// Returns whether a claim is meant to be deleted with its pod.
fn is_ephemeral(claim: &Value) -> bool {
    controller_of(claim).is_some_and(|owner| owner["kind"] == "Pod")
}

fn fate_of_data(changes: &Changes, claim: &Value) -> String {
    let name = text(claim, "spec.volumeName");
    let key = format!("{VOLUMES}{name}");
    let [old, new] = [&changes.before, &changes.after].map(|view| read(view, &key));
    let size = text(&old, "spec.capacity.storage");
    if old.is_null() {
        "It has no volume".to_owned()
    } else if is_present(&new) && new["spec"]["persistentVolumeReclaimPolicy"] != "Delete" {
        format!("Its volume {name} ({size}) is retained")
    } else {
        format!("Its volume {name} ({size}) is deleted, too")
    }
}
