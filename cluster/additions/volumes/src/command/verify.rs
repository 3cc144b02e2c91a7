//! `trireme volume verify`, `pin` and `unpin`: requests about existing backups.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use why::cause::printable;

use super::follow::{Progress, follow};
use super::inventory::Inventory;
use crate::choice::Entry;
use crate::error::VolumeError;
use crate::kinds::{Record, split_attached};
use crate::records::Records;

/// Time for which a pin waits for a deletion of backups, and the interval of its attempts.
const PIN_LIMIT: Duration = Duration::from_secs(120);
const PIN_RETRY: Duration = Duration::from_millis(500);

/// Tries the restore of one backup, or else of the last one of each volume.
pub(super) async fn verify(
    client: &kube::Client,
    inventory: &Inventory,
    named: Option<&Entry>,
) -> Result<()> {
    let mut selected = Vec::from_iter(named);
    if named.is_none() {
        selected.extend(inventory.volumes.iter().filter_map(|volume| volume.last_backup.as_ref()));
        for entry in inventory.backups.iter().filter(|entry| split_attached(&entry.volume).is_some()) {
            if selected.iter().all(|other| other.volume != entry.volume) {
                selected.push(entry);
            }
        }
    }
    ensure!(!selected.is_empty(), "there is no backup to verify: `trireme volume backup CLAIM` makes one");
    selected.sort_by_key(|entry| (&entry.volume, entry.facts.sequence, &entry.facts.id));
    selected.dedup();
    let mut result = Ok(());
    while !selected.is_empty() {
        // A repository has one request at a time, and volumes that were restored from it share it.
        let mut repositories = BTreeSet::new();
        let round =
            Vec::from_iter(selected.extract_if(.., |entry| repositories.insert(entry.volume.clone())));
        result = result.and(try_all(&Records::new(client), round).await);
    }
    result
}

async fn try_all(records: &Records, entries: Vec<&Entry>) -> Result<()> {
    let mut requests = Vec::new();
    for entry in entries {
        ensure!(entry.facts.is_available(), "no server has the {}", printable(&entry.describe()));
        records.update(&entry.volume, |record| record.trial_request = Some(entry.facts.id.clone())).await?;
        requests.push((entry.facts.owner.label(), entry));
    }
    follow(&requests, async |entry: &&Entry| Ok(progress(&records.read(&entry.volume).await?, entry))).await
}

fn progress(record: &Record, entry: &Entry) -> Progress {
    let (id, short_id) = (&entry.facts.id, entry.facts.short_id());
    match record.last_trial.as_ref().filter(|trial| trial.backup == *id).map(|trial| &trial.failure) {
        _ if record.find(id).is_none() => Progress::Failed(format!("backup {short_id} has expired")),
        _ if record.trial_request.as_ref() == Some(id) => {
            Progress::Running(format!("server {} reads backup {short_id}", entry.facts.server), 0)
        }
        Some(None) => {
            Progress::Done(format!("backup {short_id} can be restored: all of its data was read and checked"))
        }
        Some(Some(reason)) => Progress::Failed(format!("backup {short_id} cannot be restored: {reason}")),
        None => Progress::Failed("another request has replaced this one: repeat the command".to_owned()),
    }
}

pub(super) async fn pin(client: &kube::Client, entry: &Entry, is_pinned: bool) -> Result<()> {
    ensure!(
        split_attached(&entry.volume).is_none(),
        "the backup is in an attached target, whose retention is not this cluster's"
    );
    let (records, begun) = (Records::new(client), Instant::now());
    loop {
        match records.pin(&entry.volume, &entry.facts.id, is_pinned).await {
            Err(VolumeError::Locked) if begun.elapsed() < PIN_LIMIT => tokio::time::sleep(PIN_RETRY).await,
            result => break result?,
        }
    }
    let effect = if is_pinned { "stays until `trireme volume unpin`" } else { "expires with its retention" };
    println!("{}: backup {} {effect}.", entry.facts.owner.label(), entry.facts.short_id());
    Ok(())
}
