//! The requests for the object of a step. A dry run sends the same ones as the execution.

use std::collections::HashMap;
use std::time::Duration;

use api::Status;
use api::json::{Value, copy, json, members, set, text};

use super::compare::{content, difference};
use super::prepare::is_automatic;
use super::step::{Action, Step};
use crate::cluster::{Cluster, Polling};
use crate::managers::{RESTORE, UNDO, has_manager, restoring};
use crate::object::uid;

/// Maximum time to wait until the servers use a restored definition or quota.
const SETTLE_WAIT: Duration = Duration::from_secs(60);

/// Sends the request that creates the object. `options` are parameters, each with a leading `&`.
pub(super) async fn post(cluster: &Cluster, step: &Step, options: &str) -> Result<Value, Status> {
    let collection = step.name.collection_path(text(&step.object, "apiVersion"));
    let mut path = format!("{collection}?fieldManager={}{options}", restoring(&step.old_uid));
    if !step.name.namespace.is_empty() && !step.namespace_uid.is_empty() {
        path = format!("{path}&namespaceUID={}", step.namespace_uid);
    }
    cluster.send("POST", &path, Some(&step.object)).await
}

pub(super) fn exceeds_quota(status: &Status) -> bool {
    status.code == 403 && status.message.contains("exceeded quota")
}

/// Creates the object, and returns it.
pub(super) async fn create(cluster: &Cluster, step: &Step) -> Result<Value, Status> {
    let polling = Polling::new(SETTLE_WAIT);
    // A quota counts a swapped-out object until its controller has seen the deletion.
    let is_early = |status: &Status| {
        status.is_unknown_path() || (step.action != Action::Create && exceeds_quota(status))
    };
    let status = loop {
        match post(cluster, step, "").await {
            Ok(created) => return Ok(created),
            Err(status) if is_early(&status) && polling.pause().await => {}
            Err(status) => break status,
        }
    };
    // Only this refusal shows that the namespace is the right one.
    let is_taken = status.reason == "AlreadyExists" && !step.name.is_namespace() && step.volume.is_none();
    match cluster.get(&step.path()).await? {
        // The response to an earlier attempt was lost.
        Some(now) if has_manager(&now, &restoring(&step.old_uid)) => Ok(now),
        Some(now) if is_taken && is_automatic(&step.name, &now) => {
            replace(cluster, step, uid(&now), &content(&step.name, &now), "").await
        }
        Some(now) if is_taken && difference(&step.name, &step.object, &now).is_none() => Ok(now),
        _ => Err(status),
    }
}

/// Waits until a quota is enforced. Admission reads its limits from the status, which a controller writes.
pub(super) async fn await_enforcement(cluster: &Cluster, step: &Step) -> Result<(), Status> {
    let is_enforced = |quota: &Value| {
        members(quota, "spec.hard").all(|(name, limit)| quota["status"]["hard"].get(name) == Some(limit))
    };
    let polling = Polling::new(SETTLE_WAIT);
    while step.name.is_core("resourcequotas") && !is_enforced(&cluster.send("GET", &step.path(), None).await?)
    {
        polling.pause_or(|| "the controllers do not enforce it yet".to_owned()).await?;
    }
    Ok(())
}

/// Overwrites the object, if it has the expected UID and content.
pub(super) async fn replace(
    cluster: &Cluster,
    step: &Step,
    expected_uid: &str,
    expected: &Value,
    options: &str,
) -> Result<Value, Status> {
    let edit = |now: &Value| {
        let is_expected = [expected, &content(&step.name, &step.object)].contains(&&content(&step.name, now));
        if uid(now) != expected_uid || !is_expected {
            return Err(changed(step));
        }
        let mut next = step.object.clone();
        for path in ["metadata.resourceVersion", "metadata.finalizers", "metadata.ownerReferences", "status"]
        {
            copy(now, &mut next, path);
        }
        if step.name.is_claim() {
            copy(now, &mut next, "spec.volumeName");
        }
        Ok(next)
    };
    Ok(cluster.update(&step.path(), &format!("fieldManager={UNDO}{options}"), edit).await?.1)
}

pub(super) fn changed(step: &Step) -> Status {
    Status::conflict(
        &step.name.group,
        &step.name.resource,
        &step.name.name,
        "it has changed since the plan was made",
    )
}

/// Sets the owners and the old field managers. `new_uids` has an entry for each object of the plan, by its old UID.
pub(super) async fn finish(
    cluster: &Cluster,
    step: &Step,
    uid: &str,
    new_uids: &HashMap<&str, Option<&str>>,
) -> Result<(), Status> {
    let mut owners = step.owners.clone();
    owners.retain_mut(|owner| match new_uids.get(text(owner, "uid")).copied() {
        Some(Some(uid)) => {
            set(owner, "uid", uid);
            true
        }
        // The garbage collector would delete an object whose owner has not come back.
        Some(None) => false,
        None => true,
    });
    let path = format!("{}?fieldManager={RESTORE}", step.path());
    if !owners.is_empty() {
        cluster
            .send("PATCH", &path, Some(&json!({ "metadata": { "uid": uid, "ownerReferences": owners } })))
            .await?;
    }
    let patch = json!({ "metadata": { "uid": uid, "managedFields": step.managers } });
    cluster.send("PATCH", &path, Some(&patch)).await.map(drop)
}
