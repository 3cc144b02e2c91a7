//! Requests backups of all volumes that ask for them, as a part of a backup of the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;
use tokio::time::Instant;

use super::backup::annotate;
use super::inventory::{Inventory, list};
use crate::records::Records;
use api::well_known::BACKUP_REQUEST_ANNOTATION;

const POLL: Duration = Duration::from_secs(1);
/// Time to wait while no server works on any volume.
const MAX_IDLE: Duration = Duration::from_secs(600);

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
    let inventory = Inventory::read(client).await?;
    for skipped in inventory.skipped.iter().filter(|skipped| !skipped.is_intended) {
        report(&skipped.claim.label(), Some(&skipped.reason));
    }
    let mut pending = BTreeMap::new();
    for volume in inventory.volumes.iter().filter(|volume| volume.is_scheduled()) {
        match annotate(client, volume, BACKUP_REQUEST_ANNOTATION, Some(id)).await {
            Ok(()) => pending.extend([(volume.object.name_any(), volume.label())]),
            Err(error) => report(&volume.label(), Some(&error.to_string())),
        }
    }
    let (mut active, mut pause) = (Instant::now(), POLL);
    while !pending.is_empty() && active.elapsed() < MAX_IDLE {
        tokio::time::sleep(pause).await;
        let begun = Instant::now();
        let current = BTreeMap::from_iter(
            list::<PersistentVolume>(client).await?.into_iter().map(|volume| (volume.name_any(), volume)),
        );
        for record in Records::new(client).list().await? {
            // A later request replaces this one: its backup is as good.
            let ended = current.get(&record.volume).filter(|volume| record.open_request(volume).is_none());
            if let Some(volume) = ended
                && let Some(claim) = pending.remove(&record.volume)
            {
                let failure = record.failure.as_ref().map(|failure| failure.reason.as_str());
                report(
                    &claim,
                    if volume.annotations().contains_key(BACKUP_REQUEST_ANNOTATION) {
                        failure
                    } else {
                        Some("it was cancelled")
                    },
                );
                active = begun;
            } else if record.activity.is_some() {
                active = begun;
            }
        }
        pending.retain(|volume, _| current.contains_key(volume));
        pause = POLL.max(begun.elapsed() * 10);
    }
    for claim in pending.values() {
        report(claim, Some("the backup has not begun: the volume is being moved or restored"));
    }
    Ok(())
}
