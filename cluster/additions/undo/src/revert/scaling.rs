//! Checks the undo of a change of replicas, if a StatefulSet deletes its claims when it is scaled down.

use api::json::{Value, has, items, text};
use api::{Status, meta};

use crate::claims::{self, of_replicas, ordinals};
use crate::cluster::Cluster;
use crate::object::ObjectName;

/// Fails if pods would return without their data. Returns a warning if claims are going to be deleted.
pub(super) async fn check(
    cluster: &Cluster,
    before: &Value,
    after: &Value,
    changes: &[Value],
) -> Result<Option<String>, Status> {
    let mut commands = Vec::new();
    for name in deleted_claims(after, before) {
        let claim = ObjectName::claim(meta::namespace(before), &name);
        let is_doomed = |claim: Value| {
            meta::is_deleting(&claim)
                || items(&claim, "metadata.ownerReferences").iter().any(|owner| text(owner, "kind") == "Pod")
        };
        if cluster.find(&claim).await?.is_none_or(is_doomed) {
            commands.push(claims::command(&claim));
        }
    }
    // A later change may have scaled it up again, with empty volumes.
    let first_scaling = changes.iter().rfind(|change| has(change, "after.spec.replicas"));
    if let Some(change) = first_scaling.filter(|_| commands.is_empty() && deletes_claims(after)) {
        for claim in claims::used_by(after) {
            commands.extend(claims::missing_data(cluster, &claim, after, text(change, "time")).await?);
        }
    }
    if !commands.is_empty() {
        return Err(Status::bad_request(format!(
            "that change deletes claims, so the pods would get empty volumes. Use kubectl scale for that, or first run: {}",
            commands.join("; ")
        )));
    }
    let deleted = deleted_claims(before, after);
    Ok((!deleted.is_empty())
        .then(|| format!("The StatefulSet then deletes the claims {}.", deleted.join(", "))))
}

/// Returns the names of the claims that are deleted when the object changes.
fn deleted_claims(from: &Value, to: &Value) -> Vec<String> {
    if !deletes_claims(to) {
        return Vec::new();
    }
    let (old, new) = (ordinals(from), ordinals(to));
    let removed = (old.start..old.end.min(new.start)).chain(old.start.max(new.end)..old.end);
    of_replicas(from, removed)
}

fn deletes_claims(set: &Value) -> bool {
    text(set, "spec.persistentVolumeClaimRetentionPolicy.whenScaled") == "Delete"
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::json::json;

    #[test]
    fn claims_go_with_their_ordinals() {
        let set = |start: i64, replicas: i64, policy: &str| {
            json!({ "metadata": { "name": "db" }, "spec": { "ordinals": { "start": start }, "replicas": replicas,
                "persistentVolumeClaimRetentionPolicy": { "whenScaled": policy },
                "volumeClaimTemplates": [{ "metadata": { "name": "d" } }] } })
        };
        for (to, expected) in [
            (set(0, 1, "Delete"), "d-db-1 d-db-2"),
            (set(1, 3, "Delete"), "d-db-0"),
            (set(0, 5, "Delete"), ""),
            (set(0, 0, "Retain"), ""),
        ] {
            assert_eq!(deleted_claims(&set(0, 3, "Delete"), &to).join(" "), expected);
        }
    }
}
