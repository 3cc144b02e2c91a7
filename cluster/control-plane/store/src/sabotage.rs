//! Fault injection, with which the simulator proves that it would detect such faults. Only builds with debug
//! assertions have them: in a release no fault can be chosen, and every check is `false` at compile time.

/// Fault to inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Sabotage {
    /// The log reports entries as durable before they are synced.
    AckBeforeSync = 1,
    /// A leader serves linearizable reads without confirmation by a quorum.
    SkipReadIndex,
    /// A follower serves linearizable reads from its local state.
    FollowerReadsLocal,
    /// A vote is kept in memory only.
    VoteNotPersisted,
    /// A restarted member applies some transactions twice.
    AppliedTwiceAfterRestart,
    /// A transaction that was sent twice is applied twice.
    RepeatedTicketApplied,
    /// The first event after a leader change is not delivered.
    EventLostAtLeaderChange,
    /// A snapshot lacks the newest change.
    SnapshotWithoutTail,
    /// A snapshot lacks the deletions.
    SnapshotWithoutDeletes,
    /// An incremental snapshot keeps the objects that were deleted before its history.
    DeletedObjectKept,
    /// Some transactions get the revision of the one before.
    RevisionReused,
    /// Preconditions on revisions are not checked.
    PreconditionIgnored,
    /// Preconditions on a lease's epoch are not checked.
    EpochIgnored,
    /// A rejected transaction is applied nevertheless.
    RejectedApplied,
    /// Only the first operation of a transaction is applied.
    TransactionSplit,
    /// A leader counts unreachable members as reachable when it changes the membership.
    MinorityMembership,
    /// A log tail torn by a crash stays in the file.
    TornTailKept,
    /// Data written but not synced before a restart is not synced at start.
    StartNotSynced,
    /// A recycled log file keeps its old bytes.
    SpareNotZeroed,
    /// The new name of such a file is not synced before its bytes are overwritten.
    SpareNameNotSynced,
    /// Checksums of the log are not verified.
    ChecksumIgnored,
    /// Checksums of snapshots are not verified.
    SnapshotUnchecked,
    /// Two events are delivered in the wrong order.
    WatchOutOfOrder,
    /// An event is delivered twice.
    WatchDuplicate,
    /// A progress notice is delivered between the events of one transaction.
    WatchTransactionSplit,
    /// A progress notice gives a later revision than was delivered.
    BookmarkTooEarly,
    /// A watch that resumes misses the first event.
    ResumeSkipsOne,
    /// A watcher by a field receives no event when an object no longer has its value.
    FieldWatchMissesLeavers,
    /// Watches on a member without a quorum stay open.
    WatchSilent,
    /// A watch whose queue was dropped misses the next event.
    SlowWatchSkipsOne,
    /// Changes older than the history's window are removed, however few there are.
    HistoryByAgeOnly,
    /// A member does not apply some log entries.
    EntrySkipped,
    /// The log is kept for a slow member, however long it becomes.
    LogKeptForSlowMembers,
    /// The log is purged up to the newest snapshot, also while an older one is being sent.
    LogNotRetained,
    /// A leader whose disk hangs keeps its leadership.
    HangingLeaderStays,
    /// The cluster version is raised when the first member has a newer release.
    VersionRaisedEarly,
    /// A proposal that the leader cannot decode enters the log.
    UndecodableLogged,
    /// A member that has lost acknowledged log entries continues.
    LostLogAccepted,
    /// The name of a restored or recovered directory is not synced.
    NewDirectoryNotSynced,
    /// An interrupted recovery is not completed.
    RecoveryNotCompleted,
    /// Two threads can install snapshots at once. Detected by the simulation of threads.
    SnapshotsInstalledAtOnce,
    /// The events of a transaction are queued one by one. Detected by the simulation of threads.
    EventsQueuedSingly,
}

/// All faults for simulated clusters, with their names on the command line.
pub const SABOTAGES: &[(&str, Sabotage)] = &[
    ("ack-before-fsync", Sabotage::AckBeforeSync),
    ("skip-read-index", Sabotage::SkipReadIndex),
    ("follower-reads-local", Sabotage::FollowerReadsLocal),
    ("vote-not-persisted", Sabotage::VoteNotPersisted),
    ("applied-twice-after-restart", Sabotage::AppliedTwiceAfterRestart),
    ("repeated-ticket-applied", Sabotage::RepeatedTicketApplied),
    ("event-lost-at-leader-change", Sabotage::EventLostAtLeaderChange),
    ("snapshot-without-tail", Sabotage::SnapshotWithoutTail),
    ("snapshot-without-deletes", Sabotage::SnapshotWithoutDeletes),
    ("deleted-object-kept", Sabotage::DeletedObjectKept),
    ("revision-reused", Sabotage::RevisionReused),
    ("guard-ignored", Sabotage::PreconditionIgnored),
    ("fence-ignored", Sabotage::EpochIgnored),
    ("rejected-applied", Sabotage::RejectedApplied),
    ("transaction-split", Sabotage::TransactionSplit),
    ("minority-membership", Sabotage::MinorityMembership),
    ("torn-tail-kept", Sabotage::TornTailKept),
    ("start-not-synced", Sabotage::StartNotSynced),
    ("spare-not-zeroed", Sabotage::SpareNotZeroed),
    ("spare-name-not-synced", Sabotage::SpareNameNotSynced),
    ("checksum-ignored", Sabotage::ChecksumIgnored),
    ("snapshot-unchecked", Sabotage::SnapshotUnchecked),
    ("watch-out-of-order", Sabotage::WatchOutOfOrder),
    ("watch-duplicate", Sabotage::WatchDuplicate),
    ("watch-transaction-split", Sabotage::WatchTransactionSplit),
    ("bookmark-too-early", Sabotage::BookmarkTooEarly),
    ("resume-skips-one", Sabotage::ResumeSkipsOne),
    ("field-watch-misses-leavers", Sabotage::FieldWatchMissesLeavers),
    ("watch-silent", Sabotage::WatchSilent),
    ("slow-watch-skips-one", Sabotage::SlowWatchSkipsOne),
    ("history-by-age-only", Sabotage::HistoryByAgeOnly),
    ("entry-skipped", Sabotage::EntrySkipped),
    ("log-kept-for-slow-members", Sabotage::LogKeptForSlowMembers),
    ("log-not-retained", Sabotage::LogNotRetained),
    ("hanging-leader-stays", Sabotage::HangingLeaderStays),
    ("version-raised-early", Sabotage::VersionRaisedEarly),
    ("undecodable-logged", Sabotage::UndecodableLogged),
    ("lost-log-accepted", Sabotage::LostLogAccepted),
    ("new-directory-not-synced", Sabotage::NewDirectoryNotSynced),
    ("recovery-not-completed", Sabotage::RecoveryNotCompleted),
];

static CHOSEN: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(0);

/// Sets the fault for every store in this process. Panics in a build that has no faults.
pub fn choose(fault: Option<Sabotage>) {
    assert!(cfg!(debug_assertions) || fault.is_none(), "sabotages need a build without --release");
    CHOSEN.store(fault.map_or(0, |fault| fault as u8), std::sync::atomic::Ordering::Relaxed);
}

#[cfg(test)]
thread_local! {
    /// Fault of this thread: unit tests share a process.
    pub(crate) static OF_THREAD: std::cell::Cell<Option<Sabotage>> = const { std::cell::Cell::new(None) };
}

/// Returns whether this fault was chosen.
#[cfg(test)]
pub(crate) fn is(fault: Sabotage) -> bool {
    OF_THREAD.get() == Some(fault)
}

/// Returns whether this fault was chosen.
#[cfg(not(test))]
pub(crate) fn is(fault: Sabotage) -> bool {
    cfg!(debug_assertions) && CHOSEN.load(std::sync::atomic::Ordering::Relaxed) == fault as u8
}

/// Returns whether any fault was chosen.
pub(crate) fn is_any() -> bool {
    cfg!(debug_assertions) && SABOTAGES.iter().any(|(_, fault)| is(*fault))
}

/// Asserts an invariant, also in releases. Not under a sabotage: the simulator must detect that by its effect on clients.
macro_rules! invariant {
    ($holds:expr, $($message:tt)+) => {
        assert!($holds || $crate::sabotage::is_any(), $($message)+)
    };
}
pub(crate) use invariant;
