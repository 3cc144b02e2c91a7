//! Immediate election of a new leader when the old one's process has died or does not respond.
//!
//! Raft waits for an election timeout. But when a process dies, its connections close and new ones are refused,
//! which is known within a millisecond; and a leader that cannot receive still sends heartbeats (see
//! `leader_health.rs`). The member that detects this asks the others for confirmation. If a quorum agrees, it starts
//! an election, and the members that agreed vote without waiting for the old leader's lease to end. A leader that a
//! quorum can still reach is never disturbed, and Raft's voting rules stay in force unchanged.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::common::member::MemberId;
use crate::leadership::Leadership;
use crate::leadership::leader_health::LeaderHealth;
use crate::peer::{Kind, Lane, LeaderFailureRequest, LeaderFailureResponse, LinkState, Peers};
use crate::raft::LogId;
use crate::state_machine::consensus::Raft;

/// Delay after which the next member in rank starts an election.
const RANK_DELAY: Duration = Duration::from_millis(40);
/// Time that a member waits to detect the failure itself before it answers that the leader is alive.
const DETECTION_TIMEOUT: Duration = Duration::from_millis(60);
/// Timeout for the confirmation of another member.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(150);
/// Time for which votes are allowed after this member confirmed that the leader is dead.
const VOTES_ALLOWED: Duration = Duration::from_millis(500);

/// Detects the failure of the leader's process.
pub(crate) struct Failover {
    raft: Raft,
    peers: Arc<Peers>,
    leadership: watch::Receiver<Leadership>,
    leader_health: Arc<LeaderHealth>,
    /// Time until which votes are allowed although the old leader's lease has not ended.
    votes_allowed_until: Mutex<Option<Instant>>,
}

impl Failover {
    pub(crate) fn new(
        raft: Raft,
        peers: Arc<Peers>,
        leadership: watch::Receiver<Leadership>,
        leader_health: Arc<LeaderHealth>,
    ) -> Arc<Failover> {
        Arc::new(Failover { raft, peers, leadership, leader_health, votes_allowed_until: Mutex::new(None) })
    }

    /// Returns whether votes are allowed although the old leader's lease has not ended.
    pub(crate) fn allows_votes(&self) -> bool {
        self.votes_allowed_until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Monitors the leader until cancelled.
    pub(crate) async fn run(self: Arc<Self>, cancel: CancellationToken) {
        let mut leadership = self.leadership.clone();
        let work = async {
            loop {
                let now = *leadership.borrow_and_update();
                let failed = async {
                    match now.leader {
                        Some(leader) if !now.is_self => self.wait_for_failure(leader).await,
                        _ => std::future::pending().await,
                    }
                };
                tokio::select! {
                    changed = leadership.changed() => if changed.is_err() { return },
                    () = failed => self.replace(now).await,
                }
            }
        };
        cancel.run_until_cancelled(work).await;
    }

    /// Returns when an established connection to the leader has closed and cannot be restored, or when the leader
    /// has left a health check unanswered for several heartbeats.
    async fn wait_for_failure(&self, leader: MemberId) {
        let closed = async {
            let mut state = self.peers.link(leader, Lane::Control).state();
            if state.wait_for(|state| *state == LinkState::Up).await.is_err()
                || state.wait_for(is_closed).await.is_err()
            {
                std::future::pending::<()>().await;
            }
        };
        let mut missed = self.leader_health.missed_heartbeats();
        tokio::select! {
            () = closed => {}
            // The health checks end only with the store, after this task.
            is_dead = async { missed.wait_for(|missed| missed.is_leader_dead()).await.is_ok() } => debug_assert!(is_dead),
        }
    }

    /// Returns whether this member itself still considers the leader dead.
    fn suspects_failure(&self, leader: MemberId) -> bool {
        *self.peers.link(leader, Lane::Control).state().borrow() != LinkState::Up
            || self.leader_health.missed_heartbeats().borrow().confirms_dead_leader()
    }

    /// Tries to replace the leader, until it is replaced or turns out to be alive.
    async fn replace(&self, old: Leadership) {
        let Some(leader) = old.leader else { return };
        tracing::debug!(leader, "the leader is disconnected or does not respond");
        let (voters, last) = self.voters_and_log();
        let me = self.peers.me();
        if !voters.contains(&me) {
            self.leadership_changed(old, RANK_DELAY * 8).await;
            return;
        }
        // Passive members come last, so they usually start an election only if no other member has the newest log.
        let order = |id: MemberId| (self.peers.is_passive(id), id);
        let rank = voters.iter().filter(|id| **id != leader && order(**id) < order(me)).count() as u32;
        if rank > 0 && self.leadership_changed(old, RANK_DELAY * rank).await {
            return;
        }
        if !self.suspects_failure(leader) {
            return;
        }
        let request = LeaderFailureRequest { leader, term: old.term };
        let others = voters.iter().copied().filter(|id| *id != leader && *id != me);
        let calls = others.map(|id| {
            self.peers.call::<_, LeaderFailureResponse>(
                id,
                Kind::LeaderFailure,
                &request,
                CONFIRMATION_TIMEOUT,
            )
        });
        let responses = join_all(calls).await;
        let confirmations: Vec<LeaderFailureResponse> =
            responses.into_iter().filter_map(Result::ok).filter(|response| response.confirmed).collect();
        let has_quorum = (confirmations.len() + 1) * 2 > voters.len();
        let has_newest_log = confirmations.iter().all(|response| response.last_log_id <= last);
        if has_quorum && has_newest_log {
            tracing::info!(leader, "a quorum confirms that the leader failed: starting an election");
            self.allow_votes();
            if let Err(error) = self.raft.trigger().elect(false).await {
                tracing::warn!(%error, "cannot start an election");
            }
        }
        self.leadership_changed(old, RANK_DELAY * 4).await;
    }

    /// Responds to another member that asks whether the leader is dead.
    pub(crate) async fn confirm(&self, request: LeaderFailureRequest) -> LeaderFailureResponse {
        let (_, last_log_id) = self.voters_and_log();
        let now = *self.leadership.borrow();
        let same = now.term <= request.term && now.leader.is_none_or(|leader| leader == request.leader);
        let confirmed = same
            && request.leader != self.peers.me()
            && {
                let mut state = self.peers.link(request.leader, Lane::Control).state();
                let mut missed = self.leader_health.missed_heartbeats();
                let detected = async {
                    tokio::select! {
                        closed = state.wait_for(is_closed) => closed.is_ok(),
                        // Missed heartbeats count only if this member has the same leader.
                        is_dead = missed.wait_for(|missed| now.leader.is_some() && missed.confirms_dead_leader()) => is_dead.is_ok(),
                    }
                };
                tokio::time::timeout(DETECTION_TIMEOUT, detected).await.unwrap_or(false)
            };
        if confirmed {
            self.allow_votes();
        }
        LeaderFailureResponse { confirmed, last_log_id }
    }

    fn allow_votes(&self) {
        *self.votes_allowed_until.lock() = Some(Instant::now() + VOTES_ALLOWED);
    }

    fn voters_and_log(&self) -> (BTreeSet<MemberId>, Option<LogId>) {
        let metrics = self.raft.data_metrics();
        let last = metrics.borrow_watched().last_log;
        let metrics = self.raft.server_metrics();
        let voters = metrics.borrow_watched().membership_config.voter_ids().collect();
        (voters, last)
    }

    async fn leadership_changed(&self, old: Leadership, timeout: Duration) -> bool {
        let mut leadership = self.leadership.clone();
        let changed = leadership.wait_for(|now| now.leader != old.leader || now.term != old.term);
        tokio::time::timeout(timeout, changed).await.is_ok()
    }
}

fn is_closed(state: &LinkState) -> bool {
    matches!(state, LinkState::Down { attempts } if *attempts > 0)
}
