//! Creates deleted objects again, in stages. Owners and field managers are set when all exist.
//!
//! Existing objects stay as they are, so an interrupted restore can be repeated.

use std::time::{Duration, Instant};

use api::Status;
use api::json::{Value, json};
use api::value::{items, remove, set, text};
use futures::{StreamExt, stream};

use crate::cluster::{Cluster, ObjectName, POLL_INTERVAL};
use crate::outcome::{Outcome, Restored};
use crate::prepare::{is_automatic, managers, prepare, release_address, stage};
use crate::volumes::{self, Volume};

/// Field manager of an object from its creation until its old managers are back. It marks unfinished objects.
const MANAGER: &str = "trireme-restore";
/// Number of objects that are restored at the same time.
const CONCURRENCY: usize = 8;
/// Maximum time to wait until a restored definition is served.
const DEFINITION_WAIT: Duration = Duration::from_secs(10);
/// Number of existing objects that are named in the warning.
const NAMED_EXISTING: usize = 10;

/// Deleted objects.
#[derive(Default)]
pub struct Deleted {
    pub objects: Vec<(ObjectName, Value)>,
    /// PersistentVolumes that are restored if one of the claims needs them, and the history lacks them.
    pub volumes: Vec<Value>,
}

/// Result of the first step for an object.
enum Step {
    Existed,
    /// It was created. `lost`: the problem with the volume of a claim.
    Created {
        notes: Vec<String>,
        lost: Option<String>,
    },
    Failed(String),
}

/// Restores objects, and adds the results to `outcome`. A dry run only looks which exist.
pub async fn restore(
    cluster: &Cluster,
    deleted: &Deleted,
    dry_run: bool,
    outcome: &mut Outcome,
) -> Result<(), Status> {
    let mut objects: Vec<_> = deleted.objects.iter().filter(|(name, old)| !is_automatic(name, old)).collect();
    objects.sort_by_key(|(name, old)| (stage(name, old), &name.resource, &name.namespace, &name.name));
    let mut created = Vec::new();
    let mut existing = Vec::new();
    for group in objects.chunk_by(|a, b| stage(&a.0, &a.1) == stage(&b.0, &b.1)) {
        let steps: Vec<_> =
            group.iter().map(|(name, old)| start(cluster, name, old, deleted, dry_run)).collect();
        let steps: Vec<_> = stream::iter(steps).buffered(CONCURRENCY).collect().await;
        for ((name, old), step) in group.iter().zip(steps) {
            match step {
                Step::Existed => existing.push(name.to_string()),
                Step::Failed(reason) if stage(name, old) == 0 => {
                    return Err(Status::bad_request(format!("cannot restore {name}: {reason}")));
                }
                Step::Failed(reason) => outcome.fail(name, reason),
                Step::Created { notes, lost } => {
                    lost.into_iter().for_each(|reason| outcome.fail(format!("the data of {name}"), reason));
                    created.push((name, old, notes));
                }
            }
        }
    }
    let cluster = cluster.rediscover().await?;
    let finished: Vec<_> =
        created.iter().map(|(name, old, _)| finish(&cluster, name, old, dry_run)).collect();
    let finished: Vec<_> = stream::iter(finished).buffered(CONCURRENCY).collect().await;
    for ((name, _, mut notes), finished) in created.into_iter().zip(finished) {
        match finished {
            Ok(more) => notes.extend(more),
            Err(status) => outcome.fail(format!("the owners and field managers of {name}"), status.message),
        }
        outcome.restored.push(Restored { object: name.to_string(), notes });
    }
    if !existing.is_empty() {
        let more = existing.len().saturating_sub(NAMED_EXISTING);
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        existing.truncate(NAMED_EXISTING);
        outcome.warnings.push(format!("These exist, and stay as they are: {}{more}.", existing.join(", ")));
    }
    Ok(())
}

async fn start(cluster: &Cluster, name: &ObjectName, old: &Value, deleted: &Deleted, dry_run: bool) -> Step {
    try_start(cluster, name, old, deleted, dry_run)
        .await
        .unwrap_or_else(|status| Step::Failed(status.message))
}

async fn try_start(
    cluster: &Cluster,
    name: &ObjectName,
    old: &Value,
    deleted: &Deleted,
    dry_run: bool,
) -> Result<Step, Status> {
    let (mut object, note) = match prepare(name, old) {
        Ok(prepared) => prepared,
        Err(reason) => return Ok(Step::Failed(reason.to_owned())),
    };
    let mut notes: Vec<_> = note.into_iter().map(str::to_owned).collect();
    let current = cluster.find(name).await?;
    if current.as_ref().is_some_and(api::meta::is_deleting) {
        return Ok(Step::Failed("it is still being deleted: try again when it is gone".to_owned()));
    }
    let volume = if name.is_core("persistentvolumeclaims") { text(old, "spec.volumeName") } else { "" };
    // An earlier attempt may have left the claim without its volume.
    let needs_volume = !volume.is_empty() && current.as_ref().is_none_or(|claim| waits_for(claim, volume));
    let is_done = |current: &Value| !is_unfinished(current) && !is_automatic(name, current) && !needs_volume;
    if current.as_ref().is_some_and(is_done) {
        return Ok(Step::Existed);
    }
    let is_empty =
        !volume.is_empty() && current.as_ref().is_some_and(|claim| text(claim, "spec.volumeName") != volume);
    let mut lost = is_empty.then(|| "it is gone. The claim gets an empty volume".to_owned());
    if dry_run {
        notes.extend(needs_volume.then(|| "with the data of its volume, if that is still kept".to_owned()));
        return Ok(Step::Created { notes, lost });
    }
    if name.is_core("persistentvolumes") {
        object = volumes::recreated(name, old).unwrap_or(object);
    }
    if needs_volume {
        let uid = current.as_ref().map_or("", |claim| text(claim, "metadata.uid"));
        lost = problem_of(
            volumes::restore(cluster, old, uid, &deleted.volumes).await,
            &mut object,
            current.is_some(),
        );
        notes.extend(lost.is_none().then(|| "with the data of its volume".to_owned()));
        if current.is_some() {
            return Ok(Step::Created { notes, lost });
        }
    }
    match create(cluster, name, &mut object, &mut notes).await {
        Ok(()) => {}
        Err(status) if status.code != 409 => return Err(status),
        Err(_) => match cluster.find(name).await? {
            // An earlier attempt has created it.
            Some(current) if is_unfinished(&current) => {}
            Some(current) if is_automatic(name, &current) => {
                cluster.send("PATCH", &name.path("v1"), Some(&object)).await?;
            }
            _ => return Ok(Step::Existed),
        },
    }
    Ok(Step::Created { notes, lost })
}

fn waits_for(claim: &Value, volume: &str) -> bool {
    text(claim, "spec.volumeName") == volume && text(claim, "status.phase") != "Bound"
}

/// Returns what is wrong with the volume of a claim. Lets a new claim take another volume if the data is gone.
fn problem_of(volume: Volume, claim: &mut Value, exists: bool) -> Option<String> {
    let (reason, advice) = match volume {
        Volume::Reserved => return None,
        Volume::Lost(reason) if exists => (reason, "Delete the claim, and repeat the undo"),
        Volume::Lost(reason) => {
            remove(claim, "spec.volumeName");
            (reason, "The claim gets an empty volume")
        }
        Volume::Unknown(reason) => {
            (reason, "The claim waits for its volume: repeat the undo later, or as an administrator")
        }
    };
    Some(format!("{}. {advice}", reason.trim_end_matches('.')))
}

fn is_unfinished(object: &Value) -> bool {
    items(object, "metadata.managedFields").iter().any(|manager| text(manager, "manager") == MANAGER)
}

async fn create(
    cluster: &Cluster,
    name: &ObjectName,
    object: &mut Value,
    notes: &mut Vec<String>,
) -> Result<(), Status> {
    let path = format!("{}?fieldManager={MANAGER}", name.collection_path(text(object, "apiVersion")));
    let deadline = Instant::now() + DEFINITION_WAIT;
    loop {
        let Err(status) = cluster.send("POST", &path, Some(object)).await else { return Ok(()) };
        // The server names the namespace if that is missing, and nothing if the kind is.
        if status.code == 404
            && text(&status.to_json(), "details.name").is_empty()
            && Instant::now() < deadline
        {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        if !name.is_core("services") || status.code != 422 {
            return Err(status);
        }
        // Its addresses are also taken if a lost request has created it.
        if cluster.find(name).await?.is_some() {
            return Err(Status::already_exists("", &name.resource, &name.name));
        }
        let refused = status.to_json();
        let fields = items(&refused, "details.causes").iter().map(|cause| text(cause, "field"));
        let released: Vec<_> = fields.filter_map(|field| release_address(object, field)).collect();
        if released.is_empty() {
            return Err(status);
        }
        notes.extend(released);
    }
}

/// Sets the old field managers, and the owners that exist. Returns notes about the others.
async fn finish(
    cluster: &Cluster,
    name: &ObjectName,
    old: &Value,
    dry_run: bool,
) -> Result<Vec<String>, Status> {
    let mut owners = Vec::new();
    let mut notes = Vec::new();
    if dry_run {
        return Ok(notes);
    }
    for reference in items(old, "metadata.ownerReferences") {
        match cluster.owner(reference, &name.namespace).await? {
            Some(owner) => {
                let mut reference = reference.clone();
                set(&mut reference, "uid", text(&owner, "metadata.uid"));
                owners.push(reference);
            }
            None => notes.push(format!(
                "without its owner {}/{}, which does not exist",
                text(reference, "kind").to_lowercase(),
                text(reference, "name")
            )),
        }
    }
    let path = format!("{}?fieldManager=trireme-undo", name.path(text(old, "apiVersion")));
    if !owners.is_empty() {
        cluster.send("PATCH", &path, Some(&json!({ "metadata": { "ownerReferences": owners } }))).await?;
    }
    cluster.send("PATCH", &path, Some(&json!({ "metadata": { "managedFields": managers(old) } }))).await?;
    Ok(notes)
}
