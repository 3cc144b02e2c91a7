//! Scope of one model check.

use fencing::Limits;

/// Limits that last for a number of ticks of [`Clocks::EXACT`].
pub const ONE_TICK: Limits = Limits { stop_after_seconds: 50, kill_after_seconds: 99 };
pub const TWO_TICKS: Limits = Limits { stop_after_seconds: 150, kill_after_seconds: 200 };
pub const THREE_TICKS: Limits = Limits { stop_after_seconds: 150, kill_after_seconds: 300 };

/// Time for which a guard may be late, by a slow node's clock. It is 2 s by the other clocks.
pub const GUARD_LAG_MS: i32 = 1_980;

/// The length of a tick by the clock of the pod's node, and by those of servers and witnesses. They differ by 1 %.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    pub node_ms: i32,
    pub others_ms: i32,
}

impl Clocks {
    /// The node is slow. The latest kill and the earliest release fall on the same tick.
    pub const EXACT: Clocks = Clocks { node_ms: 100_991, others_ms: 102_000 };
    /// The node is slow. A tick falls 20 ms before the earliest release under [`TWO_TICKS`], when the pod may still run.
    pub const JUST_BEFORE: Clocks = Clocks { node_ms: 100_981, others_ms: 101_990 };
    pub const FAST_NODE: Clocks = Clocks { node_ms: 101_000, others_ms: 100_000 };
}

/// Faults beside those of every check: lost and late messages, hung processes, stale caches and restarts of servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The agent restarts, or its machine, which may lose the marker.
    NodeRestart,
    WitnessRestart,
}

/// Something outside of the crate `fencing` on which the invariant depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    GuardBeforeWrite,
    /// Terms are not written if their deadline has passed when the guard replies: it would have no time to kill.
    DeliveredInTime,
    ConditionalWrite,
    ConditionalRelease,
    PromiseCountsFromRequest,
    MarkerBeforeWrite,
    StartGateDelivers,
    StartGateChecks,
    /// A pod that has waited for the first list is inherited if that list shows a request.
    ListedPodIsInherited,
    /// Assumption: a guard lives as long as its sandbox.
    GuardSurvives,
}

#[derive(Clone, Copy, Debug)]
pub struct Scope {
    pub name: &'static str,
    /// The terms among which the agent changes at will. Witnesses have the numbers 1 to 3.
    pub terms: &'static [(Limits, &'static [usize])],
    pub clocks: Clocks,
    pub faults: &'static [Fault],
    /// The state remembers a kill, to show that the pod can start again. This doubles the states.
    pub records_kills: bool,
    pub broken: Option<Rule>,
}

impl Scope {
    pub fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }

    pub fn keeps(&self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }

    /// Returns the number of witnesses in all terms together.
    pub fn witnesses(&self) -> usize {
        self.terms.iter().flat_map(|(_, witnesses)| *witnesses).copied().max().unwrap_or(0)
    }

    pub fn term_ids(&self) -> std::ops::Range<u8> {
        0..self.terms.len() as u8
    }
}
