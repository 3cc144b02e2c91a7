//! Accepts connections of peers and handles their requests. `snapshot_receiver.rs` receives snapshots, over several
//! connections if necessary; `append_streams.rs` keeps log entries in order.

mod append_streams;
mod snapshot_receiver;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use openraft::errors::RaftError;
use serde::Serialize;
use tokio::io::{AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

use self::append_streams::AppendStreams;
pub(crate) use self::snapshot_receiver::SnapshotReceiver;
use self::snapshot_receiver::SnapshotTransfer;
use crate::common::codec::{self, Raw};
use crate::common::member::MemberId;
use crate::common::metrics::Metrics;
use crate::compaction::Compaction;
use crate::files::wal::Wal;
use crate::leadership::failover::Failover;
use crate::leadership::leader_health::LeaderHealth;
use crate::leadership::quiescence::Quiescence;
use crate::leadership::raft_timer::RaftTimer;
use crate::membership::MembershipManager;
use crate::peer::broadcast::Broadcasts;
use crate::peer::frame::{self, Frame, Kind};
use crate::peer::raft_messages::{
    AppendRequest, Message, SentAppendResponse, SentVoteRequest, TransferRequest, VoteResponse,
};
use crate::peer::wire::{AppendRef, Forward, Hello, Welcome};
use crate::peer::{Incarnation, Incoming, Introduction, Listener, MembershipRequest, Peers, Socket};
use crate::raft::Types;
use crate::reads::read_index::LeaderReadIndex;
use crate::state_machine::consensus::Raft;
use crate::writes::batcher::Batcher;

/// Capacity of the queue of responses.
const RESPONSE_QUEUE_CAPACITY: usize = 1024;
/// Maximum number of log batches of one stream that wait for the log.
const APPEND_QUEUE_CAPACITY: usize = 16;

/// Components that handle the requests of peers.
pub(crate) struct PeerServer {
    pub raft: Raft,
    pub wal: Wal,
    pub peers: Arc<Peers>,
    pub batcher: Batcher,
    pub broadcasts: Broadcasts,
    pub compaction: Compaction,
    pub read_index: LeaderReadIndex,
    pub membership: Arc<MembershipManager>,
    pub failover: Arc<Failover>,
    pub leader_health: Arc<LeaderHealth>,
    pub quiescence: Arc<Quiescence>,
    pub raft_timer: Arc<RaftTimer>,
    pub snapshots: Arc<SnapshotReceiver>,
    pub metrics: Arc<Metrics>,
}

/// Accepts peers until cancelled.
pub(crate) async fn serve(
    mut listener: Box<dyn Listener>,
    server: Arc<PeerServer>,
    cancel: CancellationToken,
) {
    loop {
        let incoming = match cancel.run_until_cancelled(listener.accept()).await {
            None => return,
            Some(Ok(incoming)) => incoming,
            Some(Err(error)) => {
                tracing::warn!(%error, "cannot accept a connection of a peer");
                tokio::task::yield_now().await;
                continue;
            }
        };
        let server = server.clone();
        let cancel = cancel.child_token();
        tokio::spawn(async move {
            let ended = cancel.run_until_cancelled(handle_connection(server, incoming, cancel.clone())).await;
            // Cancels all requests of the connection that are still in progress.
            cancel.cancel();
            if let Some(Err(error)) = ended {
                tracing::debug!(%error, "connection of a peer closed");
            }
        });
    }
}

async fn handle_connection(
    server: Arc<PeerServer>,
    incoming: Incoming,
    cancel: CancellationToken,
) -> io::Result<()> {
    let mut socket = incoming.await?;
    let frame = match frame::read(&mut socket).await {
        Ok(Some(frame)) => frame,
        Ok(None) => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
            // In the format that all versions can read.
            socket.write_all(&refusal(0, &error.to_string())).await?;
            socket.flush().await?;
            return Err(error);
        }
        Err(error) => return Err(error),
    };
    let hello: Hello = codec::decode(&frame.body).map_err(io::Error::other)?;
    let me = server.peers.me();
    let address_book = server.peers.address_book();
    let accepted = if frame.kind != Kind::Hello || hello.to != me {
        Err(format!("expected member {}, but this is member {me}", hello.to))
    } else {
        let start = Incarnation { directory_id: hello.directory_id, boot: frame.id };
        address_book.record_handshake(hello.from, start)
    };
    if let Some(index) = server.peers.removal_index(hello.from, hello.membership_index) {
        socket.write_all(&frame::encode(Kind::Removed, 0, &index)).await?;
        return socket.flush().await;
    }
    address_book.set_address(hello.from, &hello.advertise);
    if let Err(reason) = accepted {
        socket.write_all(&refusal(0, &reason)).await?;
        return socket.flush().await;
    }
    let welcome = Welcome { directory_id: server.peers.directory_id() };
    socket.write_all(&frame::encode(Kind::Welcome, server.peers.boot(), &welcome)).await?;
    socket.flush().await?;
    let (reader, writer) = tokio::io::split(socket);
    let (responses, outgoing) = mpsc::channel(RESPONSE_QUEUE_CAPACITY);
    let write = write_responses(writer, outgoing, server.metrics.clone());
    let session = Session {
        server,
        from: hello.from,
        responses,
        cancel,
        append_streams: AppendStreams::new(),
        snapshot: None,
    };
    tokio::select! {
        ended = session.read(reader) => ended,
        ended = write => ended,
    }
}

async fn write_responses(
    mut writer: WriteHalf<Box<dyn Socket>>,
    mut outgoing: mpsc::Receiver<Vec<u8>>,
    metrics: Arc<Metrics>,
) -> io::Result<()> {
    let mut batch = Vec::new();
    while outgoing.recv_many(&mut batch, 64).await > 0 {
        let bytes = batch.concat();
        batch.clear();
        metrics.peer_sent.inc_by(bytes.len() as u64);
        writer.write_all(&bytes).await?;
        writer.flush().await?;
    }
    Ok(())
}

/// Connection of a peer.
struct Session {
    server: Arc<PeerServer>,
    from: MemberId,
    responses: mpsc::Sender<Vec<u8>>,
    cancel: CancellationToken,
    append_streams: AppendStreams<mpsc::Sender<AppendRequest>>,
    snapshot: Option<SnapshotTransfer>,
}

impl Session {
    async fn read(mut self, reader: ReadHalf<Box<dyn Socket>>) -> io::Result<()> {
        let mut reader = BufReader::with_capacity(64 << 10, reader);
        while let Some(frame) = frame::read(&mut reader).await? {
            self.server.metrics.peer_received.inc_by(frame.body.len() as u64);
            if self.server.peers.address_book().is_too_old(self.from) {
                return Err(io::Error::other("the release of the peer is too old"));
            }
            match frame.kind {
                Kind::AppendStream => self.append(frame).await?,
                Kind::SnapshotStart => self.snapshot_start(&frame).await?,
                Kind::SnapshotPart => self.snapshot_part(frame).await?,
                Kind::SnapshotEnd => self.snapshot_end(),
                _ => self.respond(frame),
            }
        }
        Ok(())
    }

    /// Handles a request in a separate task.
    fn respond(&self, frame: Frame) {
        let server = self.server.clone();
        let responses = self.responses.clone();
        let cancel = self.cancel.clone();
        let from = self.from;
        tokio::spawn(async move {
            let id = frame.id;
            let work = async {
                let bytes = server.handle(from, &frame).await.unwrap_or_else(|reason| refusal(id, &reason));
                if matches!(frame.kind, Kind::Forward | Kind::ReadIndex) {
                    server.peers.commit_wanted(from).notify_one();
                }
                // Fails only if the connection has ended.
                drop(responses.send(bytes).await);
            };
            cancel.run_until_cancelled(work).await;
        });
    }

    async fn append(&mut self, frame: Frame) -> io::Result<()> {
        let request = AppendRef::decode(&frame.body).map_err(io::Error::other)?;
        let has_entries = !request.entries.is_empty();
        let start =
            || Self::start_append_stream(&self.server, &self.responses, &self.cancel, frame.id, has_entries);
        let requests = self.append_streams.get(frame.id, has_entries, start);
        // A stream that ended in a conflict accepts no more requests; the leader has already been notified.
        drop(requests.send(request).await);
        Ok(())
    }

    fn start_append_stream(
        server: &PeerServer,
        responses: &mpsc::Sender<Vec<u8>>,
        cancel: &CancellationToken,
        id: u64,
        starts_with_entries: bool,
    ) -> mpsc::Sender<AppendRequest> {
        let (sender, requests) = mpsc::channel(APPEND_QUEUE_CAPACITY);
        let results = server.raft.stream_append(ReceiverStream::new(requests));
        let responses = responses.clone();
        let cancel = cancel.clone();
        let raft_timer = server.raft_timer.clone();
        // The response to a heartbeat waits for the disk, so that the leader notices when the disks of a quorum hang.
        let mut awaited_log = (!starts_with_entries).then(|| server.wal.clone());
        tokio::spawn(async move {
            let work = async {
                let mut results = std::pin::pin!(results);
                while let Some(result) = results.next().await {
                    let is_accepted = matches!(result, Ok(Ok(_)));
                    if is_accepted && let Some(wal) = awaited_log.take() {
                        wal.until_written().await;
                    }
                    if is_accepted {
                        raft_timer.record_append();
                    }
                    let bytes = match result {
                        Ok(result) => frame::encode(Kind::Response, id, &result.to_sent()),
                        Err(fatal) => refusal(id, &fatal.to_string()),
                    };
                    if responses.send(bytes).await.is_err() {
                        return;
                    }
                }
            };
            cancel.run_until_cancelled(work).await;
        });
        sender
    }

    /// Responds with the number of bytes already received.
    async fn snapshot_start(&mut self, frame: &Frame) -> io::Result<()> {
        let start = codec::decode(&frame.body).map_err(io::Error::other)?;
        // Drop the current transfer of this connection first, so that it can be resumed.
        self.snapshot = None;
        let transfer = self.server.snapshots.start(self.from, frame.id, start).await?;
        let response = frame::encode(Kind::Response, frame.id, &transfer.received_bytes());
        self.snapshot = Some(transfer);
        self.responses.send(response).await.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    async fn snapshot_part(&mut self, frame: Frame) -> io::Result<()> {
        match &mut self.snapshot {
            Some(transfer) if transfer.id == frame.id => transfer.append(frame.body).await,
            // The rest of a transfer that was dropped.
            _ => Ok(()),
        }
    }

    fn snapshot_end(&mut self) {
        let Some(transfer) = self.snapshot.take() else { return };
        let server = self.server.clone();
        let responses = self.responses.clone();
        tokio::spawn(async move {
            let id = transfer.id;
            let start = transfer.start.clone();
            let bytes = transfer.received_bytes();
            let bytes = match transfer.finish().await {
                Ok(snapshot) => {
                    let meta = start.meta();
                    tracing::info!(bytes, last = ?meta.last_log_id, "received a snapshot");
                    let snapshot = openraft::Snapshot { meta, snapshot };
                    match server.raft.install_full_snapshot(start.vote, snapshot).await {
                        Ok(response) => frame::encode(Kind::Response, id, &response.to_sent()),
                        Err(fatal) => refusal(id, &fatal.to_string()),
                    }
                }
                Err(error) => refusal(id, &format!("invalid snapshot: {error}")),
            };
            // If the connection has ended, the leader retries.
            drop(responses.send(bytes).await);
        });
    }
}

fn refusal(id: u64, reason: &str) -> Vec<u8> {
    frame::encode_raw(Kind::Refused, id, reason.as_bytes())
}

impl PeerServer {
    async fn handle(&self, from: MemberId, frame: &Frame) -> Result<Vec<u8>, String> {
        fn response<T: Serialize>(frame: &Frame, body: &T) -> Vec<u8> {
            frame::encode(Kind::Response, frame.id, body)
        }
        let body = &frame.body;
        Ok(match frame.kind {
            Kind::Append => {
                let request = AppendRef::decode(body).map_err(text)?;
                response(
                    frame,
                    &SentAppendResponse::of(&self.raft.append_entries(request).await.map_err(text)?),
                )
            }
            Kind::Vote => {
                let request = codec::decode(body).map_err(text)?;
                response(frame, &self.vote(request).await.map_err(text)?.to_sent())
            }
            // The leader's lease has run out without a failure. Its heartbeats resume before the candidate asks again.
            Kind::PreVote if self.quiescence.wake("a member wants an election") => {
                return Err("the cluster was quiescent".to_owned());
            }
            Kind::PreVote => {
                let request = codec::decode::<SentVoteRequest>(body).map_err(text)?.to_request(None);
                response(frame, &self.raft.pre_vote(request).await.map_err(text)?.to_sent())
            }
            Kind::TransferLeader => {
                let request = TransferRequest::from_sent(codec::decode(body).map_err(text)?);
                response(frame, &self.raft.handle_transfer_leader(request).await.map_err(text)?.to_sent())
            }
            Kind::Forward => response(frame, &self.batcher.submit(proposals(body)?).await),
            Kind::ReadIndex => {
                // Some releases send no vote.
                let vote = if body.is_empty() { None } else { codec::decode(body).map_err(text)? };
                response(frame, &self.read_index.get_for(from, vote).await)
            }
            Kind::LastVote => response(frame, &self.wal.vote()),
            Kind::Membership => match codec::decode(body).map_err(text)? {
                MembershipRequest::Introduce { report } => response(frame, &self.introduce(from, &report)),
                MembershipRequest::Compact { index } => {
                    response(frame, &self.compaction.compact_up_to(index).await)
                }
                change => response(frame, &self.membership.change_as_leader(&change).await),
            },
            Kind::LeaderFailure => {
                self.quiescence.wake("another member suspects the leader");
                let request = codec::decode(body).map_err(text)?;
                response(frame, &self.failover.confirm(request).await)
            }
            Kind::Stopping => {
                self.peers.address_book().record_stopping(from);
                response(frame, &())
            }
            Kind::Wake => {
                self.quiescence.wake("another member woke up");
                response(frame, &())
            }
            Kind::Broadcast => {
                let Raw(message) = codec::decode(body).map_err(text)?;
                self.broadcasts.deliver_here(Bytes::copy_from_slice(message));
                response(frame, &())
            }
            Kind::HealthCheck => {
                let request = codec::decode(body).map_err(text)?;
                response(frame, &self.leader_health.handle_check(from, request))
            }
            kind => return Err(format!("{kind:?} is not a request")),
        })
    }
}

impl PeerServer {
    /// Responds to a candidate. The lease of a leader that has failed, or has asked for the election, does not count.
    async fn vote(&self, request: SentVoteRequest) -> Result<VoteResponse, RaftError<Types>> {
        let replaced_leader = match request.leadership_transfer || self.failover.allows_votes() {
            true => Some(self.raft.with_raft_state(|state| *state.vote_ref()).await?),
            false => None,
        };
        self.raft.vote(request.to_request(replaced_leader)).await
    }

    /// Records the introduction of a peer and returns that of this member.
    fn introduce(&self, from: MemberId, report: &[u8]) -> Vec<u8> {
        let report = Introduction::from_bytes(report);
        let own = self.peers.own_introduction();
        // A peer that is too old also gets a response, so that it can show this release. Its next request is refused.
        let recorded = self.peers.address_book().record_introduction(from, report, own.version());
        Introduction { recipient_lost_log: recorded == Ok(true), ..own }.to_bytes()
    }
}

fn proposals(body: &Bytes) -> Result<Vec<Bytes>, String> {
    let forward: Forward<'_> = codec::decode(body).map_err(text)?;
    Ok(forward.0.iter().map(|raw| body.slice_ref(raw.0)).collect())
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
