//! Detects replicas with different objects, for example after a memory error, or if two releases apply a log entry
//! differently.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};

use crate::common::member::MemberId;
use crate::common::metrics::Metrics;
use crate::disk::blocking::BlockingExecutor;
use crate::peer::Peers;
use crate::state::{Published, Root, StateChecksum};

/// Message for a member with other objects than the majority.
pub(crate) const WRONG_STATE: &str = "this member has other objects than the majority: remove it from the cluster, empty its data directory and join it again";

/// Number of times that other members are asked for their checksum, and the interval.
const ATTEMPTS: u32 = 20;
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// Computes the checksum of each selected state, and compares it with those of the other members.
pub(crate) struct StateComparison {
    pub selected: mpsc::Receiver<Arc<Root>>,
    pub published: Arc<Published>,
    pub peers: Arc<Peers>,
    pub blocking: BlockingExecutor,
    pub metrics: Arc<Metrics>,
    /// True while a majority of the members has other objects than this one.
    pub is_wrong: watch::Sender<bool>,
}

impl StateComparison {
    pub(crate) async fn run(mut self) {
        while let Some(root) = self.selected.recv().await {
            let own = match self.blocking.run(move || StateChecksum::of(&root)).await {
                Ok(own) => own,
                Err(error) => {
                    tracing::warn!(%error, "cannot compute the checksum of all objects");
                    continue;
                }
            };
            self.peers.set_state_checksum(own);
            self.report(&self.compare(own).await, own.index);
        }
    }

    /// Asks the other members for their checksums until all have responded with the same log entry or a later one.
    async fn compare(&self, own: StateChecksum) -> Comparison {
        let members: Vec<MemberId> = self.published.root().membership.nodes().map(|(id, _)| *id).collect();
        let mut checksums = BTreeMap::from([(self.peers.me(), Some(own))]);
        for _ in 0..ATTEMPTS {
            for member in members.iter().copied() {
                if !checksums.contains_key(&member)
                    && let Some(found) = self.peers.fetch_state_checksum(member).await
                    && found.index >= own.index
                {
                    checksums.insert(member, Some(found).filter(|found| found.index == own.index));
                }
            }
            if checksums.len() >= members.len() {
                break;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        let checksums = checksums.into_iter().filter_map(|(id, found)| Some((id, found?.checksum))).collect();
        Comparison::of(self.peers.me(), &checksums, members.len())
    }

    fn report(&self, comparison: &Comparison, index: u64) {
        self.is_wrong.send_replace(matches!(comparison, Comparison::IsWrong));
        let may_be_wrong = matches!(comparison, Comparison::IsWrong | Comparison::Undecided(_));
        self.metrics.sizes.state_differs.set(i64::from(may_be_wrong));
        match comparison {
            Comparison::Equal => tracing::debug!(index, "the other members have the same objects"),
            Comparison::IsWrong => tracing::error!(index, "{WRONG_STATE}"),
            Comparison::OthersAreWrong(members) => tracing::error!(
                index,
                ?members,
                "these members have other objects than the majority: remove them from the cluster, empty their data \
                 directories and join them again, one after the other"
            ),
            Comparison::Undecided(members) => tracing::error!(
                index,
                ?members,
                "these members have other objects than this one, and no majority agrees: compare the objects, or restore \
                 a backup"
            ),
        }
    }
}

/// Result for one member.
#[derive(Debug, PartialEq, Eq)]
enum Comparison {
    /// No member is known to have other objects.
    Equal,
    /// A majority of the members has other objects.
    IsWrong,
    /// These members have other objects than the majority, which includes this one.
    OthersAreWrong(Vec<MemberId>),
    /// These members have other objects than this one, and no majority has the same.
    Undecided(Vec<MemberId>),
}

impl Comparison {
    /// Compares the checksums of the members that have one for the same log entry.
    fn of(me: MemberId, checksums: &BTreeMap<MemberId, u32>, members: usize) -> Comparison {
        let own = checksums.get(&me);
        let others: Vec<(MemberId, u32)> = checksums
            .iter()
            .filter(|(_, found)| Some(*found) != own)
            .map(|(id, found)| (*id, *found))
            .collect();
        let has_majority =
            |checksum: &u32| checksums.values().filter(|found| *found == checksum).count() * 2 > members;
        if others.is_empty() {
            return Comparison::Equal;
        }
        if others.iter().any(|(_, found)| has_majority(found)) {
            return Comparison::IsWrong;
        }
        let ids = others.into_iter().map(|(id, _)| id).collect();
        if own.is_some_and(has_majority) {
            Comparison::OthersAreWrong(ids)
        } else {
            Comparison::Undecided(ids)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_proves_that_this_member_is_wrong() {
        // Checksums of the members 1, 2, ...; the first is this one.
        for (name, checksums, members, expected) in [
            ("all equal", vec![7, 7, 7], 3, Comparison::Equal),
            ("one did not respond", vec![7, 7], 3, Comparison::Equal),
            ("a single member", vec![7], 1, Comparison::Equal),
            ("this one differs", vec![7, 8, 8], 3, Comparison::IsWrong),
            ("another one differs", vec![7, 7, 8], 3, Comparison::OthersAreWrong(vec![3])),
            ("two members", vec![7, 8], 2, Comparison::Undecided(vec![2])),
            ("no majority responds", vec![7, 8, 8], 5, Comparison::Undecided(vec![2, 3])),
            ("all differ", vec![7, 8, 9], 3, Comparison::Undecided(vec![2, 3])),
        ] {
            let checksums = (1..).zip(checksums).collect();
            assert_eq!(Comparison::of(1, &checksums, members), expected, "{name}");
        }
    }
}
