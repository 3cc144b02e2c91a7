//! Raises the cluster version.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::common::codec;
use crate::common::version::{CLUSTER_VERSION_KEY, HOLD_KEY, Version};
use crate::leadership::Leadership;
use crate::object::{Op, Precondition, Put, Txn};
use crate::peer::Peers;
use crate::raft::{Body, TxnRef};
use crate::sabotage::{self, Sabotage};
use crate::state::{Published, Root};
use crate::writes::proposer::Proposer;

/// Delay after a failed proposal.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// While this member leads: raises the cluster version when all members have been connected with a newer release for `delay`.
pub(crate) struct ClusterVersionRaiser {
    pub leadership: watch::Receiver<Leadership>,
    pub published: Arc<Published>,
    pub peers: Arc<Peers>,
    pub proposer: Proposer,
    /// Release of this member.
    pub own: Version,
    /// See [`crate::Timings`].
    pub delay: Duration,
}

impl ClusterVersionRaiser {
    pub(crate) async fn run(mut self) {
        let mut changes = self.peers.address_book().changes();
        let mut applied = self.published.applied();
        let mut waiting: Option<(Version, Instant)> = None;
        loop {
            if !self.leadership.borrow().is_self {
                waiting = None;
            }
            if self.leadership.wait_for(|now| now.is_self).await.is_err() {
                return;
            }
            changes.mark_unchanged();
            applied.mark_unchanged();
            let root = self.published.root();
            waiting = self.next_raise(&root, waiting);
            if let Some((version, due)) = waiting
                && due <= Instant::now()
            {
                self.raise(&root, version).await;
                continue;
            }
            // A membership is applied only after the members and the leader are known.
            let can_rise = self.own > root.cluster_version();
            drop(root);
            let due = waiting.map_or_else(Instant::now, |(_, due)| due);
            tokio::select! {
                () = tokio::time::sleep_until(due), if waiting.is_some() => {}
                changed = applied.changed(), if can_rise => if changed.is_err() { return },
                changed = changes.changed() => if changed.is_err() { return },
                changed = self.leadership.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Returns the version to raise to, and the time for that. `planned` is the previous result.
    fn next_raise(&self, root: &Root, planned: Option<(Version, Instant)>) -> Option<(Version, Instant)> {
        let lowest = lowest_release(&self.peers, root)?;
        if lowest <= root.cluster_version() || root.objects.get(HOLD_KEY).is_some() {
            return None;
        }
        // A new cluster has no upgrade that could fail.
        let is_new = root.objects.get(CLUSTER_VERSION_KEY).is_none();
        match planned {
            Some((version, _)) if version == lowest => planned,
            _ if is_new => Some((lowest, Instant::now())),
            _ => Some((lowest, Instant::now() + self.delay)),
        }
    }

    async fn raise(&self, root: &Root, version: Version) {
        let mut txn = set_version(root, version);
        txn.preconditions.push(Precondition::Absent { key: HOLD_KEY.to_owned() });
        match self.proposer.propose(codec::encode(&Body::Txn(TxnRef::of(&txn)))).await {
            Ok(_) => tracing::info!(%version, "raised the cluster version"),
            Err(error) => {
                tracing::debug!(%error, "cannot raise the cluster version");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Returns the lowest release of all members; `None` if one of them is not connected.
pub(crate) fn lowest_release(peers: &Peers, root: &Root) -> Option<Version> {
    let releases = root.membership.nodes().map(|(id, _)| peers.version_of(*id));
    if sabotage::is(Sabotage::VersionRaisedEarly) {
        return releases.max()?;
    }
    // `None` is the lowest value.
    releases.min()?
}

/// Returns the transaction that replaces the version of this state.
pub(crate) fn set_version(root: &Root, version: Version) -> Txn {
    let key = CLUSTER_VERSION_KEY.to_owned();
    let precondition = match root.objects.get(CLUSTER_VERSION_KEY) {
        Some(object) => Precondition::AtRevision { key: key.clone(), revision: object.revision },
        None => Precondition::Absent { key: key.clone() },
    };
    let put = Put { key, value: version.to_string().into(), ..Put::default() };
    Txn { preconditions: vec![precondition], ops: vec![Op::Put(put)] }
}
