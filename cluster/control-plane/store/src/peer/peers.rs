//! Links to all peers.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::common::codec;
use crate::common::member::MemberId;
use crate::common::metrics::Metrics;
use crate::common::version::Version;
use crate::peer::address_book::{AddressBook, Incarnation};
use crate::peer::connections::CertificateCheck;
use crate::peer::frame::Kind;
use crate::peer::introduction::Introduction;
use crate::peer::link::{CallError, Link, LinkConfig, LinkState};
use crate::peer::net::Network;
use crate::peer::wire::{Hello, MembershipRequest};
use crate::state::{Published, StateChecksum};

/// Timeout for announcing to a peer that this member stops, or that quiescence has ended.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_millis(100);

/// Separate connections to a peer, by purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Lane {
    /// Heartbeats, votes, forwarded writes and read indexes. Always connected.
    Control,
    /// Log entries.
    Log,
    /// Snapshots.
    Snapshot,
}

/// Timeout for the checksum of another member.
const CHECKSUM_TIMEOUT: Duration = Duration::from_secs(2);

/// This member, as its peers know it.
pub(crate) struct Identity {
    pub id: MemberId,
    pub incarnation: Incarnation,
    /// Address at which peers reach it.
    pub advertise: String,
    pub introduction: Introduction,
}

/// All links of one member.
pub(crate) struct Peers {
    own: Identity,
    /// Last checksum of this member's objects.
    state_checksum: Mutex<Option<StateChecksum>>,
    network: Arc<dyn Network>,
    metrics: Arc<Metrics>,
    cancel: CancellationToken,
    address_book: Arc<AddressBook>,
    published: Arc<Published>,
    links: Mutex<HashMap<(MemberId, Lane), Link>>,
    /// Last log entries of the snapshots that are being sent, by recipient.
    snapshots: Mutex<HashMap<MemberId, u64>>,
    /// Notified when a peer refuses a snapshot of this member.
    snapshot_refused: Notify,
    /// Log index before which no stream of log entries may be any more.
    purged: watch::Sender<u64>,
    /// Notified when a peer waits for a commit.
    commit_waiters: Mutex<HashMap<MemberId, Arc<Notify>>>,
}

/// A snapshot that is being sent.
pub(crate) struct SendingSnapshot {
    peers: Arc<Peers>,
    to: MemberId,
}

impl Drop for SendingSnapshot {
    fn drop(&mut self) {
        self.peers.snapshots.lock().remove(&self.to);
    }
}

impl Peers {
    pub(crate) fn new(
        own: Identity,
        network: Arc<dyn Network>,
        metrics: Arc<Metrics>,
        published: Arc<Published>,
        cancel: CancellationToken,
    ) -> Arc<Peers> {
        let (address_book, links, snapshots, purged, commit_waiters) = Default::default();
        let snapshot_refused = Notify::new();
        Arc::new(Peers {
            own,
            state_checksum: Mutex::default(),
            network,
            metrics,
            cancel,
            address_book,
            published,
            links,
            snapshots,
            purged,
            snapshot_refused,
            commit_waiters,
        })
    }

    /// Returns the log index of the committed and applied membership, if this member is part of it.
    pub(crate) fn membership_index(&self) -> Option<u64> {
        self.published.root().membership_index(self.own.id)
    }

    /// Returns the log index of a membership without `peer`, if it is newer than the one at `known_to_peer`: then the
    /// peer was removed.
    pub(crate) fn removal_index(&self, peer: MemberId, known_to_peer: Option<u64>) -> Option<u64> {
        let membership = &self.published.root().membership;
        let known = membership.log_id().as_ref()?.index;
        (known > known_to_peer? && membership.get_node(&peer).is_none()).then_some(known)
    }

    /// Returns whether a peer reported that this member was removed, and no later membership contains it again.
    pub(crate) fn was_removed(&self) -> bool {
        self.address_book.removal_index().is_some_and(|index| self.membership_index() < Some(index))
    }

    /// Closes the connections of peers whose certificates are no longer trusted; the peers reconnect.
    pub(crate) fn close_untrusted(&self, is_trusted: &CertificateCheck<'_>) {
        self.network.close_untrusted(is_trusted);
    }

    pub(crate) fn me(&self) -> MemberId {
        self.own.id
    }

    /// Returns the introduction of this member.
    pub(crate) fn own_introduction(&self) -> Introduction {
        Introduction { state: *self.state_checksum.lock(), ..self.own.introduction.clone() }
    }

    /// Sets the checksum of this member's objects, for the other members.
    pub(crate) fn set_state_checksum(&self, checksum: StateChecksum) {
        *self.state_checksum.lock() = Some(checksum);
    }

    /// Returns the last checksum of another member's objects; `None` if it has none or does not respond.
    pub(crate) async fn fetch_state_checksum(&self, peer: MemberId) -> Option<StateChecksum> {
        let request = MembershipRequest::Introduce { report: self.own_introduction().to_bytes() };
        let response: Result<Vec<u8>, _> =
            self.call(peer, Kind::Membership, &request, CHECKSUM_TIMEOUT).await;
        Introduction::from_bytes(&response.ok()?).state
    }

    /// Returns the release that a member last reported.
    pub(crate) fn release_of(&self, member: MemberId) -> Option<String> {
        if member == self.me() {
            return Some(self.own.introduction.release.clone());
        }
        let release = self.address_book.introduction(member)?.release;
        Some(if release.is_empty() { Version::FIRST.to_string() } else { release })
    }

    /// Returns the problem when the voters that this release can run beside are no quorum.
    pub(crate) async fn wait_for_skipped_release(&self) -> String {
        loop {
            let Some((id, skipped)) = self.address_book.found_too_old().await else { continue };
            let voters: Vec<MemberId> = self.published.root().membership.voter_ids().collect();
            let accepted = voters.iter().filter(|voter| !self.address_book.is_too_old(**voter)).count();
            if accepted * 2 <= voters.len() {
                let address = self.address_book.address(id).unwrap_or_else(|| id.to_string());
                return format!("the server at {address} is too old: {skipped}");
            }
        }
    }

    /// Returns whether a member was passive in its last introduction.
    pub(crate) fn is_passive(&self, member: MemberId) -> bool {
        if member == self.me() {
            return self.own.introduction.is_passive;
        }
        self.address_book.introduction(member).is_some_and(|own| own.is_passive)
    }

    /// Returns the version of a member's release; `None` if it is not connected.
    pub(crate) fn version_of(&self, member: MemberId) -> Option<Version> {
        if member == self.me() {
            return Some(self.own.introduction.version());
        }
        let connected = *self.link(member, Lane::Control).state().borrow() == LinkState::Up;
        let introduction = self.address_book.introduction(member).filter(|_| connected);
        introduction.filter(|_| !self.address_book.is_stopping(member)).map(|own| own.version())
    }

    /// Returns the identifier of this member's data directory.
    pub(crate) fn directory_id(&self) -> u64 {
        self.own.incarnation.directory_id
    }

    /// Returns the number of starts of that directory.
    pub(crate) fn boot(&self) -> u64 {
        self.own.incarnation.boot
    }

    pub(crate) fn address_book(&self) -> &AddressBook {
        &self.address_book
    }

    /// Stores the address of a peer, unless one is known already.
    pub(crate) fn set_initial_address(&self, id: MemberId, address: &str) {
        if self.address_book.address(id).is_none() {
            self.address_book.set_address(id, address);
        }
    }

    /// Returns the notification that a peer waits for the latest commit, because it forwarded a write or requested
    /// a read index.
    pub(crate) fn commit_wanted(&self, peer: MemberId) -> Arc<Notify> {
        self.commit_waiters.lock().entry(peer).or_default().clone()
    }

    /// Records that a snapshot with this last log entry is being sent, until the value is dropped.
    pub(crate) fn sending_snapshot(self: &Arc<Self>, to: MemberId, last_index: u64) -> SendingSnapshot {
        self.snapshots.lock().insert(to, last_index);
        SendingSnapshot { peers: self.clone(), to }
    }

    /// Records that a peer refused a snapshot: the file may be damaged.
    pub(crate) fn record_refused_snapshot(&self) {
        self.snapshot_refused.notify_one();
    }

    /// Returns when a peer has refused a snapshot of this member.
    pub(crate) async fn snapshot_refused(&self) {
        self.snapshot_refused.notified().await;
    }

    /// Returns the oldest last log entry of the snapshots that are being sent: their recipients need the log after it.
    pub(crate) fn oldest_sent_snapshot(&self) -> Option<u64> {
        self.snapshots.lock().values().min().copied()
    }

    /// Ends the streams of log entries to members that have not acknowledged this index: they get a snapshot.
    pub(crate) fn end_streams_before(&self, index: u64) {
        self.purged.send_replace(index);
    }

    /// Returns the index of [`Peers::end_streams_before`], as it changes.
    pub(crate) fn purged(&self) -> watch::Receiver<u64> {
        self.purged.subscribe()
    }

    /// Returns the link to a peer; creates it if there is none.
    pub(crate) fn link(&self, peer: MemberId, lane: Lane) -> Link {
        let mut links = self.links.lock();
        links.entry((peer, lane)).or_insert_with(|| self.start_link(peer, lane)).clone()
    }

    fn start_link(&self, peer: MemberId, lane: Lane) -> Link {
        let hello = Hello {
            from: self.me(),
            to: peer,
            advertise: self.own.advertise.clone(),
            directory_id: self.directory_id(),
            membership_index: None,
        };
        Link::start(LinkConfig {
            peer,
            hello,
            boot: self.boot(),
            published: self.published.clone(),
            address_book: self.address_book.clone(),
            network: self.network.clone(),
            metrics: self.metrics.clone(),
            introduction: (lane == Lane::Control).then(|| self.own.introduction.clone()),
            cancel: self.cancel.child_token(),
        })
    }

    /// Connects to a peer and returns its data directory; `None` if it cannot be reached.
    pub(crate) async fn fetch_directory_id(&self, peer: MemberId, timeout: Duration) -> Option<u64> {
        if peer == self.me() {
            return Some(self.directory_id());
        }
        // Hold the link meanwhile: there is no other one to a peer that is not a member yet.
        let link = self.link(peer, Lane::Control);
        let mut state = link.state();
        // The data directory is known after the handshake, even if the peer was refused.
        drop(tokio::time::timeout(timeout, state.wait_for(|state| *state == LinkState::Up)).await);
        self.address_book.directory_id(peer)
    }

    /// Returns whether a peer is unavailable: it announced that it stops, or its connection closed and cannot be
    /// restored.
    pub(crate) fn is_unavailable(&self, peer: MemberId) -> bool {
        self.address_book.is_stopping(peer) || self.is_disconnected(peer)
    }

    pub(crate) fn is_disconnected(&self, peer: MemberId) -> bool {
        matches!(*self.link(peer, Lane::Control).state().borrow(), LinkState::Down { attempts: 1.. })
    }

    /// Announces to all peers that this member is about to stop; returns when each has confirmed it or cannot be
    /// reached.
    pub(crate) async fn announce_stop(&self, members: impl IntoIterator<Item = MemberId>) {
        let others = members.into_iter().filter(|id| *id != self.me());
        let announcements = others.map(|id| async move {
            if let Err(error) = self.call::<_, ()>(id, Kind::Stopping, &(), ANNOUNCEMENT_TIMEOUT).await {
                tracing::debug!(%error, "cannot announce to a peer that this member stops");
            }
        });
        join_all(announcements).await;
    }

    /// Returns whether a peer is connected, does not stop, and allows quiescence.
    pub(crate) fn can_quiesce(&self, peer: MemberId) -> bool {
        *self.link(peer, Lane::Control).state().borrow() == LinkState::Up
            && !self.address_book.is_stopping(peer)
            && self.address_book.introduction(peer).is_some_and(|own| own.allows_quiescence)
    }

    /// Returns the other members of the applied membership, with the learners.
    pub(crate) fn others(&self) -> Vec<MemberId> {
        self.published.root().membership.nodes().map(|(id, _)| *id).filter(|id| *id != self.me()).collect()
    }

    /// Ends quiescence on the other members. One that misses the message learns it from its next health check.
    pub(crate) async fn wake_all(&self) {
        let others = self.others().into_iter().filter(|id| self.can_quiesce(*id));
        let announcements = others.map(|id| async move {
            if let Err(error) = self.call::<_, ()>(id, Kind::Wake, &(), ANNOUNCEMENT_TIMEOUT).await {
                tracing::debug!(%error, "cannot wake a peer");
            }
        });
        join_all(announcements).await;
    }

    /// Drops the links to all peers that are not members.
    pub(crate) fn retain(&self, members: &BTreeSet<MemberId>) {
        self.links.lock().retain(|(peer, _), _| members.contains(peer));
    }

    /// Sends one request to a peer and decodes the response.
    pub(crate) async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        peer: MemberId,
        kind: Kind,
        request: &Q,
        timeout: Duration,
    ) -> Result<A, CallError> {
        let body = self.link(peer, Lane::Control).call(kind, request, timeout).await?;
        codec::decode(&body).map_err(|error| CallError::InvalidResponse { peer, error })
    }
}
