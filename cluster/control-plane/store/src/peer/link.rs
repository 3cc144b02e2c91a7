//! Outgoing connection to one peer, with automatic reconnection.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base::Backoff;
use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::io::{AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::common::codec;
use crate::common::member::MemberId;
use crate::common::metrics::Metrics;
use crate::peer::address_book::{AddressBook, Incarnation};
use crate::peer::frame::{self, Frame, Kind};
use crate::peer::introduction::Introduction;
use crate::peer::net::{Network, Socket};
use crate::peer::wire::{Hello, MembershipRequest, Welcome};
use crate::state::Published;

/// Capacity of the queue of requests.
const QUEUE_CAPACITY: usize = 1024;
/// Maximum size in bytes of queued snapshot parts: the next part is read only when there is space.
const MAX_QUEUED_BYTES: usize = 2 << 20;
/// Maximum number of requests in one write.
const MAX_WRITE_REQUESTS: usize = 64;
/// Timeout for connecting, with all handshakes: four round trips. [`Network::connect`] gives up on a silent host earlier.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::exact(Duration::from_millis(20), Duration::from_millis(500));

/// State of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkState {
    /// No connection was attempted yet.
    New,
    Up,
    /// The connection closed, and this many attempts to reconnect failed.
    Down {
        attempts: u32,
    },
}

/// Error of a request without a response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// Certainly not delivered.
    #[error("not connected to member {peer}: {reason}")]
    NotSent { peer: MemberId, reason: String },
    /// Possibly delivered.
    #[error("lost the connection to member {peer}")]
    Lost { peer: MemberId },
    /// The peer returned an error.
    #[error("member {peer} refused: {reason}")]
    Refused { peer: MemberId, reason: String },
    /// The response cannot be decoded.
    #[error("invalid response of member {peer}: {error}")]
    InvalidResponse { peer: MemberId, error: codec::CodecError },
    /// The log entries that it lacks are no longer retained.
    #[error("member {peer} is too far behind: it gets a snapshot")]
    TooFarBehind { peer: MemberId },
    /// No response before the timeout; possibly delivered.
    #[error("member {peer} did not respond in time")]
    Timeout { peer: MemberId },
}

/// A response, or the reason why there is none.
pub(crate) type Response = Result<Bytes, CallError>;

/// Recipient of a response.
enum Responder {
    Call(oneshot::Sender<Response>),
    Stream(mpsc::UnboundedSender<Response>),
    /// The stream's receiver is already registered, or no response is expected.
    None,
}

struct Outgoing {
    id: u64,
    bytes: Vec<u8>,
    responder: Responder,
    /// Permit for the size of a snapshot part, held until it is written.
    queue_space: Option<OwnedSemaphorePermit>,
}

/// Handle of a link. Clones refer to the same link.
#[derive(Clone)]
pub(crate) struct Link {
    pub peer: MemberId,
    queue: mpsc::Sender<Outgoing>,
    state: watch::Receiver<LinkState>,
    next_id: Arc<AtomicU64>,
    queue_space: Arc<Semaphore>,
}

/// Dependencies and settings of a link.
pub(crate) struct LinkConfig {
    pub peer: MemberId,
    /// This member's identity, for the handshake.
    pub hello: Hello,
    /// Number of starts of this member's data directory.
    pub boot: u64,
    pub address_book: Arc<AddressBook>,
    pub network: Arc<dyn Network>,
    pub metrics: Arc<Metrics>,
    /// State with the membership, read when connecting.
    pub published: Arc<Published>,
    /// Introduction to send after the handshake; `None` on the connections for log entries and snapshots. A link with one
    /// connects before the first request, so that a failed peer is noticed at once.
    pub introduction: Option<Introduction>,
    pub cancel: CancellationToken,
}

impl Link {
    pub(crate) fn start(config: LinkConfig) -> Link {
        let (queue, outgoing) = mpsc::channel(QUEUE_CAPACITY);
        let (state_sender, state) = watch::channel(LinkState::New);
        let peer = config.peer;
        let runner = Runner { config, outgoing, state: state_sender, pending: Mutex::default() };
        tokio::spawn(runner.run());
        let queue_space = Arc::new(Semaphore::new(MAX_QUEUED_BYTES));
        Link { peer, queue, state, next_id: Arc::new(AtomicU64::new(1)), queue_space }
    }

    pub(crate) fn state(&self) -> watch::Receiver<LinkState> {
        self.state.clone()
    }

    fn new_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    fn closed(&self) -> CallError {
        CallError::NotSent { peer: self.peer, reason: "the store is stopping".to_owned() }
    }

    /// Sends one request and waits for its response.
    pub(crate) async fn call<T: Serialize>(&self, kind: Kind, body: &T, timeout: Duration) -> Response {
        let id = self.new_id();
        let (sender, receiver) = oneshot::channel();
        let responder = Responder::Call(sender);
        let outgoing = Outgoing { id, bytes: frame::encode(kind, id, body), responder, queue_space: None };
        let response = async {
            self.queue.send(outgoing).await.map_err(|_| self.closed())?;
            receiver.await.map_err(|_| CallError::Lost { peer: self.peer })?
        };
        tokio::time::timeout(timeout, response).await.unwrap_or(Err(CallError::Timeout { peer: self.peer }))
    }

    /// Opens a stream of requests, whose responses arrive in the same order.
    pub(crate) fn stream(&self) -> (LinkStream, mpsc::UnboundedReceiver<Response>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (LinkStream { link: self.clone(), id: self.new_id(), first: Some(sender) }, receiver)
    }
}

/// Sending half of a stream of requests.
pub(crate) struct LinkStream {
    link: Link,
    id: u64,
    first: Option<mpsc::UnboundedSender<Response>>,
}

impl LinkStream {
    pub(crate) async fn send<T: Serialize>(&mut self, kind: Kind, body: &T) -> Result<(), CallError> {
        self.send_bytes(frame::encode(kind, self.id, body), None).await
    }

    /// Like [`LinkStream::send`], given the approximate size of the body in bytes.
    pub(crate) async fn send_sized<T: Serialize>(
        &mut self,
        kind: Kind,
        body: &T,
        size: usize,
    ) -> Result<(), CallError> {
        self.send_bytes(frame::encode_sized(kind, self.id, body, size), None).await
    }

    /// Sends raw bytes, after waiting for space in the queue.
    pub(crate) async fn send_raw(&mut self, kind: Kind, body: &[u8]) -> Result<(), CallError> {
        let bytes = frame::encode_raw(kind, self.id, body);
        let len = bytes.len().min(MAX_QUEUED_BYTES) as u32;
        // The semaphore is never closed.
        let queue_space = self.link.queue_space.clone().acquire_many_owned(len).await.ok();
        self.send_bytes(bytes, queue_space).await
    }

    async fn send_bytes(
        &mut self,
        bytes: Vec<u8>,
        queue_space: Option<OwnedSemaphorePermit>,
    ) -> Result<(), CallError> {
        let responder = self.first.take().map_or(Responder::None, Responder::Stream);
        let outgoing = Outgoing { id: self.id, bytes, responder, queue_space };
        self.link.queue.send(outgoing).await.map_err(|_| self.link.closed())
    }
}

type Pending = Mutex<HashMap<u64, Responder>>;

struct Runner {
    config: LinkConfig,
    outgoing: mpsc::Receiver<Outgoing>,
    state: watch::Sender<LinkState>,
    pending: Pending,
}

impl Runner {
    async fn run(mut self) {
        let cancel = self.config.cancel.clone();
        // The link ends with the store.
        cancel.run_until_cancelled(self.serve()).await;
    }

    async fn serve(&mut self) {
        let mut attempts = 0;
        let mut last_logged = String::new();
        loop {
            let first = if self.config.introduction.is_some() || attempts > 0 {
                None
            } else {
                match self.outgoing.recv().await {
                    Some(outgoing) => Some(outgoing),
                    None => return,
                }
            };
            match self.connect().await {
                Ok(socket) => {
                    attempts = 0;
                    self.set_state(LinkState::Up);
                    let error = self.exchange(socket, first).await;
                    tracing::debug!(peer = self.config.peer, %error, "connection to a peer closed");
                    self.fail_pending();
                    self.set_state(LinkState::Down { attempts: 0 });
                    if self.outgoing.is_closed() && self.outgoing.is_empty() {
                        return;
                    }
                }
                Err(error) => {
                    attempts += 1;
                    let reason = error.to_string();
                    let kind = error.kind();
                    // Errors of TLS are `InvalidData`.
                    if matches!(
                        kind,
                        io::ErrorKind::PermissionDenied
                            | io::ErrorKind::Unsupported
                            | io::ErrorKind::InvalidData
                    ) && last_logged != reason
                    {
                        tracing::warn!(peer = self.config.peer, reason, "peer refused connection");
                        last_logged.clone_from(&reason);
                    }
                    if let Some(outgoing) = first {
                        self.refuse(outgoing, &reason);
                    }
                    self.set_state(LinkState::Down { attempts });
                    if !self.back_off(attempts, &reason).await {
                        return;
                    }
                }
            }
        }
    }

    fn set_state(&self, state: LinkState) {
        self.state.send_replace(state);
        self.config.address_book.notify_change();
    }

    /// Waits before the next attempt, and refuses requests meanwhile. Returns false if no handle of the link is
    /// left.
    async fn back_off(&mut self, attempts: u32, reason: &str) -> bool {
        let wait = BACKOFF.delay_after(attempts);
        let until = tokio::time::Instant::now() + wait;
        loop {
            tokio::select! {
                () = tokio::time::sleep_until(until) => return true,
                outgoing = self.outgoing.recv() => match outgoing {
                    Some(outgoing) => self.refuse(outgoing, reason),
                    None => return false,
                },
            }
        }
    }

    fn refuse(&self, outgoing: Outgoing, reason: &str) {
        let error = CallError::NotSent { peer: self.config.peer, reason: reason.to_owned() };
        match outgoing.responder {
            // The caller may have been cancelled.
            Responder::Call(sender) => drop(sender.send(Err(error))),
            Responder::Stream(sender) => drop(sender.send(Err(error))),
            Responder::None => {}
        }
    }

    fn fail_pending(&self) {
        let peer = self.config.peer;
        for (_, responder) in self.pending.lock().drain() {
            match responder {
                Responder::Call(sender) => drop(sender.send(Err(CallError::Lost { peer }))),
                Responder::Stream(sender) => drop(sender.send(Err(CallError::Lost { peer }))),
                Responder::None => {}
            }
        }
    }

    async fn connect(&self) -> io::Result<Box<dyn Socket>> {
        let config = &self.config;
        let address = config
            .address_book
            .address(config.peer)
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "unknown address"))?;
        let refused = |reason| io::Error::new(io::ErrorKind::PermissionDenied, reason);
        let handshake = async {
            let mut socket = config.network.connect(address).await?;
            let membership_index = config.published.root().membership_index(config.hello.from);
            let hello = Hello { membership_index, ..config.hello.clone() };
            socket.write_all(&frame::encode(Kind::Hello, config.boot, &hello)).await?;
            socket.flush().await?;
            match frame::read(&mut socket).await? {
                Some(Frame { kind: Kind::Welcome, id, body }) => {
                    let welcome: Welcome = codec::decode(&body).map_err(io::Error::other)?;
                    let start = Incarnation { directory_id: welcome.directory_id, boot: id };
                    config.address_book.record_handshake(config.peer, start).map_err(refused)?;
                    self.introduce(&mut socket).await?;
                    Ok(socket)
                }
                Some(Frame { kind: Kind::Removed, body, .. }) => {
                    config.address_book.record_removal(codec::decode(&body).map_err(io::Error::other)?);
                    Err(refused("this member was removed".to_owned()))
                }
                Some(Frame { body, .. }) => Err(refused(String::from_utf8_lossy(&body).into_owned())),
                None => Err(io::ErrorKind::UnexpectedEof.into()),
            }
        };
        tokio::time::timeout(CONNECT_TIMEOUT, handshake)
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Exchanges introductions with the peer, if this link has one.
    async fn introduce(&self, socket: &mut Box<dyn Socket>) -> io::Result<()> {
        let Some(own) = &self.config.introduction else { return Ok(()) };
        let request = MembershipRequest::Introduce { report: own.to_bytes() };
        socket.write_all(&frame::encode(Kind::Membership, 0, &request)).await?;
        socket.flush().await?;
        let introduction = match frame::read(socket).await? {
            Some(Frame { kind: Kind::Response, body, .. }) => {
                let report: Vec<u8> = codec::decode(&body).map_err(io::Error::other)?;
                Introduction::from_bytes(&report)
            }
            // A peer that refuses this request is too old.
            Some(_) => Introduction::default(),
            None => return Err(io::ErrorKind::UnexpectedEof.into()),
        };
        let address_book = &self.config.address_book;
        if introduction.recipient_lost_log {
            address_book.record_lost_log();
        }
        let recorded = address_book.record_introduction(self.config.peer, introduction, own.version());
        recorded.map(drop).map_err(|skipped| io::Error::new(io::ErrorKind::Unsupported, skipped))
    }

    /// Serves requests until the connection breaks.
    async fn exchange(&mut self, socket: Box<dyn Socket>, first: Option<Outgoing>) -> io::Error {
        let (reader, writer) = tokio::io::split(socket);
        let pending = &self.pending;
        let metrics = &self.config.metrics;
        let read = read_responses(reader, pending, self.config.peer, metrics);
        let write = write_requests(writer, &mut self.outgoing, first, pending, metrics);
        tokio::select! {
            error = read => error,
            error = write => error,
        }
    }
}

async fn read_responses(
    reader: ReadHalf<Box<dyn Socket>>,
    pending: &Pending,
    peer: MemberId,
    metrics: &Metrics,
) -> io::Error {
    let mut reader = BufReader::with_capacity(64 << 10, reader);
    loop {
        let frame = match frame::read(&mut reader).await {
            Ok(Some(frame)) => frame,
            Ok(None) => return io::ErrorKind::ConnectionReset.into(),
            Err(error) => return error,
        };
        metrics.peer_received.inc_by(frame.body.len() as u64);
        let refused = frame.kind == Kind::Refused;
        let response = if refused {
            let reason = String::from_utf8_lossy(&frame.body).into_owned();
            Err(CallError::Refused { peer, reason })
        } else {
            Ok(frame.body)
        };
        let mut pending = pending.lock();
        match pending.remove(&frame.id) {
            // The caller may have been cancelled.
            Some(Responder::Call(sender)) => drop(sender.send(response)),
            Some(Responder::Stream(sender)) => {
                if sender.send(response).is_ok() && !refused {
                    pending.insert(frame.id, Responder::Stream(sender));
                }
            }
            Some(Responder::None) | None => {}
        }
    }
}

async fn write_requests(
    mut writer: WriteHalf<Box<dyn Socket>>,
    outgoing: &mut mpsc::Receiver<Outgoing>,
    first: Option<Outgoing>,
    pending: &Pending,
    metrics: &Metrics,
) -> io::Error {
    let mut batch: Vec<Outgoing> = first.into_iter().collect();
    loop {
        if batch.is_empty() && outgoing.recv_many(&mut batch, MAX_WRITE_REQUESTS).await == 0 {
            return io::Error::other("the link is no longer used");
        }
        let mut buffer = Vec::new();
        let mut permits = Vec::new();
        for Outgoing { id, bytes, responder, queue_space: space } in batch.drain(..) {
            let mut pending = pending.lock();
            match responder {
                // The rest of a stream that was cancelled, or lost with the connection before.
                Responder::None if !pending.contains_key(&id) => continue,
                Responder::None => {}
                Responder::Call(_) => drop(pending.insert(id, responder)),
                Responder::Stream(_) => {
                    // The peer does not say when a stream has ended, and each heartbeat is one.
                    pending
                        .retain(|_, other| !matches!(other, Responder::Stream(sender) if sender.is_closed()));
                    pending.insert(id, responder);
                }
            }
            drop(pending);
            if buffer.is_empty() {
                buffer = bytes
            } else {
                buffer.extend_from_slice(&bytes)
            }
            permits.extend(space);
        }
        if buffer.is_empty() {
            continue;
        }
        metrics.peer_sent.inc_by(buffer.len() as u64);
        if let Err(error) = writer.write_all(&buffer).await {
            return error;
        }
        if let Err(error) = writer.flush().await {
            return error;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn streams_that_have_ended_are_forgotten() {
        let (queue, mut outgoing) = mpsc::channel(100);
        let mut open = Vec::new();
        for id in 0..100 {
            let (sender, responses) = mpsc::unbounded_channel();
            let request =
                Outgoing { id, bytes: vec![0], responder: Responder::Stream(sender), queue_space: None };
            assert!(queue.send(request).await.is_ok());
            open.extend([7, 99].contains(&id).then_some(responses));
        }
        drop(queue);
        let (socket, _peer) = tokio::io::duplex(1000);
        let (_, writer) = tokio::io::split(Box::new(socket) as Box<dyn Socket>);
        let pending = Pending::default();
        let metrics = Metrics::new(&prometheus::Registry::new()).unwrap();
        write_requests(writer, &mut outgoing, None, &pending, &metrics).await;
        let ids: std::collections::BTreeSet<u64> = pending.lock().keys().copied().collect();
        assert_eq!(ids, [7, 99].into());
    }
}
