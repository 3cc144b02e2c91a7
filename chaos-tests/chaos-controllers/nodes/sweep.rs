//! Pairs of faults, with each distance between them. Two time limits that disagree do so only in a narrow range of distances.

use std::num::NonZeroUsize;
use std::time::Duration;

use self::Time::{Fixed, Moved};
use super::plan::Kind::{
    Adopted, AgentDead, AgentStopped, ClosedPort, ControllersDead, Deregistered, DiskLost, Isolated,
    IsolatedPair, Orphaned, Outage, Suspended, WriteStall,
};
use super::plan::{Fault, Kind, Plan, Trial};
use crate::process::TICK;

/// Exceeds the stop, the kill and the release of a fenced pod, the withdrawal of a declaration, and the interval of stored heartbeats.
const FENCING_RANGE: Duration = Duration::from_secs(14);
/// Also exceeds the tolerations, the end of a term, and the grace period of Kubernetes.
const FULL_RANGE: Duration = Duration::from_secs(56);

/// A second of the run.
#[derive(Clone, Copy)]
enum Time {
    Fixed(u64),
    /// The distance is added.
    Moved(u64),
}

/// Name, number of nodes, longest distance, and faults with their start and end.
type Pair = (&'static str, usize, Duration, &'static [(Kind, Time, Time)]);

/// Isolations of node 0 that last until its pod is replaced.
const EARLY_ISOLATION: (Kind, Time, Time) = (Isolated(0), Fixed(4), Moved(20));
const LATE_ISOLATION: (Kind, Time, Time) = (Isolated(0), Moved(4), Moved(18));

const PAIRS: &[Pair] = &[
    (
        "two-cuts",
        3,
        FULL_RANGE,
        &[(Isolated(1), Fixed(4), Moved(4)), (IsolatedPair(0, 1), Moved(4), Moved(18))],
    ),
    (
        "witness-follows",
        4,
        FENCING_RANGE,
        &[(Isolated(0), Fixed(4), Moved(4)), (IsolatedPair(0, 2), Moved(4), Moved(18))],
    ),
    ("outage-isolation", 3, FULL_RANGE, &[(Outage, Fixed(4), Moved(5)), LATE_ISOLATION]),
    ("isolation-outage", 2, FENCING_RANGE, &[EARLY_ISOLATION, (Outage, Moved(4), Moved(8))]),
    ("stall-isolation", 3, FENCING_RANGE, &[(WriteStall, Fixed(4), Moved(5)), LATE_ISOLATION]),
    (
        "return-in-stall",
        2,
        FENCING_RANGE,
        &[(Isolated(0), Fixed(4), Moved(6)), (WriteStall, Moved(4), Moved(9))],
    ),
    (
        "short-return",
        2,
        FENCING_RANGE,
        &[(Isolated(0), Fixed(4), Moved(4)), (Isolated(0), Moved(5), Moved(19))],
    ),
    ("agent-restart", 2, FENCING_RANGE, &[EARLY_ISOLATION, (AgentDead(0), Moved(4), Moved(5))]),
    ("orderly-stop", 2, FENCING_RANGE, &[(AgentStopped(0), Fixed(5), Fixed(12)), LATE_ISOLATION]),
    ("suspension", 2, FENCING_RANGE, &[(Suspended(0), Fixed(4), Moved(4)), LATE_ISOLATION]),
    ("witness-disk", 2, FENCING_RANGE, &[EARLY_ISOLATION, (DiskLost(1), Moved(4), Moved(5))]),
    (
        "witness-deleted",
        3,
        FENCING_RANGE,
        &[(Deregistered(2), Fixed(5), Moved(18)), (IsolatedPair(0, 2), Moved(4), Moved(18))],
    ),
    ("leader-change", 2, FENCING_RANGE, &[EARLY_ISOLATION, (ControllersDead(0), Moved(4), Moved(8))]),
    ("port-outage", 2, FENCING_RANGE, &[(ClosedPort, Fixed(4), Moved(14)), (Outage, Moved(4), Moved(14))]),
    (
        "adoption",
        2,
        FENCING_RANGE,
        &[(Orphaned, Fixed(4), Fixed(5)), LATE_ISOLATION, (Adopted, Moved(6), Moved(7))],
    ),
];

/// Returns the trials of the pairs with these names, or of all. `step` and the `only` distance are numbers of ticks.
pub fn trials(names: &[String], step: NonZeroUsize, only: Option<u32>) -> Result<Vec<Trial>, String> {
    let known: Vec<&str> = PAIRS.iter().map(|(name, ..)| *name).collect();
    if let Some(name) = names.iter().find(|name| !known.contains(&name.as_str())) {
        return Err(format!("unknown pair {name:?}: choose {}", known.join(", ")));
    }
    let mut trials = Vec::new();
    for pair in PAIRS {
        let (name, _, longest, _) = *pair;
        if names.is_empty() || names.iter().any(|chosen| chosen == name) {
            let last = (longest.as_millis() / TICK.as_millis()) as u32;
            let distances = only.unwrap_or(0)..=only.unwrap_or(last);
            trials.extend(distances.step_by(step.get()).map(|ticks| trial(pair, ticks)));
        }
    }
    Ok(trials)
}

fn trial(&(name, nodes, _, faults): &Pair, ticks: u32) -> Trial {
    let distance = TICK * ticks;
    let time = |time: Time| match time {
        Fixed(second) => Duration::from_secs(second),
        Moved(second) => Duration::from_secs(second) + distance,
    };
    let faults = faults.iter().map(|&(kind, start, end)| Fault { kind, start: time(start), end: time(end) });
    Trial {
        name: format!("{name}, {distance:?} apart"),
        arguments: format!("sweep {name} --distance {ticks}"),
        seed: ticks.into(),
        plan: Plan { faults: faults.collect(), has_bare_pod: false, ..Plan::calm(nodes) },
    }
}
