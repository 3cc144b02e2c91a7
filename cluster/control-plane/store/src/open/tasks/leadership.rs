//! Publishes leader and membership as openraft reports them.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;

use crate::common::member::MemberId;
use crate::common::metrics::Metrics;
use crate::leadership::Leadership;
use crate::peer::{Lane, Peers};
use crate::raft::{Peer, Types};
use crate::state_machine::consensus::Raft;

type ServerMetrics = openraft::metrics::RaftServerMetrics<Types>;

/// Publishes openraft's view of leader and membership. A leader without contact to a quorum is still the leader
/// for openraft, but this member reports no leader then.
pub(crate) struct LeadershipPublisher {
    pub raft: Raft,
    pub peers: Arc<Peers>,
    pub metrics: Arc<Metrics>,
    /// True while this member leads without contact to a quorum.
    pub lost_quorum: watch::Receiver<bool>,
    /// Leadership according to openraft.
    pub raft_leadership: watch::Sender<Leadership>,
    /// Leadership that this member reports.
    pub leadership: watch::Sender<Leadership>,
}

impl LeadershipPublisher {
    pub(crate) async fn run(&mut self) {
        let mut metrics = self.raft.server_metrics();
        let mut members = HashMap::new();
        loop {
            let now = metrics.borrow_and_update().clone();
            // Addresses first: the recipients of a leadership change will connect to the new leader.
            self.update_members(&now, &mut members);
            let me = self.peers.me();
            // After a restart, openraft still names a member that was removed while it led.
            let leader = now.current_leader.filter(|leader| *leader != me || now.state.is_leader());
            let next = Leadership { leader, term: now.vote.leader_id().term, is_self: leader == Some(me) };
            self.raft_leadership.send_if_modified(|current| std::mem::replace(current, next) != next);
            let has_no_quorum = next.is_self && *self.lost_quorum.borrow_and_update();
            let reported =
                if has_no_quorum { Leadership { term: next.term, ..Leadership::default() } } else { next };
            self.publish(reported);
            tokio::select! {
                changed = metrics.wait_until(|next| has_changed(&now, next)) => if changed.is_err() { return },
                changed = self.lost_quorum.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Reports no leader, because the store has stopped.
    pub(crate) fn finish(&self) {
        self.leadership.send_replace(Leadership::default());
    }

    fn publish(&self, next: Leadership) {
        let had_leader = self.metrics.has_leader.get() == 1;
        self.leadership.send_if_modified(|current| {
            if *current == next {
                return false;
            }
            if next.leader.is_some() && (!had_leader || current.leader != next.leader) {
                tracing::info!(leader = ?next.leader, term = next.term, "leader changed");
                self.metrics.leader_changes.inc();
            }
            *current = next;
            true
        });
        self.metrics.has_leader.set(i64::from(next.leader.is_some()));
        self.metrics.is_leader.set(i64::from(next.is_self));
    }

    /// Updates the address book and the links. `members` are those of the previous call.
    fn update_members(&self, now: &ServerMetrics, members: &mut HashMap<MemberId, Peer>) {
        let membership = &now.membership_config;
        let voters = membership.voter_ids().count();
        self.metrics.sizes.voters.set(voters as i64);
        self.metrics.sizes.learners.set((membership.nodes().count() - voters) as i64);
        let address_book = self.peers.address_book();
        let ids: BTreeSet<MemberId> = membership.nodes().map(|(id, _)| *id).collect();
        members.retain(|id, _| {
            let is_member = ids.contains(id);
            if !is_member {
                address_book.set_joined_directory(*id, None);
            }
            is_member
        });
        for (id, node) in membership.nodes() {
            if members.get(id) != Some(node) {
                members.insert(*id, node.clone());
                address_book.set_address(*id, &node.addr);
                address_book.set_joined_directory(*id, Some(node.directory_id));
            }
            if *id != self.peers.me() {
                // Connect now, so that a failure of the peer is noticed at once.
                drop(self.peers.link(*id, Lane::Control));
            }
        }
        self.peers.retain(&ids);
    }
}

/// Returns whether leader or membership differ. The metrics also change with each request of the leader.
fn has_changed(old: &ServerMetrics, new: &ServerMetrics) -> bool {
    old.vote != new.vote
        || old.state != new.state
        || old.current_leader != new.current_leader
        || old.membership_config.log_id() != new.membership_config.log_id()
}
