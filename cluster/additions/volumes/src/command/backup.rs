//! `trireme volume backup`: requests backups, and waits for them. `trireme volume cancel` ends one.

use anyhow::{Result, bail, ensure};
use client::Api;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use rules::volume_usage::format_bytes;
use terminal::errors::api_error;

use super::follow::{Progress, follow};
use super::inventory::{Inventory, Volume};
use crate::kinds::{CANCEL_REQUEST, Record};
use crate::records::Records;
use api::annotations::BACKUP;
use api::well_known::BACKUP_REQUEST_ANNOTATION;

/// Backs up the named claim, or else all that ask for backups.
pub(super) async fn run(client: &kube::Client, inventory: &Inventory, is_named: bool) -> Result<()> {
    let selected = match is_named {
        true => vec![inventory.named_volume()?],
        false => inventory.volumes.iter().filter(|volume| volume.is_scheduled()).collect(),
    };
    let skipped = if is_named { &[] } else { &inventory.skipped[..] };
    skipped.iter().for_each(|entry| println!("{}: no backup: {}", entry.claim.label(), entry.reason));
    let missed =
        Vec::from_iter(skipped.iter().filter(|entry| !entry.is_intended).map(|entry| entry.claim.label()));
    ensure!(
        !selected.is_empty(),
        "no claim with a local volume asks for backups: name one, or annotate it with {BACKUP}=true"
    );
    let id = format!("{:016x}", rand::random::<u64>());
    let mut requests = Vec::new();
    for volume in selected {
        annotate(client, volume, BACKUP_REQUEST_ANNOTATION, Some(&id)).await.map_err(api_error)?;
        requests.push((volume.label(), volume.object.name_any()));
    }
    follow(&requests, async |name: &String| {
        let volume = Api::<PersistentVolume>::all(client.clone()).get(name).await?;
        Ok(progress(&volume, &Records::new(client).read(name).await?))
    })
    .await?;
    ensure!(missed.is_empty(), "not saved: {}. Annotate such claims with {BACKUP}=false", missed.join(", "));
    Ok(())
}

/// Sets or removes an annotation of a volume.
pub(super) async fn annotate(
    client: &kube::Client,
    volume: &Volume,
    key: &str,
    value: Option<&str>,
) -> kube::Result<()> {
    let patch = Patch::Merge(serde_json::json!({"metadata": {"annotations": {key: value}}}));
    Api::<PersistentVolume>::all(client.clone())
        .patch(&volume.object.name_any(), &PatchParams::default(), &patch)
        .await
        .map(drop)
}

/// Cancels the running or the requested backup of a volume.
pub(super) async fn cancel(client: &kube::Client, volume: &Volume) -> Result<()> {
    let run = volume.record.activity.as_ref().filter(|activity| activity.node.is_some());
    match (run, volume.record.open_request(&volume.object)) {
        (Some(run), _) => annotate(client, volume, CANCEL_REQUEST, Some(&run.id)).await,
        (None, Some(_)) => annotate(client, volume, BACKUP_REQUEST_ANNOTATION, None).await,
        (None, None) => bail!("the volume has no backup, move or restore that can be cancelled"),
    }
    .map_err(api_error)?;
    follow(&[(volume.label(), ())], async |(): &()| {
        let record = Records::new(client).read(&volume.object.name_any()).await?;
        Ok(match run {
            Some(run) if record.activity.is_some_and(|activity| activity.id == run.id) => {
                Progress::Running("cancelling the backup".into(), 0)
            }
            Some(_) if record.failure.is_none() => {
                Progress::Failed("too late to cancel: the backup is complete".into())
            }
            _ => Progress::Done("backup cancelled".to_owned()),
        })
    })
    .await
}

/// A later request replaces ours, and its backup is as good.
pub(super) fn progress(volume: &PersistentVolume, record: &Record) -> Progress {
    if !volume.annotations().contains_key(BACKUP_REQUEST_ANNOTATION) {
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
        (None, Some(backup)) => {
            let (size, sent) = (format_bytes(backup.bytes), format_bytes(backup.sent_bytes));
            let is_damaged = record.backups.iter().any(|backup| backup.damage.is_some());
            let damage =
                is_damaged.then(|| "earlier backups are damaged: see `trireme volume backups`".to_owned());
            let warnings = [
                Some(backup.warning.clone()).filter(|warning| !warning.is_empty()),
                damage,
                record.shrinkage(jiff::SignedDuration::ZERO),
            ];
            let warnings =
                String::from_iter(warnings.iter().flatten().flat_map(|warning| [". Warning: ", warning]));
            let (id, pause) = (backup.short_id(), backup.pause_ms);
            Progress::Done(format!(
                "saved backup {id} ({size}, {sent} sent, paused for {pause} ms){warnings}"
            ))
        }
    }
}
