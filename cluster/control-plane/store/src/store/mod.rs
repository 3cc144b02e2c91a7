//! Public interface of the store.

pub(crate) mod cluster_version;
pub(crate) mod inspect;
pub(crate) mod status;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use tokio::sync::watch;

use crate::clock::host_clock;
use crate::common::codec;
use crate::common::member::{Member, MemberId};
use crate::config::StoreConfig;
use crate::disk::blocking::BlockingExecutor;
use crate::disk::{DiskSpace, HostDisk};
use crate::error::{
    Compacted, MembershipError, OpenError, ReadError, Rejection, UnknownReason, WatchError, WriteError,
};
use crate::files::offline;
use crate::files::snapshot::{self, SnapshotStream};
use crate::leadership::Leadership;
use crate::object::{Applied, Revision, Txn};
use crate::open::components::Components;
use crate::open::{self, Environment};
use crate::peer::broadcast::Broadcasts;
use crate::peer::{CertificateCheck, MembershipRequest, REMOVED, TlsNetwork};
use crate::raft::{Body, Peer, TxnRef};
use crate::state::Root;
use crate::state::view::{Consistency, View};
use crate::watch::{WatchRequest, WatchStream};
use crate::writes::validation::{
    Priority, RESERVE_DIVISOR, VITAL_GROWTH, check_txn, encoded_size, growth_of, is_vital,
};

/// Time for which a shutdown waits for disk operations in progress.
const UNLOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// Handle of one replica of the store. Clones refer to the same replica.
///
/// Its futures are boxed, so that their code is generated in this crate and not in each caller's.
#[derive(Clone)]
pub struct Store {
    pub(crate) inner: Arc<Components>,
}

impl Store {
    /// Opens the data directory, starts the peer listener and joins the cluster that the directory belongs to. An
    /// empty directory waits for [`Store::init_cluster`] or for a leader that adds it.
    ///
    /// # Errors
    /// The directory is damaged, locked, unreadable or belongs to another member, or the port is in use.
    pub fn open(cfg: StoreConfig) -> BoxFuture<'static, Result<Store, OpenError>> {
        Box::pin(async move {
            if offline::interrupted_recovery(&cfg.data_dir).is_some() {
                let problem = "its recovery was interrupted: repeat `trireme admin recover`".to_owned();
                return Err(OpenError::Unusable { path: cfg.data_dir, problem });
            }
            let server_name = rustls_pki_types::ServerName::try_from(cfg.peer_server_name.clone())
                .map_err(|e| OpenError::Config { problem: format!("{:?}: {e}", cfg.peer_server_name) })?;
            let network = TlsNetwork {
                listen: cfg.peer_listen,
                server: cfg.tls_server.clone(),
                client: cfg.tls_client.clone(),
                server_name,
                connections: Arc::default(),
            };
            let env = Environment {
                disk: Arc::new(HostDisk),
                network: Arc::new(network),
                clock: host_clock(),
                blocking: BlockingExecutor::default(),
            };
            Store::open_in(cfg, env).await
        })
    }

    /// Like [`Store::open`], with another disk, network or clock than the host's.
    ///
    /// # Errors
    /// As [`Store::open`].
    pub fn open_in(cfg: StoreConfig, env: Environment) -> BoxFuture<'static, Result<Store, OpenError>> {
        Box::pin(async move { open::open(cfg, env).await.map(|inner| Store { inner }) })
    }

    /// Creates a new cluster with this store as its only member, and returns when it leads. Does nothing if this
    /// member already belongs to a cluster.
    ///
    /// # Errors
    /// The store contains the data of a cluster that this member does not belong to.
    pub fn init_cluster(&self) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            let inner = &self.inner;
            let id = inner.cfg.id;
            let addr = inner.cfg.peer_advertise.clone();
            let node = Peer { addr, directory_id: inner.peers.directory_id() };
            match inner.raft.initialize(BTreeMap::from([(id, node)])).await {
                Ok(()) => {
                    tracing::info!(id, "created a new cluster");
                    let mut leadership = inner.leadership.clone();
                    let is_leader = leadership.wait_for(|now| now.is_self);
                    let elected = tokio::time::timeout(inner.cfg.timings.read, is_leader);
                    let reason = "this member did not become leader of the new cluster".to_owned();
                    elected.await.map(drop).map_err(|_| MembershipError::NoQuorum { reason })
                }
                Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                    let membership = inner.raft.metrics().borrow_watched().membership_config.clone();
                    if membership.get_node(&id).is_some() {
                        return Ok(());
                    }
                    let members = membership.nodes().map(|(id, _)| *id).collect();
                    Err(MembershipError::AlreadyMember { members })
                }
                Err(error) => Err(MembershipError::Unknown { reason: error.to_string() }),
            }
        })
    }

    /// Commits a transaction. Any replica accepts it; when it returns, this replica has applied it.
    ///
    /// # Errors
    /// `Rejected`: certainly not applied. `Unknown`: possibly applied.
    pub fn propose(&self, txn: Txn) -> BoxFuture<'_, Result<Applied, WriteError>> {
        self.propose_with(txn, Priority::Normal)
    }

    /// Like [`Store::propose`], with a priority for the case that space is short.
    ///
    /// # Errors
    /// As [`Store::propose`].
    pub fn propose_with(&self, txn: Txn, priority: Priority) -> BoxFuture<'_, Result<Applied, WriteError>> {
        Box::pin(async move {
            let timer = self.inner.metrics.commit.start_timer();
            let result = match self.check_write(&txn, priority) {
                Ok(()) => {
                    let size = txn.ops.iter().map(encoded_size).sum::<usize>() + 64;
                    let body = codec::encode_sized(&Body::Txn(TxnRef::of(&txn)), size);
                    drop(txn);
                    self.inner.quiescence.wake_if_slow(self.inner.proposer.propose(body)).await
                }
                Err(rejection) => Err(WriteError::Rejected(rejection)),
            };
            let label = match &result {
                Ok(_) => "applied",
                Err(WriteError::Rejected(Rejection::Conflict { .. })) => "conflict",
                Err(WriteError::Rejected(Rejection::StaleEpoch { .. })) => "fenced",
                Err(WriteError::Rejected(_)) => "rejected",
                Err(WriteError::Unknown(_)) => "unknown",
            };
            self.inner.metrics.proposals.with_label_values(&[label]).inc();
            if result.is_ok() {
                timer.observe_duration();
            } else {
                timer.stop_and_discard();
            }
            result
        })
    }

    /// Checks a write without involving other members.
    fn check_write(&self, txn: &Txn, priority: Priority) -> Result<(), Rejection> {
        if let Some(stop) = &*self.inner.stop.borrow() {
            tracing::debug!(reason = %stop, "refused a write");
            return Err(Rejection::ShuttingDown);
        }
        let root = self.inner.published.root();
        if root.membership.nodes().next().is_none() && !self.has_membership() {
            return Err(Rejection::NotReady);
        }
        if self.inner.peers.was_removed() {
            return Err(Rejection::NoQuorum { reason: REMOVED.to_owned() });
        }
        let limits = &self.inner.cfg.limits;
        check_txn(txn, limits)?;
        let growth: i64 = txn.ops.iter().map(|op| growth_of(op, root.objects.get(op.key()))).sum();
        if growth <= 0 || is_vital(txn, growth, limits.vital) {
            return Ok(());
        }
        let checked = self.check_space(growth.unsigned_abs(), &root, priority);
        checked.inspect_err(|_| self.inner.space_needed.notify_one())
    }

    /// Checks that the store may grow by this many bytes.
    fn check_space(&self, growth: u64, root: &Root, priority: Priority) -> Result<(), Rejection> {
        // Every member must hold all objects.
        let others = self.inner.peers.address_book().lowest_total_bytes();
        let used = root.bytes;
        let limit = self.inner.cfg.limits.total_bytes.min(others.unwrap_or(u64::MAX));
        let uses_reserve = priority == Priority::High && growth <= VITAL_GROWTH;
        let reserve = if uses_reserve { limit / RESERVE_DIVISOR } else { 0 };
        if used.saturating_add(growth) > limit.saturating_add(reserve) {
            return Err(Rejection::StorageFull { used, limit });
        }
        if uses_reserve {
            return Ok(());
        }
        self.inner.disk_space.record_growth(growth, used);
        let describe = |(id, DiskSpace { free, total }): (MemberId, DiskSpace)| {
            let address = self.inner.peers.address_book().address(id);
            let server = address.unwrap_or_else(|| format!("with the member ID {id}"));
            format!("the disk of the server {server} is nearly full ({free} of {total} bytes are free)")
        };
        let disks: Vec<String> =
            self.inner.leader_health.limiting_disks().into_iter().map(describe).collect();
        if disks.is_empty() { Ok(()) } else { Err(Rejection::DiskFull { disks: disks.join(", ") }) }
    }

    fn has_membership(&self) -> bool {
        self.inner.raft.server_metrics().borrow_watched().membership_config.nodes().next().is_some()
    }

    /// Closes the connections of peers whose certificate chains, as presented when connecting, are no longer trusted:
    /// used after a CA was removed. The peers reconnect at once, with their current certificates.
    pub fn close_untrusted_peers(&self, is_trusted: &CertificateCheck<'_>) {
        self.inner.peers.close_untrusted(is_trusted);
    }

    /// Returns a view of all objects.
    ///
    /// # Errors
    /// Leadership was not confirmed (never for [`Consistency::Local`] on an open store).
    pub fn view(&self, consistency: Consistency) -> BoxFuture<'_, Result<View, ReadError>> {
        Box::pin(async move {
            if consistency == Consistency::Local {
                return Ok(self.inner.published.root().view());
            }
            self.linearizable_root().await.map(|root| root.view())
        })
    }

    /// Returns a state that includes every write acknowledged before the call.
    async fn linearizable_root(&self) -> Result<Arc<Root>, ReadError> {
        if self.inner.stop.borrow().is_some() {
            return Err(ReadError::ShuttingDown);
        }
        if !self.has_membership() {
            return Err(ReadError::NotReady);
        }
        if self.inner.peers.was_removed() {
            return Err(ReadError::NoQuorum { reason: REMOVED.to_owned() });
        }
        self.inner.quiescence.wake_if_slow(self.inner.reads.root()).await
    }

    /// Returns a snapshot of the whole state, including the history, in the format that [`crate::files::offline`] reads.
    /// Blocks neither reads nor writes.
    ///
    /// # Errors
    /// Leadership was not confirmed.
    pub fn snapshot(&self) -> BoxFuture<'_, Result<SnapshotStream, ReadError>> {
        Box::pin(async move { self.linearizable_root().await.map(snapshot::stream) })
    }

    /// Returns a view of exactly this revision, within the history.
    ///
    /// # Errors
    /// The revision is no longer retained, or not yet applied on this member.
    pub fn view_at(&self, revision: Revision) -> Result<View, Compacted> {
        self.inner.published.view_at(revision)
    }

    /// Watches all events after a revision. If that revision is not yet applied on this member, the watch waits
    /// for it.
    ///
    /// # Errors
    /// The revision is older than the history, or this member is isolated.
    pub fn watch(&self, request: WatchRequest) -> Result<WatchStream, WatchError> {
        let Components { hub, cfg, .. } = &*self.inner;
        WatchStream::start(hub, request, cfg.timings.progress)
    }

    /// Like [`Store::watch`], but follows the state that this member applies, as [`Consistency::Local`] reads it:
    /// without a quorum the watch stays open and receives nothing. For caches of the server itself.
    ///
    /// # Errors
    /// The revision is older than the history.
    pub fn follow(&self, request: WatchRequest) -> Result<WatchStream, Compacted> {
        let Components { hub, cfg, .. } = &*self.inner;
        WatchStream::start_local(hub, request, cfg.timings.progress)
    }

    /// Returns the key of each event that a watch would get, at least up to the applied revision `until`.
    ///
    /// # Errors
    /// The revision of the request is older than the history.
    pub fn changed_keys(&self, request: &WatchRequest, until: Revision) -> Result<Vec<Arc<str>>, Compacted> {
        let root = self.inner.published.root();
        if request.from < root.oldest_revision || until > root.revision {
            return Err(root.compacted(request.from));
        }
        let mut keys = Vec::new();
        let mut position = request.from;
        while position < until {
            self.inner
                .hub
                .read_history(&root, request, &mut position, |change| keys.push(change.object.key.clone()));
        }
        Ok(keys)
    }

    /// Checks whether clients may read the local state. An isolated member refuses, because its state may be
    /// arbitrarily old.
    ///
    /// # Errors
    /// This member has had no contact with a quorum for seconds, or was removed.
    pub fn check_contact(&self) -> Result<(), ReadError> {
        match self.inner.hub.isolated() {
            None => Ok(()),
            Some(reason) => Err(ReadError::NoQuorum { reason: reason.to_owned() }),
        }
    }

    /// Adds a member, or corrects its address. The member becomes a learner, catches up, and is promoted to voter.
    /// A dead member with the same address loses its vote in the same change. Idempotent and resumable; any
    /// replica accepts the call.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub fn add_member(&self, id: MemberId, addr: String) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(
            async move { self.inner.membership.change(MembershipRequest::Add { id, addr }).await.map(drop) },
        )
    }

    /// Adds a member as a learner: it receives the log but has no vote until it is promoted.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub fn add_learner(&self, id: MemberId, addr: String) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            self.inner.membership.change(MembershipRequest::AddLearner { id, addr }).await.map(drop)
        })
    }

    /// Promotes a learner that has caught up to voter. Idempotent; any replica accepts the call.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub fn promote_member(&self, id: MemberId) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(
            async move { self.inner.membership.change(MembershipRequest::Promote { id }).await.map(drop) },
        )
    }

    /// Removes a member. Idempotent; any replica accepts the call.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub fn remove_member(&self, id: MemberId) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(
            async move { self.inner.membership.change(MembershipRequest::Remove { id }).await.map(drop) },
        )
    }

    /// Transfers leadership to voter `id`, or, if `None`, to the one with the most log entries. Any replica
    /// accepts the call.
    ///
    /// # Errors
    /// The member is not a voter, cannot be reached, or did not take over.
    pub fn transfer_leadership_to(&self, id: Option<MemberId>) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            self.inner.membership.change(MembershipRequest::TransferLeadership { id }).await.map(drop)
        })
    }

    /// Returns all members according to the leader; sends a single request.
    ///
    /// # Errors
    /// No leader is known or reachable.
    pub fn members(&self) -> BoxFuture<'_, Result<Vec<Member>, MembershipError>> {
        Box::pin(async move { self.inner.membership.list_from_leader().await })
    }

    /// Returns the current leadership, as it changes.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// Returns whether the cluster is quiescent, as it changes: there are few writes, and all members have responded within
    /// [`crate::Timings::quiescent_heartbeat`] and one more heartbeat. Any failure ends it within that time.
    #[must_use]
    pub fn quiescent(&self) -> watch::Receiver<bool> {
        self.inner.quiescence.subscribe()
    }

    /// Returns the channel to all members that bypasses the log.
    #[must_use]
    pub fn broadcasts(&self) -> &Broadcasts {
        &self.inner.broadcasts
    }

    /// Returns the next member that becomes unavailable: its connection closes and cannot be restored.
    pub async fn next_disconnected(&self) -> MemberId {
        let peers = &self.inner.peers;
        let mut changes = peers.address_book().changes();
        let mut connected = Vec::new();
        loop {
            if let Some(lost) = connected.iter().find(|id| peers.is_disconnected(**id)) {
                return *lost;
            }
            connected = peers.others().into_iter().filter(|id| !peers.is_disconnected(*id)).collect();
            changes.changed().await.expect("the address book lives as long as the store");
        }
    }

    /// Returns when this member has left the consensus: shut down, or failed (then the result gives the reason,
    /// for example a disk that cannot be written).
    pub async fn stopped(&self) -> UnknownReason {
        let mut stop = self.inner.stop.subscribe();
        match stop.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or(UnknownReason::Stopped),
            Err(_) => UnknownReason::Stopped,
        }
    }

    /// Transfers leadership to the member with the most log entries. Does nothing on a follower.
    ///
    /// # Errors
    /// No other voter can be reached, or it did not take over.
    pub fn transfer_leadership(&self) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move { self.inner.membership.transfer_leadership(None).await })
    }

    /// Announces to the other members that this one is about to stop, so that they do not wait for it.
    pub fn announce_stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.inner.membership.announce_stop().await;
        })
    }

    /// Returns when so many voters have stopped, or announced it, that no quorum is left.
    pub async fn quorum_stopped(&self) {
        self.inner.membership.quorum_stopped().await;
    }

    /// Transfers leadership, leaves the consensus and closes the files. Watches end with `Shutdown`. A long disk
    /// operation, such as a large snapshot, keeps the directory locked until it or the process ends.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.announce_stop().await;
            if self.inner.leadership.borrow().is_self
                && let Err(error) = self.inner.membership.transfer_leadership(None).await
            {
                tracing::info!(%error, "stopping without transferring leadership");
            }
            self.inner.close().await;
            if tokio::time::timeout(UNLOCK_TIMEOUT, self.inner.lock.release()).await.is_err() {
                tracing::info!("stopping during a disk operation");
            }
        })
    }

    /// Stops at once, as if the process had been killed: for failover tests.
    #[doc(hidden)]
    pub fn kill(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.inner.close().await;
            self.inner.lock.release().await;
        })
    }
}
