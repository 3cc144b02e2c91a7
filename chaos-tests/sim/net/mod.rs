//! Simulated network: connections with delay and packet loss, and one-way and two-way partitions.
//!
//! Connections behave like TCP: bytes arrive in order or not at all. Packet loss is a delay; data that stays
//! unacknowledged for too long breaks the connection. Beyond TCP, independent requests may be duplicated or
//! reordered: the store's peer protocol must tolerate it.

mod connection;
mod socket;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use store::{Incoming, Listener, MemberId, Network, Socket};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::process::SimProcess;
use super::rng::SimRng;
use super::world::{TraceStep, World};
use connection::Conn;
use socket::SimSocket;

/// Unacknowledged data breaks a connection after this time (the store's `TCP_USER_TIMEOUT`).
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(2);
/// A connection attempt without a response fails after this time (the store's `TCP_CONNECT_TIMEOUT`).
const TCP_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Peer address of a member.
#[must_use]
pub fn addr_of(member: MemberId) -> String {
    format!("member-{member}:1")
}

/// Current behavior of the network.
#[derive(Debug, Clone, Copy)]
pub struct NetworkConditions {
    /// Shortest and longest delay of a message, milliseconds.
    pub delay_ms: (u64, u64),
    /// Probability that a message is lost and retransmitted, per mille.
    pub lost: u64,
    /// Probability that an independent request arrives twice, per mille.
    pub duplicated: u64,
    /// Probability that an independent request may arrive before earlier ones, per mille.
    pub reordered: u64,
    /// Duration of a snapshot's transfer, milliseconds: simulates a large store.
    pub snapshot_ms: u64,
}

impl NetworkConditions {
    pub const GOOD: NetworkConditions =
        NetworkConditions { delay_ms: (0, 1), lost: 0, duplicated: 0, reordered: 0, snapshot_ms: 0 };
}

/// Network of one cluster.
pub struct SimNetwork {
    world: Arc<World>,
    inner: Mutex<Inner>,
}

struct Inner {
    rng: SimRng,
    conditions: NetworkConditions,
    /// Partitioned links as (sender, receiver).
    cuts: BTreeSet<(MemberId, MemberId)>,
    /// Listeners by address.
    listeners: BTreeMap<String, (MemberId, mpsc::UnboundedSender<SimSocket>)>,
    conns: Vec<Weak<Conn>>,
    /// Members whose host has no power: connection attempts time out instead of being refused.
    powered_off: BTreeSet<MemberId>,
}

/// Frame types of independent requests: Append, Vote, PreVote, Forward, ReadIndex, LeaderFailure (the store's
/// `peer/frame.rs`).
const INDEPENDENT: [u8; 6] = [10, 12, 13, 15, 16, 18];
/// Frame type of the end of a snapshot.
const SNAPSHOT_END: u8 = 22;

/// Splits data that was written at once into frames, each with whether it is an independent request.
fn frames(bytes: &Bytes) -> Vec<(Bytes, bool)> {
    let mut found = Vec::new();
    let mut at = 0;
    while at + 10 <= bytes.len() {
        let length: [u8; 4] = [bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]];
        let end = at + 8 + u32::from_le_bytes(length) as usize;
        if end > bytes.len() {
            break;
        }
        found.push((bytes.slice(at..end), INDEPENDENT.contains(&bytes[at + 9])));
        at = end;
    }
    if at == bytes.len() { found } else { vec![(bytes.clone(), false)] }
}

impl SimNetwork {
    #[must_use]
    pub fn new(world: Arc<World>) -> Arc<SimNetwork> {
        let inner = Inner {
            rng: world.rng("network"),
            conditions: NetworkConditions::GOOD,
            cuts: BTreeSet::new(),
            listeners: BTreeMap::new(),
            conns: Vec::new(),
            powered_off: BTreeSet::new(),
        };
        Arc::new(SimNetwork { world, inner: Mutex::new(inner) })
    }

    /// Returns the network for a process that listens on `addr`.
    #[must_use]
    pub fn for_process(self: &Arc<Self>, process: &Arc<SimProcess>, addr: &str) -> Arc<dyn Network> {
        self.inner.lock().powered_off.remove(&process.member);
        Arc::new(ProcessNetwork { net: self.clone(), process: process.clone(), addr: addr.to_owned() })
    }

    pub fn set_conditions(&self, conditions: NetworkConditions) {
        self.inner.lock().conditions = conditions;
    }

    /// Drops all messages from one member to another until [`SimNetwork::heal`].
    pub fn cut(self: &Arc<Self>, from: MemberId, to: MemberId) {
        self.inner.lock().cuts.insert((from, to));
        let net = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(TCP_USER_TIMEOUT).await;
            if net.inner.lock().cuts.contains(&(from, to)) {
                net.reset_between(from, to);
            }
        });
    }

    fn reset_between(&self, a: MemberId, b: MemberId) {
        for conn in self.conns() {
            if conn.members == [a, b] || conn.members == [b, a] {
                conn.reset(0);
                conn.reset(1);
            }
        }
    }

    /// Ends all partitions. Messages sent during a partition arrive now, if their connection still exists.
    pub fn heal(&self) {
        self.inner.lock().cuts.clear();
        let now = Instant::now();
        for conn in self.conns() {
            let mut state = conn.state.lock();
            for direction in &mut state.directions {
                for chunk in direction.chunks.iter_mut().filter(|chunk| chunk.at.is_none()) {
                    chunk.at = Some(now);
                }
                direction.last = Some(now);
            }
            let wakers: Vec<Waker> = state.readers.iter_mut().filter_map(Option::take).collect();
            drop(state);
            wakers.into_iter().for_each(Waker::wake);
        }
    }

    fn conns(&self) -> Vec<Arc<Conn>> {
        let mut inner = self.inner.lock();
        inner.conns.retain(|conn| conn.strong_count() > 0);
        inner.conns.iter().filter_map(Weak::upgrade).collect()
    }

    /// Closes the connections of a killed process. Peers notice at once, or after [`TCP_USER_TIMEOUT`] if the host lost
    /// power.
    pub fn crash(self: &Arc<Self>, member: MemberId, powered_off: bool) {
        {
            let mut inner = self.inner.lock();
            inner.listeners.retain(|_, (owner, _)| *owner != member);
            if powered_off {
                inner.powered_off.insert(member);
            }
        }
        let conns: Vec<Arc<Conn>> =
            self.conns().into_iter().filter(|conn| conn.members.contains(&member)).collect();
        for conn in &conns {
            conn.reset(usize::from(conn.members[0] != member));
        }
        if !powered_off {
            conns.iter().for_each(|conn| (0..2).for_each(|end| conn.reset(end)));
            return;
        }
        tokio::spawn(async move {
            tokio::time::sleep(TCP_USER_TIMEOUT).await;
            conns.iter().for_each(|conn| (0..2).for_each(|end| conn.reset(end)));
        });
    }

    /// Sends the bytes that one end wrote.
    fn send(&self, conn: &Conn, end: usize, bytes: &[u8]) {
        let from = conn.members[end];
        let to = conn.members[1 - end];
        let bytes = Bytes::copy_from_slice(bytes);
        self.world.step(TraceStep::Sent, from << 32 | to, u64::from(crc32fast::hash(&bytes)));
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        let conditions = inner.conditions;
        let cut = inner.cuts.contains(&(from, to)) || inner.powered_off.contains(&to);
        let now = Instant::now();
        let mut state = conn.state.lock();
        let direction = &mut state.directions[end];
        let parts = if conditions.duplicated + conditions.reordered + conditions.snapshot_ms > 0 {
            frames(&bytes)
        } else {
            vec![(bytes, false)]
        };
        for (bytes, independent) in parts {
            let mut delay_ms = inner.rng.between(conditions.delay_ms.0, conditions.delay_ms.1);
            if conditions.lost > 0 && inner.rng.per_mille(conditions.lost) {
                delay_ms += inner.rng.between(200, 400);
            }
            if bytes.get(9) == Some(&SNAPSHOT_END) {
                delay_ms += conditions.snapshot_ms;
            }
            let at = now + Duration::from_millis(delay_ms);
            let reordered = independent && inner.rng.per_mille(conditions.reordered);
            let at = if reordered { at } else { direction.last.map_or(at, |last| last.max(at)) };
            if !reordered {
                direction.last = Some(at);
            }
            direction.insert((!cut).then_some(at), bytes.clone());
            if independent && inner.rng.per_mille(conditions.duplicated) {
                let later = at + Duration::from_millis(inner.rng.between(0, 50));
                direction.insert((!cut).then_some(later), bytes);
            }
        }
        let waker = state.readers[1 - end].take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    async fn connect(self: Arc<Self>, me: Arc<SimProcess>, addr: String) -> io::Result<Box<dyn Socket>> {
        let listener = {
            let inner = self.inner.lock();
            inner.listeners.get(&addr).cloned()
        };
        let unreachable = |peer: MemberId| {
            let inner = self.inner.lock();
            inner.cuts.contains(&(me.member, peer)) || inner.cuts.contains(&(peer, me.member))
        };
        let no_response = async {
            tokio::time::sleep(TCP_CONNECT_TIMEOUT).await;
            Err(io::ErrorKind::TimedOut.into())
        };
        // The handshakes of TCP and TLS take two round trips.
        let delay_ms = self.inner.lock().conditions.delay_ms.0;
        tokio::time::sleep(Duration::from_millis(1 + 4 * delay_ms)).await;
        let Some((peer, listener)) = listener else {
            if self.inner.lock().powered_off.iter().any(|member| addr == addr_of(*member)) {
                return no_response.await;
            }
            return Err(io::ErrorKind::ConnectionRefused.into());
        };
        if me.is_killed() || unreachable(peer) {
            return no_response.await;
        }
        self.world.step(TraceStep::Connected, me.member, peer);
        let conn = Arc::new(Conn { members: [me.member, peer], state: Mutex::default() });
        self.inner.lock().conns.push(Arc::downgrade(&conn));
        let theirs = self.clone().socket(conn.clone(), 1);
        listener.send(theirs).map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(Box::new(self.socket(conn, 0)))
    }

    fn socket(self: Arc<Self>, conn: Arc<Conn>, end: usize) -> SimSocket {
        let world = self.world.clone();
        SimSocket::new(world, conn, end, Box::new(move |conn, bytes| self.send(conn, end, bytes)))
    }
}

/// Implements the store's network trait for one process.
struct ProcessNetwork {
    net: Arc<SimNetwork>,
    process: Arc<SimProcess>,
    addr: String,
}

impl Network for ProcessNetwork {
    fn connect(&self, addr: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        Box::pin(self.net.clone().connect(self.process.clone(), addr))
    }

    fn listen(&self) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let (listener, incoming) = mpsc::unbounded_channel();
            if !self.process.is_killed() {
                self.net.inner.lock().listeners.insert(self.addr.clone(), (self.process.member, listener));
            }
            Ok(Box::new(SimListener(incoming)) as Box<dyn Listener>)
        })
    }
}

struct SimListener(mpsc::UnboundedReceiver<SimSocket>);

impl Listener for SimListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async move {
            let Some(socket) = self.0.recv().await else {
                // The process was killed. Its tasks are ended separately.
                return std::future::pending().await;
            };
            Ok(Box::pin(async move { Ok(Box::new(socket) as Box<dyn Socket>) }) as Incoming)
        })
    }
}
