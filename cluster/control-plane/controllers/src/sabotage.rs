//! Deliberate bugs, with which the simulator (`chaos-tests/chaos-controllers`) proves that it would detect them. Only builds with debug
//! assertions have them: in a release none can be chosen, and every check is `false` at compile time.

use std::sync::atomic::{AtomicU8, Ordering};

/// Deliberate bug in the controllers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Sabotage {
    /// A machine without heartbeats counts as silent, even if it answers.
    MachinesNotProbed = 1,
    /// The grace periods of nodes continue during an outage of the servers.
    NoFreshStart,
    /// Pods are evicted as soon as their node is tainted.
    TolerationsIgnored,
    /// A node that is ready again keeps its taints.
    TaintsKept,
    /// Interchangeable pods get extra replicas on nodes that became unreachable together.
    SimultaneousFailuresIgnored,
    /// No pod of a silent machine gets an extra replica.
    NoExtraReplicas,
    /// Pods get an extra replica whatever their volumes are.
    EveryVolumeStateless,
    /// A pod is deleted as soon as its extra replica exists.
    OriginalDeletedFirst,
    /// Tolerations begin when a silent machine loses its traffic, not after the grace period of Kubernetes.
    TolerationsBeginEarly,
    /// Terminating pods are removed from every node that is not ready.
    UnreadyNodesOutOfService,
    /// A StatefulSet replaces its terminating pods at once.
    TerminatingMembersReplaced,
    /// The finalizer of a Job's pod is removed before the status lists the pod.
    JobPodsReleasedFirst,
    /// An object that was deleted and created again between two lists triggers nothing.
    ReplacedObjectsIgnored,
    /// A ReplicaSet does not count the pods that it has created until their events arrive.
    OwnWritesNotRecorded,
    /// A new leader acts on caches that lack the writes of its predecessor.
    CachesNotConfirmed,
    /// Tolerations expire by the wall clock of the leader.
    EvictionByWallClock,
    /// Pods are evicted for the taints of a cached Node, without confirmation by the API.
    EvictionFromCache,
}

/// All sabotages, with their names on the command line.
pub const SABOTAGES: &[(&str, Sabotage)] = &[
    ("machines-not-probed", Sabotage::MachinesNotProbed),
    ("no-fresh-start", Sabotage::NoFreshStart),
    ("tolerations-ignored", Sabotage::TolerationsIgnored),
    ("taints-kept", Sabotage::TaintsKept),
    ("simultaneous-failures-ignored", Sabotage::SimultaneousFailuresIgnored),
    ("no-extra-replicas", Sabotage::NoExtraReplicas),
    ("every-volume-stateless", Sabotage::EveryVolumeStateless),
    ("original-deleted-first", Sabotage::OriginalDeletedFirst),
    ("tolerations-begin-early", Sabotage::TolerationsBeginEarly),
    ("unready-nodes-out-of-service", Sabotage::UnreadyNodesOutOfService),
    ("terminating-members-replaced", Sabotage::TerminatingMembersReplaced),
    ("job-pods-released-first", Sabotage::JobPodsReleasedFirst),
    ("replaced-objects-ignored", Sabotage::ReplacedObjectsIgnored),
    ("own-writes-not-recorded", Sabotage::OwnWritesNotRecorded),
    ("caches-not-confirmed", Sabotage::CachesNotConfirmed),
    ("eviction-by-wall-clock", Sabotage::EvictionByWallClock),
    ("eviction-from-cache", Sabotage::EvictionFromCache),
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
