//! Invariants of a run. Each compares what the applications have recorded with what the faults may cause. Pure.
//!
//! `INVARIANTS` names the file of each. `promises` calculates when a fenced pod may be stopped.

mod api;
mod calls;
mod identities;
mod jobs;
mod nodes;
mod policies;
mod promises;
mod removals;
mod replacements;
mod stops;
mod streams;
#[cfg(test)]
mod tests;
mod user;
mod volumes;

use faults::Problem;
use faults::monitor::calls::Call;
use faults::monitor::changes::Change;
use faults::monitor::writer::Writes;

use crate::bounds::Bounds;
use crate::pod_objects::PodEnds;
use crate::records::Run;
use crate::user::Round;

pub use calls::required_share;

/// Observations of a run, from time 0 on.
pub struct History<'a> {
    pub bounds: Bounds<'a>,
    pub runs: &'a [Run],
    pub writes: &'a Writes,
    /// Changes in the API, with the times at which they were seen.
    pub changes: &'a [(f64, Change)],
    pub pod_ends: &'a PodEnds,
    pub rounds: &'a [Round],
    /// Logs and `exec` on the node behind NAT. The source of each is the server.
    pub streams: &'a [Call],
}

/// Returns the time and the description of each violation.
type Invariant = fn(&History<'_>) -> Vec<(f64, String)>;

const INVARIANTS: &[(&str, Invariant)] = &[
    ("api-writes", api::lost_writes),
    ("api-available", api::gaps),
    ("volume-writes", volumes::lost_writes),
    ("volume-owner", volumes::foreign_volumes),
    ("volume-backups", |history| user::check(history, "volume-backups")),
    ("one-identity", identities::check),
    ("no-needless-stop", stops::check),
    ("no-early-removal", removals::check),
    ("replacement-first", replacements::check),
    ("nodes-ready", nodes::check),
    ("policy", policies::check),
    ("job-runs", jobs::check),
    ("calls", calls::check),
    ("streams", streams::check),
    ("history", |history| user::check(history, "history")),
    ("protection", |history| user::check(history, "protection")),
    ("roll-on-change", |history| user::check(history, "roll-on-change")),
    ("eviction", |history| user::check(history, "eviction")),
    ("custom-resources", |history| user::check(history, "custom-resources")),
    ("undo-namespace", |history| user::check_shop(history, "undo-namespace")),
];

pub fn check(history: &History<'_>) -> Vec<Problem> {
    let violations = |(name, invariant): &(&'static str, Invariant)| {
        invariant(history).into_iter().map(|(at, text)| Problem::new(at, name, text)).collect::<Vec<_>>()
    };
    INVARIANTS.iter().flat_map(violations).collect()
}
