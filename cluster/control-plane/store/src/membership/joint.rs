//! Writes a change of the membership: every change of the voters goes through a joint membership.
//!
//! openraft would skip the joint membership wherever the quorums overlap. That is safe only if each leader commits an entry
//! before its first change. A joint membership is safe without that condition.

use std::collections::{BTreeMap, BTreeSet};

use openraft::errors::{ClientWriteError, RaftError};
use openraft::{ChangeMembers, Precondition};

use crate::common::member::MemberId;
use crate::raft::{Membership, Payload, Peer, Types};
use crate::state_machine::consensus::Raft;

type Change = ChangeMembers<MemberId, Peer>;

/// Commits a change, and completes an interrupted one.
pub(super) async fn write(
    raft: &Raft,
    change: Change,
) -> Result<(), RaftError<Types, ClientWriteError<Types>>> {
    let current = raft.with_raft_state(|state| state.membership_state.effective().clone()).await?;
    let follows = |last_membership_log_id| [Precondition::LastMembershipLogId { last_membership_log_id }];
    let mut previous = *current.log_id();
    if let Some(joint) = joint_before(current.membership(), &change) {
        previous = Some(raft.append_membership(joint, Payload::Blank, follows(previous)).await?.log_id);
    }
    // openraft leaves a joint membership only with a change of the voters, which may be empty.
    let change = Change::Batch(vec![Change::AddVoterIds(BTreeSet::new()), change]);
    raft.change_membership_if(change, false, follows(previous)).await.map(drop)
}

/// Returns the joint membership that must precede a change; `None` if it needs none, or openraft will refuse it.
fn joint_before(current: &Membership, change: &Change) -> Option<Membership> {
    let configs = current.get_joint_config();
    let old = configs.last()?;
    let new = match change {
        Change::ReplaceAllVoters(voters) => voters.clone(),
        Change::RemoveVoters(removed) => old - removed,
        Change::AddNodes(_) | Change::SetNodes(_) | Change::RemoveNodes(_) => return None,
        other => unreachable!("the store makes no change like {other}"),
    };
    if new.is_empty() || configs.contains(&new) {
        return None;
    }
    let mut nodes: BTreeMap<_, _> = current.nodes().map(|(id, node)| (*id, node.clone())).collect();
    for removed in current.voter_ids().filter(|id| !old.contains(id) && !new.contains(id)) {
        nodes.remove(&removed);
    }
    Membership::new(vec![old.clone(), new], nodes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns these sets of voters, with member 9 as a learner unless it votes.
    fn membership(configs: &[&[MemberId]]) -> Membership {
        Membership::new_with_defaults(configs.iter().map(|ids| ids.iter().copied().collect()).collect(), [9])
    }

    #[test]
    fn every_new_set_of_voters_needs_a_joint_membership() {
        let uniform = membership(&[&[1, 2, 3]]);
        let interrupted = membership(&[&[1, 2, 3], &[1, 2]]);
        let remove = |id| Change::RemoveVoters([id].into());
        let promote = Change::ReplaceAllVoters([1, 2, 3, 9].into());
        for (current, change, expected) in [
            (&uniform, remove(3), Some(interrupted.clone())),
            (&uniform, promote, Some(membership(&[&[1, 2, 3], &[1, 2, 3, 9]]))),
            (&uniform, Change::RemoveNodes([9].into()), None),
            (&interrupted, remove(3), None),
            (&interrupted, remove(2), Some(membership(&[&[1, 2], &[1]]))),
        ] {
            assert_eq!(joint_before(current, &change), expected, "{change} of {current}");
        }
    }
}
