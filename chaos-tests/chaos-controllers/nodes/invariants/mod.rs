//! Invariants of `docs/operate/failures.md`, checked at the end of each tick. They use the true state of the simulation, and none of
//! the decisions of the code under test.
//!
//! - `runs_once`: no pod runs twice that must have its name or volume for itself
//! - `removals`: no Pod object is gone while its container runs
//! - `evictions`: the controllers mark no node as unreachable too early, and end no pod sooner than Kubernetes unless its replacement
//!   is ready; `replicas` has the evidence for that
//! - `surge`: extra replicas keep within `maxSurge`, and a second failure does not end a failover
//! - `fences`: no agent and no guard stops a pod without need
//! - `progress`: a single failed node is marked and its pods are replaced in time, and a healed cluster converges

mod evictions;
mod fences;
pub mod progress;
mod removals;
mod replicas;
mod runs_once;
mod surge;

use std::sync::Arc;
use std::time::Duration;

use fake_api::Change;

use super::machine::Machine;
use super::world::World;

/// Grace period of a silent machine.
const SILENT_GRACE: Duration = Duration::from_secs(5);
/// Grace period of a machine that answers.
const KUBERNETES_GRACE: Duration = Duration::from_secs(50);
/// Time after which the interchangeable pods of a single silent machine get an extra replica.
const EARLY_REPLACEMENT: Duration = Duration::from_secs(10);
/// Allowance for the ticks, and for requests in flight.
const TOLERANCE: Duration = Duration::from_millis(500);

/// State at the end of a tick.
pub struct Tick<'a> {
    pub now: Duration,
    pub world: &'a World,
    pub machines: &'a [Machine],
    /// Changes during the tick.
    pub changes: &'a [Arc<Change>],
}

pub struct Invariants {
    evictions: evictions::Evictions,
    fences: fences::Fences,
    removals: removals::Removals,
}

impl Invariants {
    pub fn new(nodes: usize) -> Invariants {
        Invariants {
            evictions: evictions::Evictions::new(nodes),
            fences: fences::Fences::new(nodes),
            removals: removals::Removals::default(),
        }
    }

    /// Returns the first violation.
    pub fn check(&mut self, tick: &Tick<'_>) -> Result<(), String> {
        self.removals.check(tick)?;
        runs_once::check(tick)?;
        self.evictions.check(tick)?;
        self.fences.check(tick)?;
        surge::check(tick)?;
        progress::check_replacement(tick)
    }
}
