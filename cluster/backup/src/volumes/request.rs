//! Requests backups of all volumes that ask for them, as a client of the API.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use client::Api;
use client::k8s_openapi::api::core::v1::{ConfigMap, Namespace, PersistentVolume, PersistentVolumeClaim};
use client::k8s_openapi::api::storage::v1::StorageClass;
use client::kube::api::{ListParams, Patch, PatchParams};
use client::kube::{self, ResourceExt};
use rules::volume_backups::{
    BACKUP_REQUEST, NAMESPACE, RECORD_LABEL, VolumeRecord, backup_source, wants_backup,
};
use rules::volumes::{class_of_volume, volume_name};
use tokio::time::Instant;

const POLL: Duration = Duration::from_secs(1);
/// Time to wait while no server works on any volume.
const MAX_IDLE: Duration = Duration::from_secs(600);

fn by_name<K: ResourceExt>(objects: Vec<K>) -> HashMap<String, K> {
    objects.into_iter().map(|object| (object.name_any(), object)).collect()
}

/// Requests the backups and waits for them. `id` must be new. `report` gets each claim as `NAMESPACE/NAME`, and the reason if its
/// backup has failed.
///
/// # Errors
/// The API refuses a list, or does not answer.
pub async fn back_up_all(
    client: &kube::Client,
    id: &str,
    mut report: impl FnMut(&str, Option<&str>),
) -> kube::Result<()> {
    let volumes = Api::<PersistentVolume>::all(client.clone());
    let maps = Api::<ConfigMap>::namespaced(client.clone(), NAMESPACE);
    let patch = Patch::Merge(serde_json::json!({"metadata": {"annotations": {BACKUP_REQUEST: id}}}));
    let mut pending = BTreeMap::new();
    for (volume, claim) in asking(client).await? {
        match volumes.patch(&volume, &PatchParams::default(), &patch).await {
            Ok(_) => pending.extend([(volume, claim)]),
            Err(error) => report(&claim, Some(&error.to_string())),
        }
    }
    let (mut active, mut pause) = (Instant::now(), POLL);
    while !pending.is_empty() && active.elapsed() < MAX_IDLE {
        tokio::time::sleep(pause).await;
        let begun = Instant::now();
        let current = by_name(volumes.list(&ListParams::default()).await?.items);
        for map in maps.list(&ListParams::default().labels(RECORD_LABEL)).await? {
            let Ok(record) = VolumeRecord::from_config_map(&map) else { continue };
            // A later request replaces this one: its backup is as good.
            let has_ended =
                current.get(&record.volume).is_some_and(|volume| record.open_request(volume).is_none());
            if has_ended && let Some(claim) = pending.remove(&record.volume) {
                report(&claim, record.failure.as_ref().map(|failure| failure.reason.as_str()));
                active = begun;
            } else if record.activity.is_some() {
                active = begun;
            }
        }
        pending.retain(|volume, _| current.contains_key(volume));
        pause = POLL.max(begun.elapsed() * 10);
    }
    for claim in pending.values() {
        report(
            claim,
            Some(
                "the backup has not begun: the volume is being moved or restored, or the leader runs an earlier release",
            ),
        );
    }
    Ok(())
}

/// Returns the volumes that ask for backups, with their claims.
async fn asking(client: &kube::Client) -> kube::Result<Vec<(String, String)>> {
    let all = ListParams::default();
    let volumes = by_name(Api::<PersistentVolume>::all(client.clone()).list(&all).await?.items);
    let namespaces = by_name(Api::<Namespace>::all(client.clone()).list(&all).await?.items);
    let classes = by_name(Api::<StorageClass>::all(client.clone()).list(&all).await?.items);
    let claims = Api::<PersistentVolumeClaim>::all(client.clone()).list(&all).await?;
    let selected = claims.iter().filter_map(|claim| {
        let volume = volumes
            .get(volume_name(claim))
            .filter(|volume| rules::volumes::is_reserved_for(volume, claim))?;
        let namespace = claim.namespace()?;
        let asks = wants_backup(claim, namespaces.get(&namespace), classes.get(class_of_volume(volume)));
        (asks && backup_source(volume).is_some())
            .then(|| (volume.name_any(), format!("{namespace}/{}", claim.name_any())))
    });
    Ok(selected.collect())
}
