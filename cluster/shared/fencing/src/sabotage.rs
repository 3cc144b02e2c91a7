//! Deliberate bugs, with which the model check (`chaos-tests/fencing-model`) proves that it would detect them. Only builds with debug
//! assertions have them: in a release none can be chosen, and every check is `false` at compile time.

use std::sync::atomic::{AtomicU8, Ordering};

/// Deliberate bug in the fencing protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Sabotage {
    /// The promise of one witness keeps a pod running.
    OneWitnessPromises = 1,
    /// The consent of one witness releases a pod.
    OneWitnessConsents,
    /// A pod starts although an earlier agent may have declared it.
    UnknownPodStarts,
    /// A late promise extends a deadline that has passed.
    ExpiredDeadlineRenewed,
    /// New terms replace the old ones before they are written.
    EarlierTermsDropped,
    /// A killed pod starts again before its new declaration is written.
    ExpiredPodStartsBeforeWrite,
    /// A restarted witness consents at once.
    RestartEndsPromises,
    /// A pod is released before its grace period is over.
    ReleasedWhileStopping,
    /// All clocks are taken to run at the same speed.
    DriftIgnored,
    /// A promise between the two rounds of questions is ignored.
    AskedOnce,
    /// The servers ignore their own promise.
    ServersNotAsked,
}

/// All sabotages, with their names on the command line.
pub const SABOTAGES: &[(&str, Sabotage)] = &[
    ("one-witness-promises", Sabotage::OneWitnessPromises),
    ("one-witness-consents", Sabotage::OneWitnessConsents),
    ("unknown-pod-starts", Sabotage::UnknownPodStarts),
    ("expired-deadline-renewed", Sabotage::ExpiredDeadlineRenewed),
    ("earlier-terms-dropped", Sabotage::EarlierTermsDropped),
    ("expired-pod-starts-before-write", Sabotage::ExpiredPodStartsBeforeWrite),
    ("restart-ends-promises", Sabotage::RestartEndsPromises),
    ("released-while-stopping", Sabotage::ReleasedWhileStopping),
    ("drift-ignored", Sabotage::DriftIgnored),
    ("asked-once", Sabotage::AskedOnce),
    ("servers-not-asked", Sabotage::ServersNotAsked),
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
