//! Invariants of `docs/operate/failures.md`, checked at the end of each tick. They use the true state of the simulation, and none of
//! the decisions of the code under test.
//!
//! - `runs_once`: no member of the StatefulSet, and no pod with the volume, runs twice
//! - `evictions`: the controllers mark no node as unreachable and delete no pod too early
//! - `fences`: no agent and no guard stops a pod without need
//! - `progress`: a single failed node is marked and its pods are replaced in time, and a healed cluster converges

mod evictions;
mod fences;
pub mod progress;
mod runs_once;

use std::sync::Arc;
use std::time::Duration;

use fake_api::Change;

use super::machine::Machine;
use super::world::World;

/// Grace period of a silent machine.
const SILENT_GRACE: Duration = Duration::from_secs(5);
/// Grace period of a machine that answers.
const KUBERNETES_GRACE: Duration = Duration::from_secs(50);
/// Time after which the interchangeable pods of a single silent machine are replaced.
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
}

impl Invariants {
    pub fn new(nodes: usize) -> Invariants {
        Invariants { evictions: evictions::Evictions::new(nodes), fences: fences::Fences::new(nodes) }
    }

    /// Returns the first violation.
    pub fn check(&mut self, tick: &Tick<'_>) -> Result<(), String> {
        runs_once::check(tick)?;
        self.evictions.check(tick)?;
        self.fences.check(tick)?;
        progress::check_replacement(tick)
    }
}
