//! Read index of the leader: the log index that a member must have applied before a read is linearizable.
//!
//! The commit index is a read index if a quorum has voted for no later leader at some time after the read began: then no
//! later leader had acknowledged a write before it. No clock is involved.
//!
//! A follower sends its vote with its request, which makes a quorum of three members. Otherwise the leader asks the fastest
//! members that it needs. They respond from memory. openraft's own confirmation, a round of heartbeats, takes more messages
//! and waits for the followers' disks. It is used if the votes do not confirm at once, until the leader has committed an
//! entry and its membership, and while a member runs a release that does not report its vote.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::ReadPolicy;
use openraft::{RaftState, ServerState};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::common::member::MemberId;
use crate::common::metrics::Metrics;
use crate::peer::{Kind, Peers, ReadIndexError};
use crate::raft::{LeaderId, StoredMembership, Types, Vote};
use crate::reads::shared_request::SharedRequest;
use crate::sabotage::{self, Sabotage};
use crate::state_machine::consensus::{Raft, leads_a_quorum};

/// Time after which a round of heartbeats is started beside the requests for votes.
const HEARTBEAT_DELAY: Duration = Duration::from_millis(10);
/// Interval at which the leader asks all members, to find the fastest.
const RACE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of a request for a vote. The heartbeats end earlier.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Read indexes that this member provides while it leads.
#[derive(Clone)]
pub(crate) struct LeaderReadIndex {
    round: Arc<Round>,
    request: SharedRequest<Result<u64, ReadIndexError>>,
}

impl LeaderReadIndex {
    /// After `contact_timeout` without acknowledged heartbeats, it provides none: if the disks of a quorum hang, readiness
    /// checks must fail.
    pub(crate) fn start(
        raft: Raft,
        peers: Arc<Peers>,
        contact_timeout: Duration,
        metrics: Arc<Metrics>,
        cancel: CancellationToken,
    ) -> LeaderReadIndex {
        let round = Arc::new(Round { raft, peers, contact_timeout, metrics, fastest: Mutex::default() });
        let shared = round.clone();
        let request = SharedRequest::start(cancel, move || {
            let round = shared.clone();
            Box::pin(async move { round.run().await })
        });
        LeaderReadIndex { round, request }
    }

    /// Returns the read index, confirmed by a quorum.
    pub(crate) async fn get(&self) -> Result<u64, ReadIndexError> {
        self.request.run_next().await.unwrap_or(Err(ReadIndexError::NotLeader))
    }

    /// Like [`LeaderReadIndex::get`], for the reads of a member that had this vote after they began.
    pub(crate) async fn get_for(&self, member: MemberId, vote: Option<Vote>) -> Result<u64, ReadIndexError> {
        let started = Instant::now();
        if let Some(commit) = self.round.commit().await
            && commit.is_confirmed_by(&[(member, vote)])
        {
            self.round.metrics.read_index.observe(started.elapsed().as_secs_f64());
            return Ok(commit.index);
        }
        self.get().await
    }
}

/// Commit index of a leader, which includes all writes that it and its predecessors have acknowledged.
struct Commit {
    index: u64,
    leader: LeaderId,
    /// Committed, and not a joint membership.
    membership: Arc<StoredMembership>,
}

impl Commit {
    fn of(state: &RaftState<Types>) -> Option<Commit> {
        let leader = state.vote_ref().leader_id;
        let committed = state.local_committed()?;
        let membership = state.membership_state.effective();
        let is_settled = state.server_state == ServerState::Leader
            && committed.leader_id == leader
            && membership.log_id().as_ref() <= Some(committed)
            && membership.get_joint_config().len() == 1;
        is_settled.then(|| Commit { index: committed.index, leader, membership: membership.clone() })
    }

    /// Returns whether the leader, and the members whose last vote is for it, are a quorum.
    fn is_confirmed_by(&self, votes: &[(MemberId, Option<Vote>)]) -> bool {
        let follows = |vote: &Option<Vote>| vote.is_some_and(|vote| vote.leader_id == self.leader);
        let confirms = |id: &MemberId| {
            *id == self.leader.node_id || votes.iter().any(|(from, vote)| from == id && follows(vote))
        };
        self.membership.voter_ids().filter(confirms).count() * 2 > self.membership.voter_ids().count()
    }
}

/// Confirmation of one read index.
struct Round {
    raft: Raft,
    peers: Arc<Peers>,
    contact_timeout: Duration,
    metrics: Arc<Metrics>,
    /// Members that confirmed first when all were asked, and the time of that. `None` after a round that they did not confirm.
    fastest: Mutex<Option<(Vec<MemberId>, Instant)>>,
}

impl Round {
    async fn commit(&self) -> Option<Commit> {
        let commit = self.raft.with_raft_state(Commit::of).await.ok()??;
        (sabotage::is(Sabotage::SkipReadIndex) || leads_a_quorum(&self.raft, self.contact_timeout))
            .then_some(commit)
    }

    async fn run(&self) -> Result<u64, ReadIndexError> {
        let _timer = self.metrics.read_index.start_timer();
        let Some(commit) = self.commit().await else { return self.confirm_by_heartbeats().await };
        if sabotage::is(Sabotage::SkipReadIndex) {
            return Ok(commit.index);
        }
        let mut votes = std::pin::pin!(self.confirm_by_votes(&commit));
        match tokio::time::timeout(HEARTBEAT_DELAY, &mut votes).await {
            Ok(true) => Ok(commit.index),
            Ok(false) => self.confirm_by_heartbeats().await,
            Err(_) => tokio::select! {
                biased;
                true = votes => Ok(commit.index),
                index = self.confirm_by_heartbeats() => index,
            },
        }
    }

    /// Asks members for their last votes; returns whether these confirm the commit.
    async fn confirm_by_votes(&self, commit: &Commit) -> bool {
        let others = || commit.membership.voter_ids().filter(|id| *id != self.peers.me());
        let fastest = self.fastest.lock().take().filter(|(_, since)| since.elapsed() < RACE_INTERVAL);
        let (members, since) = fastest.unwrap_or_else(|| (others().collect(), Instant::now()));
        let ask = async |id| (id, self.peers.call(id, Kind::LastVote, &(), RESPONSE_TIMEOUT).await);
        let mut responses: FuturesUnordered<_> = members.into_iter().map(ask).collect();
        let mut votes = Vec::new();
        while !commit.is_confirmed_by(&votes) {
            let Some((id, response)) = responses.next().await else { return false };
            votes.extend(response.ok().map(|vote| (id, vote)));
        }
        *self.fastest.lock() = Some((votes.iter().map(|(id, _)| *id).collect(), since));
        true
    }

    async fn confirm_by_heartbeats(&self) -> Result<u64, ReadIndexError> {
        match self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(linearizer) => Ok(linearizer.read_log_id().index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => {
                Err(ReadIndexError::NotLeader)
            }
            Err(error) => Err(ReadIndexError::NoQuorum(error.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use openraft::vote::RaftLeaderId as _;

    use super::*;
    use crate::raft::{Membership, Peer};

    #[test]
    fn only_voters_that_follow_the_leader_confirm() {
        let own = Some((5, 1));
        let later = Some((6, 1));
        let same_term = Some((5, 3));
        let earlier = Some((4, 1));
        // Voters, the term and leader in the last votes of members, and the result. Member 1 leads in term 5.
        let table = [
            (vec![1], vec![], true),
            (vec![1, 2], vec![], false),
            (vec![1, 2, 3], vec![(2, own)], true),
            (vec![1, 2, 3], vec![(2, later)], false),
            (vec![1, 2, 3], vec![(2, same_term)], false),
            (vec![1, 2, 3], vec![(2, earlier), (3, None)], false),
            (vec![1, 2, 3], vec![(9, own)], false),
            (vec![1, 2, 3, 4], vec![(2, own)], false),
            (vec![1, 2, 3, 4, 5], vec![(2, own), (2, own)], false),
            (vec![1, 2, 3, 4, 5], vec![(2, own), (5, own)], true),
            // The leader has removed itself.
            (vec![2, 3, 4], vec![(2, own)], false),
        ];
        for (voters, votes, expected) in table {
            let nodes: BTreeMap<u64, Peer> = (1..=9).map(|id| (id, Peer::default())).collect();
            let membership = Membership::new(vec![voters.iter().copied().collect()], nodes).expect("valid");
            let membership = Arc::new(StoredMembership::new(None, membership));
            let commit = Commit { index: 7, leader: LeaderId::new(5, 1), membership };
            let vote = |(term, leader)| Vote::new_committed(term, leader);
            let sent: Vec<_> = votes.iter().map(|(id, last)| (*id, last.map(vote))).collect();
            assert_eq!(commit.is_confirmed_by(&sent), expected, "voters {voters:?}, votes {votes:?}");
        }
    }
}
