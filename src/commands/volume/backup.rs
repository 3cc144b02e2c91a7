//! `trireme volume backup`: requests backups, and waits for them.

use anyhow::{Result, ensure};
use client::Api;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use rules::volume_backups::{BACKUP, BACKUP_REQUEST, NAMESPACE, VolumeRecord, backup_source, record_name};
use rules::volume_usage::format_bytes;

use super::follow::{Progress, follow};
use super::inventory::{Inventory, short_id};
use crate::support::requests::api_error;

/// Backs up the named claim, or else all that ask for backups.
pub(super) async fn run(client: &kube::Client, inventory: &Inventory, is_named: bool) -> Result<()> {
    let selected = match is_named {
        true => vec![inventory.named_volume()?],
        false => inventory
            .volumes
            .iter()
            .filter(|volume| volume.wants_backup && backup_source(&volume.object).is_some())
            .collect(),
    };
    ensure!(!selected.is_empty(), "no claim asks for backups: name one, or annotate it with {BACKUP}=true");
    let volumes = Api::<PersistentVolume>::all(client.clone());
    let id = format!("{:016x}", rand::random::<u64>());
    let patch = Patch::Merge(serde_json::json!({"metadata": {"annotations": {BACKUP_REQUEST: id}}}));
    let mut requests = Vec::new();
    for volume in selected {
        let name = volume.object.name_any();
        volumes.patch(&name, &PatchParams::default(), &patch).await.map_err(api_error)?;
        requests.push((volume.label(), name));
    }
    follow(&requests, async |name: &String| poll(client, name).await).await
}

async fn poll(client: &kube::Client, name: &str) -> kube::Result<Progress> {
    let volume = Api::<PersistentVolume>::all(client.clone()).get(name).await?;
    let map = Api::<ConfigMap>::namespaced(client.clone(), NAMESPACE).get_opt(&record_name(name)).await?;
    let record =
        map.as_ref().map(VolumeRecord::from_config_map).transpose().map_err(kube::Error::SerdeError)?;
    Ok(progress(&volume, &record.unwrap_or_default()))
}

/// A later request replaces ours, and its backup is as good.
pub(super) fn progress(volume: &PersistentVolume, record: &VolumeRecord) -> Progress {
    if !volume.annotations().contains_key(BACKUP_REQUEST) {
        return Progress::Failed("the request was removed from the volume".to_owned());
    }
    if record.open_request(volume).is_some() {
        return match &record.activity {
            Some(activity) => Progress::Running(activity.step.clone(), activity.bytes),
            None => Progress::Running("waiting for its turn".to_owned(), 0),
        };
    }
    match (&record.failure, record.backups.first()) {
        (Some(failure), _) => Progress::Failed(format!("backup failed: {}", failure.reason)),
        (None, None) => Progress::Failed("the cluster reported no backup".to_owned()),
        (None, Some(backup)) => Progress::Done(format!(
            "saved backup {} ({}, {} sent, paused for {} ms)",
            short_id(backup),
            format_bytes(backup.bytes),
            format_bytes(backup.sent_bytes),
            backup.pause_ms
        )),
    }
}
