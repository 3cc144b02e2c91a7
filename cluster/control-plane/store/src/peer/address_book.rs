//! Address book of the peers: their addresses, the data directory and start by which each is identified, and their
//! introductions.

use std::collections::HashMap;
use std::sync::OnceLock;

use base::{SkippedRelease, Version};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::common::member::MemberId;
use crate::peer::introduction::Introduction;
use crate::peer::known_peers::{AcknowledgedLog, KnownPeer, KnownPeers};
use crate::sabotage::{self, Sabotage};

/// Message for a member that was removed and still runs.
pub(crate) const REMOVED: &str = "this member was removed from the cluster: stop this server; to join again, empty its data directory and start it with --join and a token";

/// One start of a member, as exchanged in the handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Incarnation {
    /// Random number that identifies its data directory.
    pub directory_id: u64,
    /// Number of starts of that directory; 0 if the peer does not report it.
    pub boot: u64,
}

/// Returns the term, and the last log entry acknowledged by a member, if this one leads.
type Acknowledgements = Box<dyn Fn(MemberId) -> Option<(u64, u64)> + Send + Sync>;

/// Information about all peers.
#[derive(Default)]
pub(crate) struct AddressBook {
    acknowledgements: OnceLock<Acknowledgements>,
    /// A peer reported that this member has lost log entries that it had acknowledged.
    lost_log: watch::Sender<bool>,
    peers: Mutex<HashMap<MemberId, PeerInfo>>,
    /// Log index of a membership without this member, as reported by a peer.
    removal_index: watch::Sender<Option<u64>>,
    /// +1 with every change of the information about a peer or its connections.
    changes: watch::Sender<u64>,
    /// Notified when a member joins, or introduces itself for the first time.
    new_peer: Notify,
    /// Notified when a peer reports a release that is too old.
    found_too_old: Notify,
}

#[derive(Default)]
struct PeerInfo {
    /// The latest information wins, whether from the membership or from the peer itself.
    address: Option<String>,
    /// Data directory in the membership.
    joined_directory: Option<u64>,
    /// Data directory of the peer at the last handshake, with the newest start of that directory.
    last_seen: Option<Incarnation>,
    /// Log entries that its earlier starts acknowledged to this member.
    acknowledged: Option<AcknowledgedLog>,
    introduction: Option<Introduction>,
    /// This or an earlier start of this member has received an introduction.
    was_introduced: bool,
    /// Set while its newest start runs a release that is too old.
    too_old: Option<SkippedRelease>,
    /// Start that was refused last.
    refused: Option<Incarnation>,
    /// The peer has announced that it is about to stop.
    is_stopping: bool,
}

impl PeerInfo {
    /// Returns the problem as an error; logs it only once per start, as the peer keeps retrying.
    fn refuse(&mut self, start: Incarnation, problem: String) -> Result<(), String> {
        if self.refused.replace(start) != Some(start) {
            tracing::error!("{problem}");
        }
        Err(problem)
    }
}

impl AddressBook {
    pub(crate) fn address(&self, id: MemberId) -> Option<String> {
        self.peers.lock().get(&id)?.address.clone()
    }

    /// Returns a receiver that is notified of all changes of peers and their connections.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    pub(crate) fn notify_change(&self) {
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Stores the address of a peer, as given by itself or by the membership.
    pub(crate) fn set_address(&self, id: MemberId, address: &str) {
        let mut peers = self.peers.lock();
        let peer = peers.entry(id).or_default();
        if peer.address.as_deref() != Some(address) {
            tracing::info!(peer = id, address, "peer address changed");
            peer.address = Some(address.to_owned());
        }
    }

    /// Stores the data directory with which a member joined; `None` if it is not a member (any more).
    pub(crate) fn set_joined_directory(&self, id: MemberId, directory_id: Option<u64>) {
        let mut peers = self.peers.lock();
        let peer = peers.entry(id).or_default();
        peer.joined_directory = directory_id;
        if peer.introduction.is_some() {
            self.new_peer.notify_one();
        }
    }

    /// Records the handshake of a peer. Returns an error if it is not the member that joined under this id, or if
    /// it has lost votes and log entries that it had acknowledged.
    pub(crate) fn record_handshake(&self, id: MemberId, start: Incarnation) -> Result<(), String> {
        let mut peers = self.peers.lock();
        let peer = peers.entry(id).or_default();
        let newest =
            peer.last_seen.filter(|seen| seen.directory_id == start.directory_id).map_or(0, |seen| seen.boot);
        // A start is synced to disk before any peer learns of it, so an older one means that the directory was
        // restored to an older state. It could also come from a process that has ended since: then no running
        // process is refused.
        if (1..newest).contains(&start.boot) {
            let boot = start.boot;
            let problem = format!(
                "refusing member {id}: its data directory was restored to an older state (start {boot} after start \
                 {newest}), which lacks votes and log entries that the member has acknowledged. Remove it from the \
                 cluster, empty its data directory and join it again"
            );
            return peer.refuse(start, problem);
        }
        match peer.too_old {
            Some(skipped) if start.boot <= newest => {
                return peer.refuse(start, format!("refusing member {id}: {skipped}"));
            }
            _ => peer.too_old = None,
        }
        if newest == 0 {
            peer.acknowledged = None;
        } else if start.boot > newest {
            // Before this start can acknowledge anything itself.
            peer.acknowledged = peer.acknowledged.max(self.acknowledged_by(id, newest));
        }
        peer.last_seen = Some(Incarnation { boot: newest.max(start.boot), ..start });
        peer.is_stopping = false;
        self.notify_change();
        if peer.joined_directory.is_some_and(|joined| joined != start.directory_id) {
            let problem = format!(
                "refusing member {id}: it lost the data directory with which it joined. Remove it from the cluster \
                 and add it again"
            );
            return peer.refuse(start, problem);
        }
        Ok(())
    }

    /// Returns the log entries acknowledged by the current start of a member, if this one leads.
    fn acknowledged_by(&self, id: MemberId, boot: u64) -> Option<AcknowledgedLog> {
        let (term, last_index) = self.acknowledgements.get()?(id)?;
        Some(AcknowledgedLog { term, last_index, boot })
    }

    /// Returns the content of the file of known peers. Keeps their acknowledged log entries, also after this member
    /// has lost leadership.
    pub(crate) fn known_peers(&self) -> KnownPeers {
        let known = |id: MemberId, peer: &mut PeerInfo| {
            let Incarnation { directory_id, boot } = peer.last_seen?;
            peer.acknowledged = peer.acknowledged.max(self.acknowledged_by(id, boot));
            Some((id, KnownPeer { directory_id, boot, acknowledged: peer.acknowledged }))
        };
        let mut peers = self.peers.lock();
        peers
            .iter_mut()
            .filter_map(|(id, peer)| known(*id, peer).filter(|_| peer.joined_directory.is_some()))
            .collect()
    }

    /// Adds the known peers that an earlier start of this member stored.
    pub(crate) fn add_known_peers(&self, known: &KnownPeers) {
        let mut peers = self.peers.lock();
        for (id, KnownPeer { directory_id, boot, acknowledged }) in known {
            let peer = peers.entry(*id).or_default();
            peer.last_seen = Some(Incarnation { directory_id: *directory_id, boot: *boot });
            peer.acknowledged = *acknowledged;
            peer.was_introduced = true;
        }
    }

    /// Sets the source of acknowledged log entries.
    pub(crate) fn set_acknowledgements(&self, source: Acknowledgements) {
        // Set once, when the store opens.
        drop(self.acknowledgements.set(source));
    }

    /// Records the introduction of a peer. Returns whether it has lost log entries that it had acknowledged to this
    /// member: then its data directory was restored to an older state while it ran or after it had stopped.
    ///
    /// # Errors
    /// The release `own` of this member does not run beside that of the peer, which is then refused until it restarts.
    pub(crate) fn record_introduction(
        &self,
        id: MemberId,
        introduction: Introduction,
        own: Version,
    ) -> Result<bool, SkippedRelease> {
        let mut peers = self.peers.lock();
        let peer = peers.entry(id).or_default();
        if let Err(skipped) = own.check_beside(introduction.version()) {
            peer.too_old = Some(skipped);
            peer.introduction = Some(introduction);
            self.found_too_old.notify_one();
            return Err(skipped);
        }
        let boot = peer.last_seen.map_or(0, |seen| seen.boot);
        // Entries acknowledged since the peer's last start are not in `log_at_start`.
        let acknowledged = peer.acknowledged.filter(|acknowledged| acknowledged.boot < boot);
        let lost = match (acknowledged, introduction.log_at_start) {
            // A leader of a later term may have replaced acknowledged entries that were not committed.
            (Some(acknowledged), Some(log)) => {
                log.term <= acknowledged.term && log.last_index < acknowledged.last_index
            }
            _ => false,
        };
        if lost && peer.introduction.as_ref() != Some(&introduction) {
            tracing::error!(
                "member {id} has lost log entries that it had acknowledged: its data directory was restored to an older \
                 state. It stops; remove it from the cluster, empty its data directory and join it again"
            );
        }
        if !std::mem::replace(&mut peer.was_introduced, true) {
            self.new_peer.notify_one();
        }
        peer.introduction = Some(introduction);
        Ok(lost && !sabotage::is(Sabotage::LostLogAccepted))
    }

    /// Returns the introduction of a peer.
    pub(crate) fn introduction(&self, id: MemberId) -> Option<Introduction> {
        self.peers.lock().get(&id)?.introduction.clone()
    }

    /// Returns when there may be a new member since the last call.
    pub(crate) async fn new_peer(&self) {
        self.new_peer.notified().await;
    }

    /// Returns whether a peer runs a release that is too old.
    pub(crate) fn is_too_old(&self, id: MemberId) -> bool {
        self.peers.lock().get(&id).is_some_and(|peer| peer.too_old.is_some())
    }

    /// Waits until a peer reports a release that is too old, and returns one that runs such a release.
    pub(crate) async fn found_too_old(&self) -> Option<(MemberId, SkippedRelease)> {
        self.found_too_old.notified().await;
        self.peers.lock().iter().find_map(|(id, peer)| Some((*id, peer.too_old?)))
    }

    /// Returns the smallest size of all objects that a member accepts, in bytes; `None` if no peer reports one.
    pub(crate) fn lowest_total_bytes(&self) -> Option<u64> {
        let peers = self.peers.lock();
        let members = peers.values().filter(|peer| peer.joined_directory.is_some());
        members.filter_map(|peer| peer.introduction.as_ref()?.total_bytes).min()
    }

    /// Records that this member has lost log entries that it had acknowledged, as reported by a peer.
    pub(crate) fn record_lost_log(&self) {
        self.lost_log.send_replace(true);
    }

    /// Returns whether this member has lost log entries that it had acknowledged, as it changes.
    pub(crate) fn lost_log(&self) -> watch::Receiver<bool> {
        self.lost_log.subscribe()
    }

    /// Returns the data directory of a peer at the last handshake.
    pub(crate) fn directory_id(&self, id: MemberId) -> Option<u64> {
        self.peers.lock().get(&id)?.last_seen.map(|seen| seen.directory_id)
    }

    /// Records that this member was removed by the membership at this log index, as reported by a peer.
    pub(crate) fn record_removal(&self, index: u64) {
        let is_newer = self.removal_index.send_if_modified(|known| {
            let newer = known.is_none_or(|known| known < index);
            if newer {
                *known = Some(index);
            }
            newer
        });
        if is_newer {
            tracing::error!("{REMOVED}");
        }
    }

    /// Returns the log index of the membership that removed this member, as reported by a peer.
    pub(crate) fn removal_index(&self) -> Option<u64> {
        *self.removal_index.borrow()
    }

    /// Records that a peer is about to stop. Until the next handshake it counts as unavailable.
    pub(crate) fn record_stopping(&self, id: MemberId) {
        self.peers.lock().entry(id).or_default().is_stopping = true;
        self.notify_change();
    }

    pub(crate) fn is_stopping(&self, id: MemberId) -> bool {
        self.peers.lock().get(&id).is_some_and(|peer| peer.is_stopping)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::LogAtStart;

    #[test]
    fn only_an_older_start_of_the_same_directory_is_refused() {
        let book = AddressBook::default();
        // Data directory, start, whether the peer is accepted; one after the other.
        let table = [
            ("first connection", 7, 2, true),
            ("another connection", 7, 2, true),
            ("after restarts", 7, 5, true),
            ("a release that does not report its starts", 7, 0, true),
            ("restored to an older state", 7, 4, false),
            ("again", 7, 4, false),
            ("a connection of the newest start", 7, 5, true),
            ("it joins again, with another directory", 8, 1, true),
            ("its next start", 8, 2, true),
        ];
        for (name, directory_id, boot, expected) in table {
            let result = book.record_handshake(3, Incarnation { directory_id, boot });
            assert_eq!(result.is_ok(), expected, "{name}: {result:?}");
        }
        book.record_handshake(4, Incarnation { directory_id: 7, boot: 1 }).expect("another member");
        book.set_joined_directory(3, Some(8));
        let lost = book.record_handshake(3, Incarnation { directory_id: 9, boot: 1 });
        lost.expect_err("it has lost its directory");
    }

    #[test]
    fn only_earlier_starts_prove_a_lost_log() {
        // Start and log of a peer that acknowledged entry 100 in term 5, with start 3.
        for (name, boot, term, last_index, expected) in [
            ("it still runs", 3, 4, 50, false),
            ("it restarted", 4, 5, 100, false),
            ("it was restored to an older state", 4, 5, 99, true),
            ("it was restored before it voted in that term", 5, 4, 99, true),
            ("a later leader replaced its last entries", 4, 6, 99, false),
        ] {
            let book = AddressBook::default();
            let acknowledged = Some(AcknowledgedLog { term: 5, last_index: 100, boot: 3 });
            book.add_known_peers(&KnownPeers::from([(
                2,
                KnownPeer { directory_id: 7, boot: 3, acknowledged },
            )]));
            book.record_handshake(2, Incarnation { directory_id: 7, boot }).expect("accepted");
            let log_at_start = Some(LogAtStart { term, last_index });
            let introduction = Introduction { log_at_start, ..Introduction::default() };
            assert_eq!(book.record_introduction(2, introduction, Version::FIRST), Ok(expected), "{name}");
        }
    }
}
