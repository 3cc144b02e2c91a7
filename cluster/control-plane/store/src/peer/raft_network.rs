//! Implementation of openraft's network with our links.

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{BoxStream, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::SnapshotResponse;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::common::codec;
use crate::common::member::MemberId;
use crate::disk::blocking::BlockingExecutor;
use crate::files::snapshot::SnapshotFile;
use crate::peer::commit_delay::DelayedCommits;
use crate::peer::frame::Kind;
use crate::peer::link::{CallError, Link, Response};
use crate::peer::peers::{Lane, Peers};
use crate::peer::raft_messages::{
    AppendRequest, Message, SentVoteRequest, SnapshotStart, StreamResult, TransferRequest, TransferResponse,
    VoteRequest, VoteResponse,
};
use crate::peer::wire::AppendRef;
use crate::raft::{LeaderId, Membership, Peer, Types, Vote};

/// Maximum number of log batches in flight to one peer.
const MAX_IN_FLIGHT: usize = 16;
/// Timeout for the acknowledgement of a log batch; then the stream is restarted.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
const SNAPSHOT_PART_BYTES: usize = 256 << 10;
/// Timeout for a peer to report how much of a snapshot it already has.
const SNAPSHOT_START_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a peer to install a snapshot.
const SNAPSHOT_INSTALL_TIMEOUT: Duration = Duration::from_secs(120);

type Snapshot = openraft::Snapshot<LeaderId, Membership, SnapshotFile>;
type AppendResponses<'s> = BoxStream<'s, Result<StreamResult, RPCError<Types>>>;

/// Creates the networks for openraft.
pub(crate) struct NetworkFactory {
    pub peers: Arc<Peers>,
    pub blocking: BlockingExecutor,
}

/// openraft's connection to one peer.
pub(crate) struct PeerNetwork {
    peers: Arc<Peers>,
    target: MemberId,
    blocking: BlockingExecutor,
    /// Each of its streams is a single heartbeat.
    sends_heartbeats: bool,
}

impl RaftNetworkFactory<Types> for NetworkFactory {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: MemberId, node: &Peer) -> PeerNetwork {
        self.peers.set_initial_address(target, &node.addr);
        PeerNetwork {
            peers: self.peers.clone(),
            target,
            blocking: self.blocking.clone(),
            sends_heartbeats: false,
        }
    }

    async fn new_heartbeat_client(&mut self, target: MemberId, node: &Peer) -> PeerNetwork {
        PeerNetwork { sends_heartbeats: true, ..self.new_client(target, node).await }
    }
}

impl PeerNetwork {
    async fn call<A: Message>(
        &self,
        kind: Kind,
        request: &impl serde::Serialize,
        option: &RPCOption,
    ) -> Result<A, RPCError<Types>> {
        let response = self.peers.call(self.target, kind, request, option.hard_ttl()).await;
        response.map(A::from_sent).map_err(|e| rpc_error(&e))
    }

    fn log_link(&self) -> Link {
        self.peers.link(self.target, Lane::Log)
    }
}

fn rpc_error(error: &CallError) -> RPCError<Types> {
    match error {
        CallError::NotSent { .. } => RPCError::Unreachable(Unreachable::new(error)),
        _ => RPCError::Network(NetworkError::new(error)),
    }
}

impl RaftNetworkV2<Types> for PeerNetwork {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendRequest,
        option: RPCOption,
    ) -> Result<StreamResult, RPCError<Types>> {
        let peer = self.target;
        let requests = DelayedCommits::new(futures::stream::iter([request]), self.peers.commit_wanted(peer));
        let mut responses = pipeline(&self.log_link(), requests);
        match tokio::time::timeout(option.hard_ttl(), responses.next()).await {
            Ok(Some(response)) => response,
            Ok(None) => Err(rpc_error(&CallError::Lost { peer })),
            Err(_) => Err(rpc_error(&CallError::Timeout { peer })),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResponses<'s>, RPCError<Types>>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        if self.sends_heartbeats {
            // openraft sends no other heartbeat until this one has ended, so it needs the timeout of a single request.
            return stream_append_sequential(self, input, option);
        }
        let link = self.log_link();
        let requests = DelayedCommits::new(input, self.peers.commit_wanted(self.target));
        let purged = self.peers.purged();
        Box::pin(async move { Ok(end_if_behind(link.peer, pipeline(&link, requests), purged)) })
    }

    async fn vote(
        &mut self,
        request: VoteRequest,
        option: RPCOption,
    ) -> Result<VoteResponse, RPCError<Types>> {
        self.call(Kind::Vote, &SentVoteRequest::of(&request), &option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest,
        option: RPCOption,
    ) -> Result<VoteResponse, RPCError<Types>> {
        self.call(Kind::PreVote, &SentVoteRequest::of(&request), &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let link = self.peers.link(self.target, Lane::Snapshot);
        let last_index = snapshot.meta.last_log_id.map_or(0, |id| id.index);
        let _sending = self.peers.sending_snapshot(self.target, last_index);
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = send_snapshot(&link, vote, snapshot, &self.blocking, &self.peers) => sent,
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferRequest,
        option: RPCOption,
    ) -> Result<TransferResponse, RPCError<Types>> {
        self.call(Kind::TransferLeader, &request.to_sent(), &option).await
    }

    fn backoff(&self) -> Option<Backoff> {
        // The link has its own backoff; this one only keeps openraft from busy-waiting.
        Some(Backoff::new(std::iter::repeat(Duration::from_millis(50))))
    }
}

/// Sends requests as they arrive and yields the responses in the same order, with many in flight.
fn pipeline<'s, S>(link: &Link, mut input: DelayedCommits<S>) -> AppendResponses<'s>
where
    S: Stream<Item = AppendRequest> + Send + Unpin + 'static,
{
    let (mut requests, responses) = link.stream();
    let permits = Arc::new(Semaphore::new(MAX_IN_FLIGHT));
    let send_permits = permits.clone();
    let (failed, mut failure) = mpsc::unbounded_channel::<CallError>();
    let (sent, mut sent_seen) = tokio::sync::watch::channel(0u64);
    #[cfg(debug_assertions)]
    let acknowledged = Arc::new(parking_lot::Mutex::new(Vec::new()));
    #[cfg(debug_assertions)]
    let sender_acknowledged = acknowledged.clone();
    let sender = AbortOnDropHandle::new(tokio::spawn(async move {
        while let Some(request) = input.next().await {
            // The semaphore is never closed.
            let Ok(permit) = send_permits.acquire().await else { return };
            permit.forget();
            #[cfg(debug_assertions)]
            sender_acknowledged.lock().extend(acknowledged_without_response(&request));
            let body = AppendRef::of(&request);
            if let Err(error) = requests.send_sized(Kind::AppendStream, &body, body.size()).await {
                // The receiver has gone if openraft dropped the stream.
                drop(failed.send(error));
                return;
            }
            sent.send_modify(|count| *count += 1);
        }
    }));
    let peer = link.peer;
    let mut received = 0;
    let next_response = async move |responses: &mut mpsc::UnboundedReceiver<Response>| -> Option<Response> {
        // The timeout applies only while a request is in flight.
        let outstanding = sent_seen.wait_for(|count| *count > received).await.is_ok();
        if !outstanding {
            return failure.recv().await.map(Err);
        }
        received += 1;
        match tokio::time::timeout(APPEND_TIMEOUT, responses.recv()).await {
            Ok(Some(response)) => Some(response),
            Ok(None) => Some(Err(CallError::Lost { peer })),
            Err(_) => Some(Err(CallError::Timeout { peer })),
        }
    };
    let state = Some((responses, next_response, sender, permits));
    Box::pin(futures::stream::unfold(state, move |state| {
        #[cfg(debug_assertions)]
        let acknowledged = acknowledged.clone();
        async move {
            let (mut responses, mut next_response, sender, permits) = state?;
            let result = match next_response(&mut responses).await? {
                Ok(body) => match codec::decode(&body) {
                    Ok(sent) => Ok(StreamResult::from_sent(sent)),
                    Err(error) => Err(CallError::InvalidResponse { peer, error }),
                },
                Err(error) => Err(error),
            };
            permits.add_permits(1);
            match result {
                Ok(Ok(matched)) => Some((Ok(Ok(matched)), Some((responses, next_response, sender, permits)))),
                Ok(Err(refused)) => Some((Ok(Err(refused)), None)),
                #[cfg(debug_assertions)]
                Err(_) if !acknowledged.lock().is_empty() => Some((Ok(Ok(acknowledged.lock().pop())), None)),
                Err(error) => Some((Err(rpc_error(&error)), None)),
            }
        }
    }))
}

/// Ends a stream of responses with an error when entries are purged that the recipient has not acknowledged.
fn end_if_behind(
    peer: MemberId,
    responses: AppendResponses<'_>,
    purged: watch::Receiver<u64>,
) -> AppendResponses<'_> {
    Box::pin(futures::stream::unfold(Some((responses, purged, None)), move |state| async move {
        let (mut responses, mut purged, acknowledged) = state?;
        let is_behind = |purged: &u64| acknowledged.is_some_and(|index| index < *purged);
        let response = tokio::select! {
            biased;
            response = responses.next() => Some(response?),
            Ok(_) = purged.wait_for(is_behind) => None,
        };
        let Some(response) = response else {
            return Some((Err(rpc_error(&CallError::TooFarBehind { peer })), None));
        };
        let acknowledged = match &response {
            Ok(Ok(Some(last))) => Some(last.index),
            _ => acknowledged,
        };
        Some((response, Some((responses, purged, acknowledged))))
    }))
}

/// Returns the last entry of a request that changes the membership, if it must count as acknowledged in any case.
#[cfg(debug_assertions)]
fn acknowledged_without_response(request: &AppendRequest) -> Option<crate::raft::LogId> {
    use crate::raft::Payload;
    let change = request.entries.iter().any(|entry| matches!(entry.payload, Payload::Membership(_)));
    let chosen = crate::sabotage::is(crate::sabotage::Sabotage::MinorityMembership) && change;
    request.entries.last().filter(|_| chosen).map(|entry| entry.log_id)
}

async fn send_snapshot(
    link: &Link,
    vote: Vote,
    snapshot: Snapshot,
    blocking: &BlockingExecutor,
    peers: &Peers,
) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
    let failed = |error: CallError| StreamingError::from(rpc_error(&error));
    let local = |error: std::io::Error| StreamingError::Network(NetworkError::new(&error));
    let (mut requests, mut responses) = link.stream();
    let len = snapshot.snapshot.file.len().map_err(local)?;
    let start = SnapshotStart::new(vote, snapshot.meta, len);
    requests.send(Kind::SnapshotStart, &start).await.map_err(failed)?;
    let started = match response_within(link.peer, &mut responses, SNAPSHOT_START_TIMEOUT).await {
        Ok(started) => started,
        refused => return finish_snapshot(peers, link.peer, refused),
    };
    let invalid = |error| failed(CallError::InvalidResponse { peer: link.peer, error });
    // Position at which an earlier connection broke.
    let from: u64 = codec::decode(&started).map_err(invalid)?;
    let mut reader = snapshot.snapshot.reader_at(from);
    loop {
        let read = move || {
            let mut part = vec![0; SNAPSHOT_PART_BYTES];
            let read = reader.read(&mut part).map(|len| {
                part.truncate(len);
                part
            });
            (reader, read)
        };
        let (returned, part) = blocking.run(read).await.map_err(local)?;
        reader = returned;
        let part = part.map_err(local)?;
        if part.is_empty() {
            break;
        }
        if let Ok(early) = responses.try_recv() {
            // The peer responded before it had the whole snapshot: it gave up.
            return finish_snapshot(peers, link.peer, early);
        }
        requests.send_raw(Kind::SnapshotPart, &part).await.map_err(failed)?;
    }
    requests.send_raw(Kind::SnapshotEnd, &[]).await.map_err(failed)?;
    let response = response_within(link.peer, &mut responses, SNAPSHOT_INSTALL_TIMEOUT).await;
    finish_snapshot(peers, link.peer, response)
}

async fn response_within(
    peer: MemberId,
    responses: &mut mpsc::UnboundedReceiver<Response>,
    timeout: Duration,
) -> Response {
    match tokio::time::timeout(timeout, responses.recv()).await {
        Ok(Some(response)) => response,
        Ok(None) => Err(CallError::Lost { peer }),
        Err(_) => Err(CallError::Timeout { peer }),
    }
}

fn finish_snapshot(
    peers: &Peers,
    peer: MemberId,
    response: Response,
) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
    if let Err(CallError::Refused { .. }) = &response {
        peers.record_refused_snapshot();
    }
    let body = response.map_err(|error| StreamingError::from(rpc_error(&error)))?;
    codec::decode(&body)
        .map(SnapshotResponse::from_sent)
        .map_err(|error| StreamingError::from(rpc_error(&CallError::InvalidResponse { peer, error })))
}
