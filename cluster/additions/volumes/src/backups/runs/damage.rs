//! Finds damaged data, takes it out of use, and marks the backups that need it.
//!
//! Invariant: the backups are marked before a repair begins, and a mark ends only when its backup is complete. So an interrupted
//! repair is repeated, and no new backup builds on data that is known to be damaged.

use std::collections::BTreeSet;

use volume_data::repository::Share;

use super::deletion;
use crate::backups::lock::Lock;
use crate::backups::operations::Operation;
use crate::backups::state::ServerState;
use crate::backups::{catalog, repository};
use crate::error::VolumeError;
use crate::kinds::{Damage, Record};
use crate::sabotage::{self, Sabotage};

/// Least amount of data that a run reads back.
const SHARE_BYTES: u64 = 128 << 20;

/// Reads a share of the repository, or all of it after a suspicion, and repairs it. Returns the number of damaged files.
pub(super) async fn inspect(state: &ServerState, lock: &Lock) -> Result<usize, VolumeError> {
    let ids = catalog::ids(state, &lock.volume).await?;
    if sabotage::is(Sabotage::NothingReadBack) {
        return Ok(0);
    }
    let record = state.records.read(&lock.volume).await?;
    let is_suspected = record
        .backups
        .iter()
        .any(|backup| backup.damage == Some(Damage::Suspected) && ids.contains(&backup.id));
    let share =
        Share { after: record.read_back_to, bytes: if is_suspected { u64::MAX } else { SHARE_BYTES } };
    let checked = state.work(&lock.volume, Some(lock), Operation::Check(share)).await?.checked;
    state.confirm(lock).await?;
    let (last, count) = (checked.last.clone(), checked.damaged_files.len());
    if count > 0 {
        tracing::warn!(volume = lock.volume, files = ?&checked.damaged_files[..count.min(10)], "damaged backup data");
        mark(state, lock, &ids, |old| old.or(Some(Damage::Suspected))).await?;
    }
    // A check cannot see that an index is lost, but a repair rebuilds it.
    if count > 0 || is_suspected {
        if deletion::exclude_readers(state, lock).await?.is_none() {
            return Err(VolumeError::RepairWaits);
        }
        state.work(&lock.volume, Some(lock), Operation::Repair(checked)).await?;
    }
    let snapshots = repository::list(&state.repository(&lock.volume)?, "snapshots").await?;
    if count > 0 || is_suspected || ids.iter().any(|id| snapshots.iter().all(|file| file.id != *id)) {
        review(state, lock, &ids).await?;
    }
    lock.update(&state.records, |record| record.read_back_to.clone_from(&last)).await?;
    Ok(count)
}

/// Ends the marks of the backups whose data a new backup has stored again.
pub(super) async fn heal(state: &ServerState, lock: &Lock) -> Result<(), VolumeError> {
    let mut ids = catalog::ids(state, &lock.volume).await?;
    let record = state.records.read(&lock.volume).await?;
    ids.retain(|id| record.find(id).is_some_and(|backup| backup.damage == Some(Damage::Confirmed)));
    if ids.is_empty() { Ok(()) } else { review(state, lock, &ids).await }
}

/// Marks exactly those of the backups that lack data.
async fn review(state: &ServerState, lock: &Lock, ids: &BTreeSet<String>) -> Result<(), VolumeError> {
    let operation = Operation::Review(Vec::from_iter(ids.iter().cloned()));
    let incomplete = BTreeSet::from_iter(state.work(&lock.volume, Some(lock), operation).await?.incomplete);
    state.confirm(lock).await?;
    mark(state, lock, &incomplete, |_| Some(Damage::Confirmed)).await?;
    mark(state, lock, &(ids - &incomplete), |_| None).await
}

async fn mark(
    state: &ServerState,
    lock: &Lock,
    ids: &BTreeSet<String>,
    next: fn(Option<Damage>) -> Option<Damage>,
) -> Result<(), VolumeError> {
    let change = |record: &mut Record| {
        for backup in record.backups.iter_mut().filter(|backup| ids.contains(&backup.id)) {
            backup.set_damage(next(backup.damage));
        }
    };
    lock.update(&state.records, change).await?;
    catalog::sync(state, &lock.volume, &[]).await.map(drop)
}
