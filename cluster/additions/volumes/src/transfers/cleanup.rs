//! Work after the end of a transfer. It holds up no later transfer, because its node may never return.

use super::snapshot::{Halt, Snapshot};
use crate::agents::Command;
use controllers::common::pods::{is_active, is_deleting, node_name};
use rules::volume_transfer::{Cleanup, Transfer, place_of};

/// Time in which the controllers create the replacements of stopped pods.
const RETURN_S: i64 = 60;

/// Returns the record without a piece of work that is done; `None` if there is none.
pub(super) fn plan(snapshot: &Snapshot) -> Result<Option<Transfer>, Halt> {
    let mut next = snapshot.transfer.clone();
    for (index, cleanup) in snapshot.transfer.cleanups.iter().enumerate() {
        match run(snapshot, cleanup) {
            Err(Halt::Call(call)) => return Err(Halt::Call(call)),
            Ok(true) => {
                next.cleanups.remove(index);
                return Ok(Some(next));
            }
            Ok(false) | Err(_) => {}
        }
    }
    if next.has_ended() {
        let pods = &snapshot.pods;
        let are_back = pods.iter().any(|pod| is_active(pod))
            && pods.iter().all(|pod| !is_deleting(pod) && node_name(pod).is_some())
            && snapshot.seconds_since(next.since_s) > RETURN_S;
        next.pods_return &= !are_back && !snapshot.is_source_uncordoned();
        if snapshot.is_source_uncordoned() {
            next.evictions.clear();
        }
    }
    Ok((next != snapshot.transfer).then_some(next))
}

/// Returns whether the work is done.
fn run(snapshot: &Snapshot, cleanup: &Cleanup) -> Result<bool, Halt> {
    let (Cleanup::Unseal(place, _) | Cleanup::Retire(place)) = cleanup;
    if !snapshot.is_ready(&place.node) {
        return Ok(snapshot.is_deleted());
    }
    // A kubelet has neither seals nor jobs.
    let has_transfers = match snapshot.exists(place) {
        Err(Halt::Fail(_)) => false,
        other => other.map(|_| true)?,
    };
    let current = place_of(&snapshot.volume);
    let is_current = current.as_ref() == Some(place);
    match cleanup {
        Cleanup::Unseal(_, id) if is_current && has_transfers => {
            snapshot.execute(Command::Unseal(place.clone(), id.clone()))?
        }
        Cleanup::Retire(_) if !is_current => {
            if has_transfers {
                snapshot.execute(Command::CancelJobs(place.clone()))?;
            }
            // The directory may be the last copy of the data.
            if !snapshot.is_deleted()
                && let Some(current) = current
                && !snapshot.exists(&current)?
            {
                return Ok(false);
            }
            snapshot.execute(Command::Retire { place: place.clone(), keeps_data: snapshot.keeps_data })?;
        }
        _ => {}
    }
    Ok(true)
}
