//! Compares the records with the catalog: at the start, when the leadership of this server changes, and every hour.
//!
//! The leader counts the hours for which a volume has been deleted with its monotonic clock. After [`KEEP_DELETED_DAYS`], each
//! server deletes its backups of that volume. A volume that exists keeps its backups, even if it stops asking for new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::Backoff;
use rules::volume_backups::{KEEP_DELETED_DAYS, NAMESPACE, VolumeRecord, record_name};
use tokio::sync::watch;
use tokio::time::Instant;

use super::error::VolumeError;
use super::repository::is_id;
use super::site::Site;
use super::{catalog, retention};

const HOUR: Duration = Duration::from_secs(3600);
const RETRY: Backoff = Backoff::exact(Duration::from_secs(30), HOUR);
pub(super) const KEEP_HOURS: u64 = KEEP_DELETED_DAYS * 24;

pub(super) async fn run(site: &Site, mut leads: watch::Receiver<bool>) {
    let mut counted = Instant::now();
    let mut retry = RETRY;
    loop {
        let is_leader = *leads.borrow_and_update();
        let counts_hour = is_leader && counted.elapsed() >= HOUR;
        if counts_hour {
            counted = Instant::now();
        }
        let mut delay = HOUR;
        if is_leader || !site.is_shared() {
            match scan(site, counts_hour).await {
                Ok(()) => retry.reset(),
                Err(error) => {
                    tracing::warn!(%error, "cannot compare the backups of volumes with their records");
                    delay = retry.next_delay();
                }
            }
        }
        tokio::select! {
            Ok(()) = leads.changed() => counted = Instant::now(),
            () = tokio::time::sleep(delay) => {}
        }
    }
}

/// Visits all volumes with a backup or a record, and returns the first error.
pub(super) async fn scan(site: &Site, counts_hour: bool) -> Result<(), VolumeError> {
    site.check_target().await?;
    let mut stored = BTreeMap::<String, BTreeSet<String>>::new();
    for file in site.catalog()?.walk().await? {
        if let Some((volume, id)) = file.name.split_once('/').filter(|(_, id)| is_id(id)) {
            stored.entry(volume.to_owned()).or_default().insert(id.to_owned());
        }
    }
    for map in site.records.cache.list() {
        if let Ok(record) = VolumeRecord::from_config_map(&map) {
            stored.entry(record.volume).or_default();
        }
    }
    // Names become paths.
    stored.retain(|volume, _| api::names::subdomain(volume).is_empty());
    if stored.is_empty() {
        return Ok(());
    }
    let running: Vec<String> = site.servers().await?.into_iter().map(|server| server.name).collect();
    let mut result = Ok(());
    for (volume, ids) in &stored {
        result = result.and(visit(site, volume, ids, &running, counts_hour).await);
    }
    result
}

async fn visit(
    site: &Site,
    volume: &str,
    ids: &BTreeSet<String>,
    running: &[String],
    counts_hour: bool,
) -> Result<(), VolumeError> {
    let cached = site.records.cache.get(NAMESPACE, &record_name(volume));
    let mut record = cached.and_then(|map| VolumeRecord::from_config_map(&map).ok()).unwrap_or_default();
    let (here, elsewhere): (Vec<_>, Vec<_>) =
        record.backups.iter().partition(|backup| ids.contains(&backup.id));
    let absent: Vec<String> =
        here.iter().map(|backup| backup.server.clone()).filter(|name| !running.contains(name)).collect();
    if here.len() < ids.len()
        || !absent.is_empty()
        || elsewhere.iter().any(|backup| catalog::is_own(site, backup))
    {
        record = catalog::sync(site, volume, &absent).await?;
    }
    let exists = site.caches.volumes.get("", volume).is_some();
    if (exists && record.deleted_hours > 0) || (!exists && counts_hour) {
        let count = |record: &mut VolumeRecord| {
            record.deleted_hours = if exists { 0 } else { record.deleted_hours.saturating_add(1) };
        };
        record = site.records.update_if(volume, |_| true, count).await?;
    }
    if record.deleted_hours > KEEP_HOURS
        && (counts_hour || !ids.is_empty())
        && let Some(left) = retention::remove(site, volume).await?
        // An absent server creates the record again when it returns.
        && !left.backups.iter().any(|backup| running.contains(&backup.server))
    {
        site.records.delete(volume).await?;
    }
    Ok(())
}
