//! Keeps the history within its size, and records how far back it is complete.
//!
//! `plan`: the choice of entries

mod plan;
#[cfg(test)]
mod tests;

use std::time::Duration;

use api::json::{has, text};
use api::{Status, meta};
use jiff::Timestamp;
use store::{Op, Precondition, Priority, Put, Rejection, Txn};

use super::cascade::Relations;
use super::deletion::lifetime;
use super::entries::{self, Entry, MAX_ENTRIES};
use plan::Weight;
use registry::encryption::history_key::{HistoryKey, PREFIX};
use registry::failure::write_error_status;
use registry::request::offload;
use registry::storage::{Object, Store, View, WriteError};

/// Memory of an entry besides its key and value, in bytes.
pub(super) const ENTRY_OVERHEAD: usize = 300;
/// Maximum number of entries deleted by one transaction.
const DELETIONS_PER_TXN: usize = 256;
/// Key of the time of the newest entry that was lost for lack of space. It expires when that entry would have.
const LAST_LOSS: &str = "/trireme/trimmed/history";

/// Deletes the entries beyond the limits. Their loss is recorded first.
pub(super) async fn trim(store: &Store, max_bytes: u64) -> Result<(), Status> {
    let view = store.fresh_view().await?;
    let (all, plan) = offload::run(view.count(PREFIX) * ENTRY_OVERHEAD, || {
        let all = if is_due(&view, max_bytes) { entries::matching(&view, |_| true) } else { Vec::new() };
        let relations: Vec<_> = all.iter().map(Relations::from_entry).collect();
        let weights: Vec<_> =
            all.iter().zip(&relations).map(|(entry, of)| weight(&view, entry, &of.key)).collect();
        let plan = plan::plan(&relations, &weights, max_bytes);
        (all, plan)
    });
    let clock_ms = view.clock_ms();
    drop(view);
    if let Some(at) = plan.newest_lost {
        let now = Timestamp::now();
        let time = meta::parse_time(text(&all[at].contents(), "time")).unwrap_or(now);
        record_loss(store, time, all[at].0.remaining_ttl(clock_ms)).await?;
    }
    for at in plan.superseded {
        let Entry(object) = &all[at];
        // An unreadable entry cannot be restored by mistake.
        if object.index(entries::SUPERSEDED).is_none()
            && let Ok(mut put) = object.to_put(clock_ms)
        {
            put.fields.push((entries::SUPERSEDED.to_owned(), "true".to_owned()));
            replace(store, Some(object), put).await?;
        }
    }
    let removed: Vec<_> = plan.removed.iter().map(|at| &all[*at]).collect();
    delete(store, &removed).await
}

/// Returns whether a limit is exceeded. This costs much less than a plan.
fn is_due(view: &View, max_bytes: u64) -> bool {
    let all: Vec<_> = view.range(PREFIX, None).collect();
    let is_one_object = |run: &[Object]| {
        let (object, id) = run[0].key.rsplit_once('/').unwrap_or_default();
        !id.starts_with("delete")
            && run[MAX_ENTRIES].key.rsplit_once('/').is_some_and(|(other, _)| other == object)
    };
    all.iter().map(size).sum::<u64>() > plan::threshold(max_bytes)
        // Samples find every object that has twice as many entries as it may.
        || all.windows(MAX_ENTRIES + 1).step_by(MAX_ENTRIES).any(is_one_object)
}

fn size(entry: &Object) -> u64 {
    (entry.key.len() + entry.size() + ENTRY_OVERHEAD) as u64
}

fn weight(view: &View, entry: &Entry, key: &HistoryKey<'_>) -> Weight {
    let mut weight = Weight { bytes: size(&entry.0), ..Weight::default() };
    if key.verb == "delete" && (key.is_for_container() || key.is_for_storage()) {
        let recorded = entry.field(entries::LIFETIME).parse::<u64>();
        weight.lifetime =
            recorded.unwrap_or_else(|_| lifetime(&entry.contents()["before"], entry.field(entries::TIME)));
        weight.has_data = key.is_for_storage() && entry.0.index(entries::NO_DATA).is_none();
        // The entries of its claims may be yet to come.
        weight.has_data |= key.is_for_namespace()
            && entry.is_terminating(view)
            && has(&entry.contents(), "contents.persistentvolumeclaims");
    }
    weight
}

/// Returns the time of the newest entry that was lost for lack of space.
pub(super) fn last_loss(view: &View) -> Option<Timestamp> {
    meta::parse_time(view.get(LAST_LOSS)?.index(entries::TIME)?)
}

/// Advances [`last_loss`].
pub(super) async fn record_loss(store: &Store, time: Timestamp, ttl: Duration) -> Result<(), Status> {
    let view = store.local_view().await?;
    if last_loss(&view) >= Some(time) {
        return Ok(());
    }
    let fields = vec![(entries::TIME.to_owned(), meta::time(time))];
    let put = Put { key: LAST_LOSS.to_owned(), value: "{}".into(), fields, ttl: Some(ttl), ..Put::default() };
    replace(store, view.get(LAST_LOSS).as_ref(), put).await
}

async fn replace(store: &Store, old: Option<&Object>, put: Put) -> Result<(), Status> {
    let key = put.key.clone();
    let precondition = match old {
        Some(old) => Precondition::AtRevision { key, revision: old.revision },
        None => Precondition::Absent { key },
    };
    match store
        .propose_with(Txn { preconditions: vec![precondition], ops: vec![Op::Put(put)] }, Priority::High)
        .await
    {
        // The trim must continue, because it frees space.
        Err(error) if is_full(&error) || matches!(error, WriteError::NotEncrypted(_)) => {
            tracing::warn!(%error, "cannot record a loss of history entries");
            Ok(())
        }
        outcome => outcome.map(drop).map_err(write_error_status),
    }
}

/// Returns whether a write was refused for lack of space.
pub(super) fn is_full(error: &WriteError) -> bool {
    matches!(error, WriteError::Rejected(Rejection::StorageFull { .. } | Rejection::DiskFull { .. }))
}

pub(super) async fn delete(store: &Store, entries: &[&Entry]) -> Result<(), Status> {
    for batch in entries.chunks(DELETIONS_PER_TXN) {
        let ops = batch.iter().map(|entry| Op::Delete { key: entry.0.key.to_string() }).collect();
        store.propose(Txn { preconditions: Vec::new(), ops }).await.map_err(write_error_status)?;
    }
    Ok(())
}
