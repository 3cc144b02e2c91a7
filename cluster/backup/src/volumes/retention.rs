//! Deletes expired backups, the remains of failed ones, and the repositories of deleted volumes.
//!
//! A deletion takes the lock, and then reads the volumes of the record's readers. The relay reads such a volume, and then
//! enters it as a reader unless a deletion has the lock. So one of them always sees the other.

use std::collections::BTreeSet;
use std::time::Duration;

use client::k8s_openapi::api::core::v1::PersistentVolume;
use rules::volume_backups::{Activity, VolumeRecord};
use rules::volume_transfer::{Source, Transfer};

use super::error::VolumeError;
use super::operations::Operation;
use super::records::Lock;
use super::repository::KINDS;
use super::site::Site;
use super::{catalog, marks};

/// Most backups of a volume that one target keeps.
const MAX_RETENTION: usize = 200;
/// Time in which the last permitted change of a run that has lost its lock reaches the target.
const LATE_CHANGE: Duration = Duration::from_secs(30);

/// Returns the volume's open restore from a repository.
pub(super) fn restore_from(volume: &PersistentVolume, repository: &str) -> Option<Transfer> {
    let transfer = Transfer::read(volume).filter(Transfer::is_open)?;
    matches!(&transfer.source, Source::Backup(backup) if backup.repository == repository).then_some(transfer)
}

/// Turns the lock into that of a deletion. Returns `None` if a restore needs the repository.
async fn exclude_readers(site: &Site, lock: &Lock) -> Result<Option<VolumeRecord>, VolumeError> {
    // The cache also has restores that have not begun to read.
    if site.caches.volumes.list().iter().any(|volume| restore_from(volume, &lock.volume).is_some()) {
        return Ok(None);
    }
    let activity = lock.activity(&site.options.server, None);
    let record = site.records.update(lock, |record| record.activity = Some(activity.clone())).await?;
    for reader in &record.readers {
        if site.volume(reader).await?.is_some_and(|volume| restore_from(&volume, &lock.volume).is_some()) {
            return Ok(None);
        }
    }
    site.records.update(lock, |record| record.readers.clear()).await.map(Some)
}

async fn forget(site: &Site, lock: &Lock, ids: &BTreeSet<String>) -> Result<(), VolumeError> {
    let catalog = site.catalog()?.below(&lock.volume);
    for id in ids {
        site.confirm(lock).await?;
        catalog.delete(id).await?;
    }
    site.records
        .update(lock, |record| record.backups.retain(|backup| !ids.contains(&backup.id)))
        .await
        .map(drop)
}

/// Deletes expired backups and unused data after a run. A snapshot that has neither a mark nor an expired entry stays.
pub(super) async fn prune(site: &Site, lock: &Lock, has_failed: bool) -> Result<(), VolumeError> {
    let retention = site.options.retention.clamp(1, MAX_RETENTION);
    let complete = catalog::ids(site, &lock.volume).await?;
    let record = site.records.read(&lock.volume).await?;
    let stored = record.backups.into_iter().map(|backup| backup.id);
    let expired: BTreeSet<String> =
        stored.filter(|id| !has_failed && complete.contains(id)).skip(retention).collect();
    let mut unwanted = expired.clone();
    for id in marks::list(site, lock, "snapshots").await? {
        if complete.contains(&id) {
            marks::remove(site, lock, "snapshots", &id).await?;
        } else {
            unwanted.insert(id);
        }
    }
    if (unwanted.is_empty() && !has_failed) || exclude_readers(site, lock).await?.is_none() {
        return Ok(());
    }
    for id in &expired {
        site.confirm(lock).await?;
        marks::add(site, lock, "snapshots", id).await?;
    }
    forget(site, lock, &expired).await?;
    for id in &unwanted {
        marks::delete_file(site, lock, "snapshots", id).await?;
    }
    site.work(lock, Operation::Prune).await
}

/// Deletes this server's backups of a deleted volume. Returns the record if it has done so.
pub(super) async fn remove(site: &Site, volume: &str) -> Result<Option<VolumeRecord>, VolumeError> {
    let lock = Lock::new(volume);
    let take = |record: &mut VolumeRecord| record.activity = Some(lock.activity(&site.options.server, None));
    site.records
        .update_if(volume, |record| record.activity.is_none() && record.deleted_hours > 0, take)
        .await?;
    let removed = remove_files(site, &lock).await;
    let record = site.records.update(&lock, |record| record.activity = None).await?;
    Ok(removed?.then_some(record))
}

async fn remove_files(site: &Site, lock: &Lock) -> Result<bool, VolumeError> {
    if site.volume(&lock.volume).await?.is_some() || exclude_readers(site, lock).await?.is_none() {
        return Ok(false);
    }
    forget(site, lock, &catalog::ids(site, &lock.volume).await?).await?;
    let repository = site.repository(&lock.volume)?;
    let mut files = repository.walk().await?;
    files.sort_by_key(|file| KINDS.iter().position(|kind| file.name.starts_with(kind)));
    for file in files {
        site.confirm(lock).await?;
        repository.delete(&file.name).await?;
    }
    repository.remove_empty_directories().await?;
    site.catalog()?.below(&lock.volume).remove_empty_directories().await?;
    Ok(true)
}

/// Frees a lock that no run of this leader holds.
pub(super) async fn break_lock(site: &Site, volume: &str, held: &Activity) -> Result<(), VolumeError> {
    let mut lock = Lock { id: held.id.clone(), ..Lock::new(volume) };
    if held.node.is_none() {
        // The removal of a repository can end meanwhile. A longer one continues with the next scan.
        tokio::time::sleep(LATE_CHANGE).await;
        let own = Lock::new(volume);
        site.records
            .update(&lock, |record| record.activity = Some(own.activity(&site.options.server, None)))
            .await?;
        tokio::time::sleep(LATE_CHANGE).await;
        lock = own;
    }
    site.records.update(&lock, |record| record.activity = None).await.map(drop)
}
