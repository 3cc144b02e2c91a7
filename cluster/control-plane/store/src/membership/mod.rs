//! Membership of the cluster. The leader changes it in steps, each of which is safe on its own, so that repeating
//! the request completes an interrupted change.
//!
//! `joint.rs` writes a step, `transfer.rs` transfers leadership, and `passive.rs` does so for a passive member.

mod joint;
mod passive;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::type_config::TypeConfigExt as _;
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::time::Instant;

use crate::common::member::{Member, MemberId};
use crate::config::Timings;
use crate::error::MembershipError;
use crate::leadership::Leadership;
use crate::leadership::member_progress::{Metrics, behind, list, responded_after};
use crate::leadership::quiescence::Quiescence;
use crate::peer::{Kind, MembershipRequest, MembershipResponse, Peers};
use crate::raft::{Peer, Types};
use crate::sabotage::{self, Sabotage};
use crate::state_machine::consensus::Raft;

/// Maximum number of missing log entries at which a learner counts as caught up: the rest follows within a round
/// trip.
const MAX_LAG: u64 = 64;
/// Timeout for the leader to return the members.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before another request to the same leader.
const RETRY_DELAY: Duration = Duration::from_millis(50);

type ServerMetrics = openraft::metrics::RaftServerMetrics<Types>;

/// Membership changes.
pub(crate) struct MembershipManager {
    raft: Raft,
    peers: Arc<Peers>,
    leadership: watch::Receiver<Leadership>,
    quiescence: Arc<Quiescence>,
    timings: Timings,
    /// Serializes changes, so that the conditions checked for a change still hold when it is written.
    change_lock: Mutex<()>,
}

impl MembershipManager {
    pub(crate) fn new(
        raft: Raft,
        peers: Arc<Peers>,
        leadership: watch::Receiver<Leadership>,
        quiescence: Arc<Quiescence>,
        timings: Timings,
    ) -> Arc<MembershipManager> {
        Arc::new(MembershipManager {
            raft,
            peers,
            leadership,
            quiescence,
            timings,
            change_lock: Mutex::default(),
        })
    }

    fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Returns all members according to the leader.
    pub(crate) async fn list_from_leader(&self) -> Result<Vec<Member>, MembershipError> {
        let now = *self.leadership.borrow();
        let leader = now.leader.ok_or_else(|| no_quorum("no leader is known"))?;
        if now.is_self {
            return Ok(list(&self.metrics(), self.peers.me()));
        }
        let request = MembershipRequest::List;
        let response =
            self.peers.call::<_, MembershipResponse>(leader, Kind::Membership, &request, LIST_TIMEOUT);
        match response.await {
            Ok(Some(members)) => members,
            Ok(None) => Err(no_quorum("the leader changed")),
            Err(error) => Err(no_quorum(&error.to_string())),
        }
    }

    /// Requests a change from the current leader; returns the members afterwards.
    pub(crate) async fn change(&self, request: MembershipRequest) -> Result<Vec<Member>, MembershipError> {
        let deadline = Instant::now() + self.timings.read;
        let mut leadership = self.leadership.clone();
        let mut last_error = no_quorum("no leader is known");
        while Instant::now() < deadline {
            if self.metrics().membership_config.nodes().next().is_none() {
                return Err(MembershipError::NotReady);
            }
            let now = *leadership.borrow_and_update();
            match now.leader {
                None => {}
                Some(_) if now.is_self => {
                    match self.change_as_leader(&request).await {
                        // One change at a time: retry after the other one.
                        Some(Err(MembershipError::Busy)) => last_error = MembershipError::Busy,
                        Some(done) => return done,
                        None => {}
                    }
                }
                Some(leader) => {
                    let timeout = self.timings.catch_up + self.timings.read;
                    let response =
                        self.peers.call::<_, MembershipResponse>(leader, Kind::Membership, &request, timeout);
                    match response.await {
                        Ok(Some(Err(MembershipError::Busy))) => last_error = MembershipError::Busy,
                        Ok(Some(done)) => return done,
                        Ok(None) => last_error = no_quorum("the leader changed"),
                        Err(error) => last_error = no_quorum(&error.to_string()),
                    }
                }
            }
            // Retry with a new leader, or with the same one after a delay.
            if let Ok(Err(_)) = tokio::time::timeout(RETRY_DELAY, leadership.changed()).await {
                return Err(MembershipError::ShuttingDown);
            }
        }
        Err(last_error)
    }

    /// Makes a change if this member leads; otherwise returns `None`.
    pub(crate) async fn change_as_leader(&self, request: &MembershipRequest) -> MembershipResponse {
        if !self.metrics().state.is_leader() {
            return None;
        }
        let done = match request {
            MembershipRequest::Add { id, addr } => self.add(*id, addr).await,
            MembershipRequest::Remove { id } => self.remove(*id).await,
            MembershipRequest::AddLearner { id, addr } => self.add_learner(*id, addr).await,
            MembershipRequest::Promote { id } => self.promote(*id).await,
            MembershipRequest::TransferLeadership { id } => {
                self.transfer_leadership(*id).await.map_err(StepError::from)
            }
            MembershipRequest::List
            | MembershipRequest::Introduce { .. }
            | MembershipRequest::Compact { .. } => Ok(()),
        };
        match done {
            Ok(()) => Some(Ok(list(&self.metrics(), self.peers.me()))),
            Err(StepError::NotLeader) => None,
            Err(StepError::Failed(error)) => Some(Err(error)),
        }
    }

    /// Adds a member: learner, caught up, voter.
    async fn add(&self, id: MemberId, addr: &str) -> Result<(), StepError> {
        self.add_learner(id, addr).await?;
        if self.is_voter(id) {
            return Ok(());
        }
        self.wait_caught_up(id).await?;
        self.make_voter(id, addr).await
    }

    /// Promotes a learner that has caught up to voter.
    async fn promote(&self, id: MemberId) -> Result<(), StepError> {
        let metrics = self.metrics();
        let Some(node) = metrics.membership_config.get_node(&id) else {
            let reason = format!("member {id} does not exist: add it first");
            return Err(MembershipError::Unsafe { reason }.into());
        };
        if self.is_voter(id) {
            return Ok(());
        }
        let behind = behind(&metrics, id);
        if behind.is_none_or(|entries| entries > MAX_LAG) {
            return Err(MembershipError::CatchingUp { id, behind }.into());
        }
        self.make_voter(id, &node.addr).await
    }

    /// Adds a learner, or corrects the address of a member.
    async fn add_learner(&self, id: MemberId, addr: &str) -> Result<(), StepError> {
        self.peers.address_book().set_address(id, addr);
        let directory_id = self.peers.fetch_directory_id(id, self.timings.read).await;
        let directory_id = directory_id.ok_or(MembershipError::CatchingUp { id, behind: None })?;
        let _lock = self.lock_changes().await?;
        let known = self.metrics().membership_config.get_node(&id).cloned();
        if known.as_ref().is_some_and(|node| node.directory_id != directory_id) {
            let reason = format!("member {id} has lost its data: remove it, then add it again");
            return Err(MembershipError::Unsafe { reason }.into());
        }
        let node = Peer { addr: addr.to_owned(), directory_id };
        if known.as_ref() == Some(&node) {
            return Ok(());
        }
        tracing::info!(id, addr, "adding a member, or updating its address");
        let nodes = BTreeMap::from([(id, node)]);
        let change =
            if known.is_some() { ChangeMembers::SetNodes(nodes) } else { ChangeMembers::AddNodes(nodes) };
        self.write(change).await
    }

    /// Promotes a learner to voter. The same change removes the vote of a dead member with the same address: a
    /// server that lost its data directory thus replaces its former member, and the dead vote never counts in
    /// addition to the new one.
    async fn make_voter(&self, id: MemberId, addr: &str) -> Result<(), StepError> {
        let _lock = self.lock_changes().await?;
        let replaced = self.unresponsive_at(addr, id).await;
        let mut voters = self.voters();
        voters.insert(id);
        voters.retain(|voter| !replaced.contains(voter));
        self.check_reachable(&voters, "promoting the new member").await?;
        self.write(ChangeMembers::ReplaceAllVoters(voters)).await?;
        tracing::info!(id, ?replaced, "promoted the new member to voter");
        let nodes = &self.metrics().membership_config;
        let remaining: BTreeSet<_> = replaced.into_iter().filter(|id| nodes.get_node(id).is_some()).collect();
        if remaining.is_empty() { Ok(()) } else { self.write(ChangeMembers::RemoveNodes(remaining)).await }
    }

    /// Returns the other members with this address if none of them responds: only one member can listen there.
    async fn unresponsive_at(&self, addr: &str, id: MemberId) -> BTreeSet<MemberId> {
        let now = self.metrics();
        let nodes = now.membership_config.nodes();
        let others =
            nodes.filter(|(other, node)| **other != id && node.addr == addr).map(|(other, _)| *other);
        let others: BTreeSet<MemberId> = others.filter(|other| *other != self.peers.me()).collect();
        if others.is_empty() {
            return others;
        }
        self.unresponsive(&others, |unresponsive| unresponsive.is_empty()).await
    }

    /// Returns the members that do not respond to this leader from now on, as soon as `enough` accepts the rest,
    /// or after the time in which a live member would have responded.
    async fn unresponsive(
        &self,
        members: &BTreeSet<MemberId>,
        enough: impl Fn(&BTreeSet<MemberId>) -> bool + Send + Sync,
    ) -> BTreeSet<MemberId> {
        let started = Types::now();
        let me = self.peers.me();
        // Earlier responses do not count: a member may have died since.
        let responded = |metrics: &Metrics, id| id == me || responded_after(metrics, id, started);
        let unresponsive = |metrics: &Metrics| -> BTreeSet<MemberId> {
            members.iter().copied().filter(|id| !responded(metrics, *id)).collect()
        };
        let mut metrics = self.raft.metrics();
        let waited = metrics.wait_until(|metrics| enough(&unresponsive(metrics)));
        match tokio::time::timeout(self.timings.response(), waited).await {
            // Not those of now: for a moment after a change, no response is recorded.
            Ok(Ok(metrics)) => unresponsive(&metrics),
            _ => unresponsive(&self.metrics()),
        }
    }

    async fn remove(&self, id: MemberId) -> Result<(), StepError> {
        let _lock = self.lock_changes().await?;
        if self.metrics().membership_config.get_node(&id).is_none() {
            return Ok(());
        }
        if !self.is_voter(id) {
            return self.write(ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await;
        }
        let mut voters = self.voters();
        voters.remove(&id);
        if voters.is_empty() {
            let reason = format!("member {id} is the last voter");
            return Err(MembershipError::Unsafe { reason }.into());
        }
        self.check_reachable(&voters, "removing the member").await?;
        if id == self.peers.me() {
            // The next leader removes this member, so that no election timeout is needed.
            self.transfer_leadership(None).await?;
            return Err(StepError::NotLeader);
        }
        tracing::info!(id, "removing a member");
        self.write(ChangeMembers::RemoveVoters(BTreeSet::from([id]))).await
    }

    /// Waits for the end of the change in progress, and prevents others.
    async fn lock_changes(&self) -> Result<MutexGuard<'_, ()>, MembershipError> {
        let lock = tokio::time::timeout(self.timings.read, self.change_lock.lock()).await;
        // The checks of a change wait for responses to heartbeats.
        self.quiescence.wake("the membership changes");
        lock.map_err(|_| MembershipError::Busy)
    }

    fn voters(&self) -> BTreeSet<MemberId> {
        self.metrics().membership_config.voter_ids().collect()
    }

    fn is_voter(&self, id: MemberId) -> bool {
        self.voters().contains(&id)
    }

    /// Checks that a majority of these voters responds; otherwise the change would lose the quorum.
    async fn check_reachable(
        &self,
        voters: &BTreeSet<MemberId>,
        change: &str,
    ) -> Result<(), MembershipError> {
        if sabotage::is(Sabotage::MinorityMembership) {
            return Ok(());
        }
        let enough =
            |unresponsive: &BTreeSet<MemberId>| (voters.len() - unresponsive.len()) * 2 > voters.len();
        let unresponsive = self.unresponsive(voters, enough).await;
        if enough(&unresponsive) {
            return Ok(());
        }
        let reason = format!("{change} would lose the quorum: members {unresponsive:?} do not respond");
        Err(MembershipError::Unsafe { reason })
    }

    async fn wait_caught_up(&self, id: MemberId) -> Result<(), StepError> {
        let mut metrics = self.raft.metrics();
        let caught_up = metrics.wait_until(|metrics| {
            !metrics.state.is_leader() || behind(metrics, id).is_some_and(|entries| entries <= MAX_LAG)
        });
        let waited = tokio::time::timeout(self.timings.catch_up, caught_up).await;
        let now = self.metrics();
        if !now.state.is_leader() {
            return Err(StepError::NotLeader);
        }
        match waited {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(MembershipError::ShuttingDown.into()),
            Err(_) => Err(MembershipError::CatchingUp { id, behind: behind(&now, id) }.into()),
        }
    }

    async fn write(&self, change: ChangeMembers<MemberId, Peer>) -> Result<(), StepError> {
        // A change that completes an interrupted removal of this member leaves it leading for a moment.
        if !self.is_voter(self.peers.me()) {
            return Err(StepError::NotLeader);
        }
        match joint::write(&self.raft, change).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::PreconditionFailed(_))) => {
                Err(MembershipError::Busy.into())
            }
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Err(StepError::NotLeader),
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
            ))) => Err(MembershipError::Busy.into()),
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(refused))) => {
                Err(MembershipError::Unsafe { reason: refused.to_string() }.into())
            }
            Err(error) => Err(MembershipError::Unknown { reason: error.to_string() }.into()),
        }
    }

    /// Returns when so many voters have stopped, or announced it, that no quorum is left.
    pub(crate) async fn quorum_stopped(&self) {
        let mut changes = self.peers.address_book().changes();
        loop {
            let voters = self.voters();
            let unavailable =
                voters.iter().filter(|id| **id != self.peers.me() && self.peers.is_unavailable(**id)).count();
            if !voters.is_empty() && (voters.len() - unavailable) * 2 <= voters.len() {
                return;
            }
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Announces to the other members that this one is about to stop.
    pub(crate) async fn announce_stop(&self) {
        let members: Vec<MemberId> = self.metrics().membership_config.nodes().map(|(id, _)| *id).collect();
        self.peers.announce_stop(members).await;
    }

    /// Keeps this member's address in the membership correct: after a start with another address, requests the
    /// change as soon as a leader can be reached.
    pub(crate) async fn keep_address_current(&self, advertise: &str) {
        let me = self.peers.me();
        let wrong = |now: &ServerMetrics| {
            now.membership_config.get_node(&me).is_some_and(|node| node.addr != advertise)
        };
        let mut metrics = self.raft.server_metrics();
        while metrics.wait_until(wrong).await.is_ok() {
            let addr = advertise.to_owned();
            tracing::info!(addr, "this member's address changed: updating the membership");
            if let Err(error) = self.change(MembershipRequest::AddLearner { id: me, addr }).await {
                tracing::warn!(%error, "cannot update this member's address in the membership");
                tokio::time::sleep(self.timings.heartbeat).await;
            }
        }
    }
}

fn no_quorum(reason: &str) -> MembershipError {
    MembershipError::NoQuorum { reason: reason.to_owned() }
}

/// Failure of one step of a membership change.
enum StepError {
    NotLeader,
    Failed(MembershipError),
}

impl From<MembershipError> for StepError {
    fn from(error: MembershipError) -> Self {
        StepError::Failed(error)
    }
}
