//! Changes of the cluster version by an administrator.

use std::time::Duration;

use futures::future::{BoxFuture, join_all};

use super::Store;
use crate::common::member::MemberId;
use crate::common::version::{HOLD_KEY, Version};
use crate::compaction::COMPACT_ALL_TIMEOUT;
use crate::error::{ReadError, WriteError};
use crate::object::{Op, Put};
use crate::open::tasks::{lowest_release, set_version};
use crate::peer::{Kind, MembershipRequest};
use crate::writes::validation::Priority;

/// Time for which the leader does not raise a lowered version.
const HOLD: Duration = Duration::from_hours(24);

/// Failure to change the cluster version. The call can be repeated.
#[derive(Debug, thiserror::Error)]
pub enum VersionError {
    /// The current version cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The new version was not written, or that is unknown.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The version is lowered, but the files of some members may still have the higher one.
    #[error(
        "the version is lowered, but these servers have not rewritten their data for it, and cannot go back yet: {}. \
         Check that they run and have free disk space, and repeat this",
        addresses.join(", ")
    )]
    NotRewritten {
        /// Peer addresses of the members.
        addresses: Vec<String>,
    },
    /// A member has an earlier release, or its release is unknown.
    #[error("not all servers are connected and run release {release}: see `trireme admin member list`")]
    MixedReleases {
        /// Release of this member.
        release: Version,
    },
}

impl Store {
    /// Lowers the cluster version to the previous release, unless it is lower, and keeps it there for a day. When this returns,
    /// each member can start with that release.
    ///
    /// # Errors
    /// There is no quorum, or a member has not rewritten its files.
    pub fn lower_cluster_version(&self) -> BoxFuture<'_, Result<(), VersionError>> {
        Box::pin(async move {
            let root = self.linearizable_root().await?;
            let version = root.cluster_version().min(self.release().previous());
            let mut txn = set_version(&root, version);
            drop(root);
            txn.ops.push(Op::Put(Put { key: HOLD_KEY.to_owned(), ttl: Some(HOLD), ..Put::default() }));
            self.propose_with(txn, Priority::High).await?;
            tracing::info!(%version, "lowered the cluster version");

            // An earlier release stops at a higher version in its snapshot, and in the log that it applies.
            let root = self.inner.published.root();
            let index = root.applied_index();
            let members = Vec::from_iter(root.membership.nodes().map(|(id, node)| (*id, node.addr.clone())));
            drop(root);
            let results = join_all(members.iter().map(|(id, _)| self.compact_member(*id, index))).await;
            let failed = members.into_iter().zip(results).filter(|(_, is_done)| !is_done);
            let addresses = Vec::from_iter(failed.map(|((_, address), _)| address));
            if addresses.is_empty() { Ok(()) } else { Err(VersionError::NotRewritten { addresses }) }
        })
    }

    /// Raises the cluster version to this release at once, also after [`Store::lower_cluster_version`].
    ///
    /// # Errors
    /// There is no quorum, or not all members are known to run this release.
    pub fn raise_cluster_version(&self) -> BoxFuture<'_, Result<(), VersionError>> {
        Box::pin(async move {
            let root = self.linearizable_root().await?;
            let release = self.release();
            if lowest_release(&self.inner.peers, &root) != Some(release) {
                return Err(VersionError::MixedReleases { release });
            }
            let mut txn = set_version(&root, release);
            if root.objects.get(HOLD_KEY).is_some() {
                txn.ops.push(Op::Delete { key: HOLD_KEY.to_owned() });
            }
            drop(root);
            self.propose_with(txn, Priority::High).await?;
            tracing::info!(version = %release, "raised the cluster version");
            Ok(())
        })
    }

    fn release(&self) -> Version {
        self.inner.peers.own_introduction().version()
    }

    /// Returns whether the files of a member have no higher version than that of the log entry `index`.
    async fn compact_member(&self, member: MemberId, index: u64) -> bool {
        let peers = &self.inner.peers;
        if member == peers.me() {
            return self.inner.compaction.compact_up_to(index).await;
        }
        let has_gone_back = peers.version_of(member).is_some_and(|release| release < self.release());
        let request = MembershipRequest::Compact { index };
        has_gone_back
            || matches!(peers.call(member, Kind::Membership, &request, COMPACT_ALL_TIMEOUT).await, Ok(true))
    }
}
