//! openraft with this store's state machine: its handle and its configuration.

use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::ReadPolicy;

use crate::config::StoreConfig;
use crate::error::OpenError;
use crate::raft::Types;
use crate::state_machine::StateMachine;

/// Handle of this member's Raft task.
pub(crate) type Raft = openraft::Raft<Types, StateMachine>;

/// Returns whether this member leads, and a quorum has acknowledged its log or a heartbeat within `contact_timeout`.
pub(crate) fn leads_a_quorum(raft: &Raft, contact_timeout: Duration) -> bool {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    if !metrics.state.is_leader() {
        return false;
    }
    let is_only_voter = metrics.membership_config.voter_ids().eq([metrics.id]);
    is_only_voter || metrics.last_quorum_acked.is_none_or(|acked| acked.elapsed() < contact_timeout)
}

/// Renews the lease of this leader with a round of heartbeats, if it is about to end: openraft accepts no writes without it.
pub(crate) async fn renew_lease(raft: &Raft) {
    if !leads_a_quorum(raft, Duration::from_millis(raft.config().election_timeout_max / 2))
        && let Err(error) = raft.get_read_linearizer(ReadPolicy::ReadIndex).await
    {
        tracing::debug!(%error, "cannot renew the leader's lease");
    }
}

/// Returns openraft's configuration.
///
/// Its times are limits for distant members: the heartbeat interval for the response to a heartbeat, the shortest election
/// timeout for a vote, and the longest for the leader's lease. They seldom delay a failover: `raft_timer.rs` sends the
/// heartbeats, and `failover.rs` starts most elections. Otherwise openraft waits for the old leader's lease to end, and then
/// for a random election timeout.
pub(crate) fn raft_config(cfg: &StoreConfig) -> Result<openraft::Config, OpenError> {
    let timings = &cfg.timings;
    let config = openraft::Config {
        cluster_name: "trireme".to_owned(),
        heartbeat_interval: timings.heartbeat.max(timings.round_trip * 9 / 10).as_millis() as u64,
        election_timeout_min: (timings.election_min / 2).max(timings.round_trip).as_millis() as u64,
        election_timeout_max: (timings.election_max / 2).max(timings.round_trip * 2).as_millis() as u64,
        // `raft_timer.rs` sends the heartbeats, and allows elections.
        enable_tick: false,
        enable_elect: false,
        enable_pre_vote: Some(true),
        // A restarted leader requests votes like any other member.
        enable_leader_restore: Some(false),
        max_payload_entries: cfg.limits.append_entries,
        snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(cfg.limits.snapshot_entries),
        // Never on its own: `compaction.rs` purges the log.
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: 64,
        install_snapshot_timeout: 120_000,
        ..openraft::Config::default()
    };
    config.validate().map_err(|e| OpenError::Config { problem: e.to_string() })
}
