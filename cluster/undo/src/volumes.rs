//! Brings back the volume of a deleted claim.

use std::time::{Duration, Instant};

use api::Status;
use api::annotations::{DATA_REQUESTED, DATA_RESTORED, RESTORE_DATA};
use api::json::{Value, json};
use api::meta;
use api::value::{ensure, items, text};
use rules::volumes::PROVISIONED_BY;

use crate::cluster::{Cluster, ObjectName, POLL_INTERVAL};
use crate::prepare::prepare;

const LOCAL_PROVISIONER: &str = "trireme.io/local-path";
/// Maximum time to wait for the end of a volume's deletion, and again for the answer of its node.
const WAIT_LIMIT: Duration = Duration::from_secs(20);

/// State of the volume of a claim that is about to be created.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Volume {
    /// It exists with its data, and is reserved for the claim.
    Reserved,
    /// Its data is gone, for this reason.
    Lost(String),
    /// Its data may still come back. The claim has to wait for it.
    Unknown(String),
}

/// Reserves the old volume for the deleted `claim`. `current`: the UID of the claim of that name, if there is one. `saved`: the volumes of a backup.
pub(super) async fn restore(cluster: &Cluster, claim: &Value, current: &str, saved: &[Value]) -> Volume {
    let name = ObjectName::core("persistentvolumes", "", text(claim, "spec.volumeName"));
    let outcome = try_restore(cluster, &name, claim, current, saved).await;
    outcome.unwrap_or_else(|status| Volume::Unknown(status.message))
}

async fn try_restore(
    cluster: &Cluster,
    name: &ObjectName,
    claim: &Value,
    current: &str,
    saved: &[Value],
) -> Result<Volume, Status> {
    let path = name.path("v1");
    let mut last = None;
    let existing = wait_while(cluster, &path, |volume| {
        last = Some(volume.clone());
        is_about_to_go(volume, claim, current)
    });
    match existing.await? {
        Some(volume) if is_about_to_go(&volume, claim, current) => {
            return Ok(Volume::Unknown(format!("{name} is still being deleted, and its node may be down")));
        }
        Some(volume) if is_left_over(&volume, claim, current) => reserve(cluster, &path, &volume).await?,
        Some(_) => {}
        None => {
            let history = cluster.get(&name.view_path("history")).await?.unwrap_or_default();
            let deleted = items(&history, "items").iter().filter(|entry| text(entry, "verb") == "delete");
            let candidates = last.iter().chain(deleted.map(|entry| &entry["before"])).chain(saved);
            let is_old = |volume: &&Value| meta::name(volume) == name.name && names_claim(volume, claim);
            let Some(old) = { candidates }.find(is_old) else {
                return Ok(Volume::Lost(format!("{name} is not in the history")));
            };
            let Some(volume) = recreated(name, old) else {
                return Ok(Volume::Lost(format!("{name} was deleted with its storage")));
            };
            match cluster.send("POST", &name.collection_path("v1"), Some(&volume)).await {
                Err(status) if status.code != 409 => return Err(status),
                _ => {}
            }
        }
    }
    await_data(cluster, name, claim).await
}

/// Returns the volume when it no longer matches, or at the time limit; `None` when it is gone.
async fn wait_while(
    cluster: &Cluster,
    path: &str,
    mut matches: impl FnMut(&Value) -> bool,
) -> Result<Option<Value>, Status> {
    let deadline = Instant::now() + WAIT_LIMIT;
    loop {
        match cluster.get(path).await? {
            Some(volume) if matches(&volume) && Instant::now() < deadline => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            other => return Ok(other),
        }
    }
}

fn names_claim(volume: &Value, claim: &Value) -> bool {
    (text(volume, "spec.claimRef.namespace"), text(volume, "spec.claimRef.name"))
        == (meta::namespace(claim), meta::name(claim))
}

fn is_reclaimed(volume: &Value) -> bool {
    text(volume, "spec.persistentVolumeReclaimPolicy") != "Retain"
}

/// Returns whether the volume is being deleted, or will be because its claim is gone.
fn is_about_to_go(volume: &Value, claim: &Value, current: &str) -> bool {
    meta::is_deleting(volume) || (is_left_over(volume, claim, current) && is_reclaimed(volume))
}

/// Returns whether the volume is bound to an earlier claim of that name than the one with the UID `current`.
fn is_left_over(volume: &Value, claim: &Value, current: &str) -> bool {
    names_claim(volume, claim) && !["", current].contains(&text(volume, "spec.claimRef.uid"))
}

/// Makes a retained volume available to a new claim with the old name.
async fn reserve(cluster: &Cluster, path: &str, volume: &Value) -> Result<(), Status> {
    let annotations = json!({ "pv.kubernetes.io/bound-by-controller": null });
    let patch = json!({
        "metadata": { "uid": text(volume, "metadata.uid"), "annotations": annotations },
        "spec": { "claimRef": { "uid": null, "resourceVersion": null } },
    });
    cluster.send("PATCH", path, Some(&patch)).await.map(drop)
}

/// Returns a deleted volume as it is created again; `None` if its storage went with it.
pub(super) fn recreated(name: &ObjectName, old: &Value) -> Option<Value> {
    let (mut volume, _) = prepare(name, old).ok()?;
    let provisioner = old["metadata"]["annotations"][PROVISIONED_BY].as_str();
    if provisioner == Some(LOCAL_PROVISIONER) {
        ensure(&mut volume, "metadata.annotations").insert(RESTORE_DATA.to_owned(), DATA_REQUESTED.into());
        return Some(volume);
    }
    (!is_reclaimed(old)).then_some(volume)
}

/// Waits for the answer of a local volume's node. Deletes the object of the volume if it has no data.
async fn await_data(cluster: &Cluster, name: &ObjectName, claim: &Value) -> Result<Volume, Status> {
    let path = name.path("v1");
    let answer = |volume: &Value| volume["metadata"]["annotations"][RESTORE_DATA].as_str().map(str::to_owned);
    let volume =
        wait_while(cluster, &path, |volume| answer(volume).as_deref() == Some(DATA_REQUESTED)).await?;
    let Some(volume) = volume else { return Ok(Volume::Unknown(format!("{name} was deleted again"))) };
    if volume["spec"]["claimRef"].is_object() && !names_claim(&volume, claim) {
        return Ok(Volume::Lost(format!("{name} belongs to another claim now")));
    }
    Ok(match answer(&volume).as_deref() {
        None | Some(DATA_RESTORED) => Volume::Reserved,
        Some(DATA_REQUESTED) => Volume::Unknown(format!("the node of {name} has not answered yet")),
        Some(reason) => {
            // The node may have data that it could not report. Nothing must erase that.
            cluster
                .send("PATCH", &path, Some(&json!({ "spec": { "persistentVolumeReclaimPolicy": "Retain" } })))
                .await?;
            match cluster.send("DELETE", &path, None).await {
                Err(status) if status.code != 404 => return Err(status),
                _ => Volume::Lost(reason.to_owned()),
            }
        }
    })
}
