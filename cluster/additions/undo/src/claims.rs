//! Finds the claims of a workload that were deleted apart from it. Its pods must not come back without their data.

use std::ops::Range;

use api::json::{Value, int, items, text};
use api::{Status, meta};

use crate::cluster::Cluster;
use crate::object::ObjectName;
use crate::select::is_users_deletion;

/// Number of replicas whose claims are looked at.
const MAX_REPLICAS: usize = 500;
const VOLUME_PATHS: [&str; 3] =
    ["spec.volumes", "spec.template.spec.volumes", "spec.jobTemplate.spec.template.spec.volumes"];

/// Returns the claims that the pods of an object use.
pub(crate) fn used_by(object: &Value) -> Vec<ObjectName> {
    let volumes = VOLUME_PATHS.iter().flat_map(|path| items(object, path));
    let names =
        volumes.map(|volume| text(volume, "persistentVolumeClaim.claimName")).filter(|name| !name.is_empty());
    let names = names.map(str::to_owned).chain(of_replicas(object, ordinals(object)));
    names.map(|name| ObjectName::claim(meta::namespace(object), &name)).collect()
}

/// Returns the names of the claims of some replicas of a StatefulSet.
pub(crate) fn of_replicas(set: &Value, ordinals: impl Iterator<Item = i64>) -> Vec<String> {
    let templates = items(set, "spec.volumeClaimTemplates");
    let claims = |ordinal| {
        templates
            .iter()
            .map(move |template| format!("{}-{}-{ordinal}", meta::name(template), meta::name(set)))
    };
    ordinals.take(MAX_REPLICAS).flat_map(claims).collect()
}

pub(crate) fn ordinals(set: &Value) -> Range<i64> {
    let start = int(set, "spec.ordinals.start").unwrap_or(0);
    start..start.saturating_add(int(set, "spec.replicas").unwrap_or(1))
}

/// Returns the command that restores a claim.
pub(crate) fn command(claim: &ObjectName) -> String {
    format!("trireme undo -n {} pvc/{}", claim.namespace, claim.name)
}

/// Returns the command that brings back the data of a claim, if the claim is gone or was replaced since the time `since`.
pub(crate) async fn missing_data(
    cluster: &Cluster,
    claim: &ObjectName,
    workload: &Value,
    since: &str,
) -> Result<Option<String>, Status> {
    let (current, history) = match futures::try_join!(cluster.find(claim), cluster.history(claim)) {
        // This user could not restore the claim either.
        Err(status) if status.code == 403 => return Ok(None),
        found => found?,
    };
    let last = items(&history, "items").iter().find(|entry| is_users_deletion(entry));
    let last = last.filter(|entry| text(entry, "time") >= text(workload, "metadata.creationTimestamp"));
    let volume = last.map_or("", |entry| text(entry, "before.spec.volumeName"));
    let is_replacement = |now: &Value| {
        text(now, "spec.volumeName") != volume && text(now, "metadata.creationTimestamp") >= since
    };
    Ok(match current.filter(|now| !meta::is_deleting(now)) {
        _ if volume.is_empty() => None,
        None => Some(command(claim)),
        Some(now) => is_replacement(&now).then(|| command(claim) + " --swap-volumes"),
    })
}
