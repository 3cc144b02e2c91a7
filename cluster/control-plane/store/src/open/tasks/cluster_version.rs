//! Raises the cluster version.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::common::codec;
use crate::common::member::MemberId;
use crate::common::version::{CLUSTER_VERSION_KEY, Version};
use crate::leadership::Leadership;
use crate::object::{Op, Precondition, Put, Txn};
use crate::peer::Peers;
use crate::raft::{Body, TxnRef};
use crate::sabotage::{self, Sabotage};
use crate::state::{Published, Root};
use crate::writes::proposer::Proposer;

/// Delay after a failed proposal.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// While this member leads: raises the cluster version when all members are connected and run a newer release.
pub(crate) struct ClusterVersionRaiser {
    pub leadership: watch::Receiver<Leadership>,
    pub published: Arc<Published>,
    pub peers: Arc<Peers>,
    pub proposer: Proposer,
}

impl ClusterVersionRaiser {
    pub(crate) async fn run(mut self) {
        let mut changes = self.peers.address_book().changes();
        let mut applied = self.published.applied();
        loop {
            if self.leadership.wait_for(|now| now.is_self).await.is_err() {
                return;
            }
            changes.mark_unchanged();
            applied.mark_unchanged();
            let root = self.published.root();
            if let Some(version) = self.lowest(&root).filter(|lowest| *lowest > root.cluster_version()) {
                match self.proposer.propose(raise(&root, version)).await {
                    Ok(_) => tracing::info!(%version, "raised the cluster version"),
                    Err(error) => {
                        tracing::debug!(%error, "cannot raise the cluster version");
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                }
                continue;
            }
            // A membership is applied only after the members and the leader are known.
            let can_rise = self.required_by(self.peers.me()) > Some(root.cluster_version());
            drop(root);
            tokio::select! {
                changed = applied.changed(), if can_rise => if changed.is_err() { return },
                changed = changes.changed() => if changed.is_err() { return },
                changed = self.leadership.changed() => if changed.is_err() { return },
            }
        }
    }

    fn required_by(&self, member: MemberId) -> Option<Version> {
        self.peers.version_of(member).map(crate::common::version::required_by)
    }

    /// Returns the lowest version of all members; `None` if one of them is not connected.
    fn lowest(&self, root: &Root) -> Option<Version> {
        let mut members = root.membership.nodes().map(|(id, _)| self.required_by(*id));
        if sabotage::is(Sabotage::VersionRaisedEarly) {
            return members.max()?;
        }
        let first = members.next()??;
        members.try_fold(first, |lowest, version| Some(lowest.min(version?)))
    }
}

/// Returns the encoded proposal that raises the version of this state.
fn raise(root: &Root, version: Version) -> Vec<u8> {
    let key = CLUSTER_VERSION_KEY.to_owned();
    let precondition = match root.objects.get(CLUSTER_VERSION_KEY) {
        Some(object) => Precondition::AtRevision { key: key.clone(), revision: object.revision },
        None => Precondition::Absent { key: key.clone() },
    };
    let value = version.to_string().into();
    let put = Put { key, value, splice_at: None, labels: Vec::new(), fields: Vec::new(), ttl: None };
    codec::encode(&Body::Txn(TxnRef::of(&Txn { preconditions: vec![precondition], ops: vec![Op::Put(put)] })))
}
