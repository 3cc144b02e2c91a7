//! The user's rounds end, and find what the manual promises. A restore of the cluster excuses all rounds that it overlaps.

use faults::fault::Condition::{DiskFull, NodeDeleted, Restored};
use faults::fault::is_server;

use super::{History, volumes};
use crate::bounds::{Bounds, RECOVERY, has};
use crate::records::Run;
use crate::times::Times;
use crate::user::{Observation, Round, SHOP};

/// Seconds for which a server records no history after the store was full.
const FULL_STORE_PAUSE: f64 = 60.0;
/// Seconds from the end of a fault until the user sees its record.
const RECORD_DELAY: f64 = 0.1;

/// Judges the rounds of one activity.
pub fn check(history: &History<'_>, rule: &str) -> Vec<(f64, String)> {
    let restored = history.bounds.anywhere(&[Restored]).longer(RECORD_DELAY);
    let rounds =
        history.rounds.iter().filter(|round| round.rule == rule && !restored.overlaps(round.from, round.to));
    rounds.filter_map(|round| Some((round.from, violation(&history.bounds, round)?))).collect()
}

fn violation(bounds: &Bounds<'_>, round: &Round) -> Option<String> {
    let during = |times: Times| times.overlaps(round.from, round.to);
    match &round.observation {
        Observation::Unfinished(step) => Some(step.clone()),
        Observation::Changed { recorded: None, .. } if during(unrecorded(bounds)) => None,
        Observation::Changed { made, recorded, .. } if recorded.as_ref() != Some(made) => {
            Some(format!("the API has acknowledged {made:?}, but the history has {recorded:?}"))
        }
        Observation::Changed { made, undone, .. } => (undone.as_ref() != Some(&made.before))
            .then(|| format!("the undo of {made:?} has left {undone:?}")),
        Observation::Deleted { path, was_accepted: true, .. } => Some(format!("DELETE {path} has succeeded")),
        Observation::Deleted { path, is_intact, .. } => {
            (!is_intact).then(|| format!("after DELETE {path}, the protected object or a parent is deleted"))
        }
        Observation::BackedUp { synced, restored } => (*restored < Some(*synced))
            .then(|| format!("write {synced} was synced before a backup, whose copy has {restored:?}")),
        Observation::Rolled => None,
        Observation::Converted { wrong } => wrong.first().cloned(),
        Observation::Evicted { node, at_once } => {
            // The pod may have been stopped, or not have been ready.
            let disturbed = bounds.when(|fault| fault.hosts.contains(node) || has(fault, &[Restored]))
                | bounds.no_heartbeats(node);
            (*at_once && !during(disturbed.longer(RECOVERY)))
                .then(|| format!("the pod on {node} was evicted before its replacement"))
        }
        Observation::Restored { missing, .. } => (!missing.is_empty() && !may_be_incomplete(bounds, round))
            .then(|| format!("the restored namespace lacks {missing:?}")),
    }
}

/// Returns the times in which changes and deletions may get no entry.
fn unrecorded(bounds: &Bounds<'_>) -> Times {
    let full = bounds.when(|fault| has(fault, &[DiskFull]) && fault.hosts.iter().any(|host| is_server(host)));
    full.longer(RECOVERY + FULL_STORE_PAUSE)
}

/// Judges the restores of the namespace, and the rows that its pods have found.
pub fn check_shop(history: &History<'_>, rule: &str) -> Vec<(f64, String)> {
    let losses = volumes::losses(history.runs)
        .filter(|(run, _)| run.identity.app == SHOP && !may_lose_rows(history, run));
    losses.map(|(run, text)| (run.start, text)).chain(check(history, rule)).collect()
}

fn may_lose_rows(history: &History<'_>, run: &Run) -> bool {
    let bounds = &history.bounds;
    // The objects of a snapshot may not match the directories on the node.
    let first = history.runs.iter().find(|other| other.identity.pod == run.identity.pod).unwrap_or(run);
    let is_excused =
        |round: &Round| (round.from..=round.to).contains(&run.start) && may_be_incomplete(bounds, round);
    bounds.anywhere(&[Restored]).overlaps(first.start, run.start) || history.rounds.iter().any(is_excused)
}

/// Returns whether a fault may have kept the namespace of this round from coming back whole.
fn may_be_incomplete(bounds: &Bounds<'_>, round: &Round) -> bool {
    let during = |times: Times| times.overlaps(round.from, round.to);
    let is_admitted = match round.observation {
        Observation::Restored { is_admitted, .. } => is_admitted,
        // A round that a restore has ended does not record whether the user had accepted an empty volume.
        Observation::Unfinished(_)
            if round.rule == "undo-namespace"
                && during(bounds.anywhere(&[Restored]).longer(RECORD_DELAY)) =>
        {
            true
        }
        _ => return false,
    };
    during(unrecorded(bounds))
        || (is_admitted && during(bounds.anywhere(&[DiskFull, NodeDeleted]).longer(RECOVERY)))
}
