//! Reads the snapshot of the cluster for a plan.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use api::accessors::Annotated;
use api::annotations::VOLUME_NODE;
use api::json::{Value, items, json, text};
use api::{Status, meta};

use super::beside::Destination;
use super::from_backup;
use super::snapshot::{Namespace, Snapshot, Volume};
use super::volume::{is_about_to_go, is_local, name_for, reuses_storage};
use crate::cluster::{Cluster, Polling, concurrently};
use crate::deleted::Deleted;
use crate::object::{ObjectName, encoded, uid};
use crate::request::Request;

/// Maximum time to wait for the end of a volume's deletion.
const DELETION_WAIT: Duration = Duration::from_secs(20);

pub(super) async fn observe(
    cluster: &Cluster,
    deleted: &Deleted,
    destination: &Destination<'_>,
    request: &Request,
) -> Result<Snapshot, Status> {
    let mut snapshot = Snapshot::default();
    let named: Vec<_> =
        deleted.objects.iter().filter_map(|one| Some((destination.name_of(&one.name)?, one))).collect();
    let doubtful: BTreeSet<_> =
        named.iter().filter(|(_, one)| one.is_of_earlier_namespace).map(|(name, _)| name.tenant()).collect();
    for name in &doubtful {
        if let Some(namespace) = read_namespace(cluster, name).await? {
            snapshot.namespaces.insert((*name).to_owned(), namespace);
        }
    }
    let may_exist = |name: &ObjectName| {
        !doubtful.contains(name.tenant()) || snapshot.namespaces.contains_key(name.tenant())
    };
    let reads = named.iter().filter(|(name, _)| may_exist(name)).map(|(name, one)| async move {
        Some((name.clone(), cluster.get(&name.path(text(&one.old, "apiVersion"))).await.transpose()?))
    });
    let reads = concurrently(reads.collect());
    snapshot.objects = reads.await.into_iter().flatten().collect();

    let mut volumes = BTreeSet::new();
    let mut with_swaps = BTreeSet::new();
    for (name, one) in &named {
        volumes.extend(name_for(&one.name, &one.old));
        if let (true, Some(Ok(claim))) = (name.is_claim(), snapshot.objects.get(name)) {
            volumes.extend(Some(text(claim, "spec.volumeName")).filter(|volume| !volume.is_empty()));
            with_swaps.extend(request.swap_volumes.then_some(&name.namespace));
        }
    }
    let polling = &Polling::new(DELETION_WAIT);
    let reads = volumes.into_iter().map(|name| async move {
        let read = async {
            let mut volume =
                read_volume(cluster, name, &deleted.volumes, destination.is_beside(), polling).await?;
            from_backup::observe(cluster, &mut volume, destination.is_beside(), deleted.saved_at).await?;
            Ok(volume)
        };
        (name.to_owned(), read.await)
    });
    let reads = concurrently(reads.collect());
    snapshot.volumes = reads.await.into_iter().collect();
    for namespace in with_swaps {
        snapshot.pods.extend(cluster.pods(namespace).await?);
    }
    read_owners(cluster, deleted, &mut snapshot).await?;
    Ok(snapshot)
}

/// Returns the volumes of a deletion whose nodes keep their data, with its size.
pub(crate) async fn kept_data(cluster: &Cluster, deleted: &Deleted) -> Result<Vec<(String, String)>, Status> {
    let polling = Polling::new(DELETION_WAIT);
    let mut kept = Vec::new();
    for name in deleted.objects.iter().filter_map(|one| name_for(&one.name, &one.old)) {
        match read_volume(cluster, name, &[], false, &polling).await {
            Ok(Volume { data, .. }) if text(&data, "state") == "kept" => {
                kept.push((name.to_owned(), data["size"].as_str().unwrap_or("unknown size").to_owned()));
            }
            Err(status) if status.code != 403 => return Err(status),
            _ => {}
        }
    }
    Ok(kept)
}

/// Returns the history of an object, which is empty if the servers keep none.
async fn entries(cluster: &Cluster, name: &ObjectName) -> Result<Vec<Value>, Status> {
    match cluster.send("GET", &name.view_path("history"), None).await {
        Err(status) if status.code == 400 => Ok(Vec::new()),
        history => Ok(items(&history?, "items").to_vec()),
    }
}

async fn read_namespace(cluster: &Cluster, name: &str) -> Result<Option<Namespace>, Status> {
    let name = ObjectName::core("namespaces", "", name);
    let Some(object) = cluster.find(&name).await? else { return Ok(None) };
    let review = json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview" });
    let review =
        cluster.send("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews", Some(&review)).await?;
    let history = match entries(cluster, &name).await {
        // The history only proves that this namespace continues a deleted one.
        Err(status) if status.code == 403 => Vec::new(),
        history => history?,
    };
    Ok(Some(Namespace::new(object, &history, text(&review, "status.userInfo.username"))))
}

async fn read_volume(
    cluster: &Cluster,
    name: &str,
    saved: &[Value],
    is_copied: bool,
    polling: &Polling,
) -> Result<Volume, Status> {
    let address = ObjectName::volume(name);
    let mut volume = Volume::default();
    while let Some(object) = cluster.find(&address).await? {
        let [namespace, claim, claim_uid] =
            ["namespace", "name", "uid"].map(|field| text(&object["spec"]["claimRef"], field));
        let claim = ObjectName::claim(namespace, claim);
        let has_claim = !claim_uid.is_empty()
            && cluster.find(&claim).await?.is_some_and(|claim| uid(&claim) == claim_uid);
        volume = Volume { object, exists: true, has_claim, ..Volume::default() };
        if !is_about_to_go(&volume) || !polling.pause().await {
            break;
        }
        volume.exists = false;
    }
    if !volume.exists {
        let history = entries(cluster, &address).await?;
        let deleted =
            history.iter().find(|entry| text(entry, "verb") == "delete").map(|entry| &entry["before"]);
        let last =
            deleted.into_iter().chain([&volume.object]).chain(saved).find(|old| meta::name(old) == name);
        volume.object = last.cloned().unwrap_or_default();
    }
    if !volume.exists && !volume.object.is_null() && !is_local(&volume.object) {
        let all = cluster.list("persistentvolumes", "").await?;
        let later = all.iter().find(|other| reuses_storage(other, &volume.object));
        volume.reused_by = later.map(|other| meta::name(other).to_owned());
    }
    if is_local(&volume.object) {
        let node = encoded(volume.object.annotation(VOLUME_NODE).unwrap_or_default());
        let directory = encoded(super::volume::directory(&volume.object).unwrap_or_default());
        volume.data = cluster
            .send(
                "GET",
                &format!("{}?node={node}&copy={is_copied}&directory={directory}", address.view_path("data")),
                None,
            )
            .await?;
    }
    Ok(volume)
}

async fn read_owners(cluster: &Cluster, deleted: &Deleted, snapshot: &mut Snapshot) -> Result<(), Status> {
    let mut references = HashMap::new();
    for one in &deleted.objects {
        for reference in items(&one.old, "metadata.ownerReferences") {
            references.insert(text(reference, "uid"), (reference, &one.name.namespace));
        }
    }
    for one in &deleted.objects {
        references.remove(uid(&one.old));
    }
    for (reference, namespace) in references.into_values() {
        match cluster.owner(reference, namespace).await {
            // The plan says that the object comes back without this owner.
            Err(status) if status.code == 403 => {}
            owner => snapshot
                .owners
                .extend(owner?.filter(|owner| !meta::is_deleting(owner)).map(|owner| uid(&owner).to_owned())),
        }
    }
    Ok(())
}
