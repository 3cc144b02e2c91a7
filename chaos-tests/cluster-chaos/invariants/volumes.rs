//! A container finds its pod's own volume, with all that its predecessors have synced.

use super::History;
use crate::records::Run;
use crate::user::SHOP;

pub fn lost_writes(history: &History<'_>) -> Vec<(f64, String)> {
    losses(history.runs)
        .filter(|(run, _)| run.identity.app != SHOP)
        .map(|(run, text)| (run.start, text))
        .collect()
}

/// Returns the runs that have found less than the last synced write of their pod, each with a description.
pub fn losses(runs: &[Run]) -> impl Iterator<Item = (&Run, String)> {
    runs.iter().enumerate().filter_map(|(index, run)| {
        let has_written = |other: &&Run| {
            other.identity.pod == run.identity.pod && other.last <= run.start && other.synced > 0
        };
        let synced = runs[..index].iter().rfind(has_written)?.synced;
        let found = run.found.as_ref()?.count;
        (found < synced)
            .then(|| (run, format!("{run} found write {found} in its volume, but write {synced} was synced")))
    })
}

pub fn foreign_volumes(history: &History<'_>) -> Vec<(f64, String)> {
    let foreign = history.runs.iter().filter_map(|run| {
        let owner = &run.found.as_ref()?.owner;
        (!owner.is_empty() && *owner != run.identity.pod)
            .then(|| (run.start, format!("{run} has the volume of {owner}")))
    });
    foreign.collect()
}
