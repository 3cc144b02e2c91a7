//! Deliberate bugs, with which the simulator (`chaos-tests/controllers`) proves that it would detect them. Only builds with debug
//! assertions have them: in a release none can be chosen, and every check is `false` at compile time.

use std::sync::atomic::{AtomicU8, Ordering};

/// Deliberate bug in the fencing of the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Sabotage {
    /// Other agents without contact do not prove an outage.
    OutageCountsAsIsolation = 1,
    /// An agent that reaches no other one assumes an outage.
    IsolationCountsAsOutage,
    /// An agent that lost contact long before this one proves an outage.
    OldSilenceProvesOutage,
    /// Pods are fenced without their toleration.
    TolerationNotAwaited,
    /// A restarted agent counts the time without contact from its start.
    RecordNotResumed,
    /// A restarted agent starts pods that must not run twice from its copy on disk.
    StartsWithoutServer,
    /// Fenced pods stay stopped when contact is restored.
    NeverUnfenced,
    /// A restarted agent measures the time without contact with the wall clock.
    RecordByWallClock,
}

/// All sabotages, with their names on the command line.
pub const SABOTAGES: &[(&str, Sabotage)] = &[
    ("outage-counts-as-isolation", Sabotage::OutageCountsAsIsolation),
    ("isolation-counts-as-outage", Sabotage::IsolationCountsAsOutage),
    ("old-silence-proves-outage", Sabotage::OldSilenceProvesOutage),
    ("toleration-not-awaited", Sabotage::TolerationNotAwaited),
    ("record-not-resumed", Sabotage::RecordNotResumed),
    ("starts-without-server", Sabotage::StartsWithoutServer),
    ("never-unfenced", Sabotage::NeverUnfenced),
    ("record-by-wall-clock", Sabotage::RecordByWallClock),
];

static CHOSEN: AtomicU8 = AtomicU8::new(0);

/// Sets the sabotage of this process. Panics in a build that has none.
pub fn choose(sabotage: Option<Sabotage>) {
    assert!(cfg!(debug_assertions) || sabotage.is_none(), "sabotages need a build without --release");
    CHOSEN.store(sabotage.map_or(0, |sabotage| sabotage as u8), Ordering::Relaxed);
}

/// Returns whether this sabotage was chosen.
pub(crate) fn is(sabotage: Sabotage) -> bool {
    cfg!(debug_assertions) && CHOSEN.load(Ordering::Relaxed) == sabotage as u8
}
