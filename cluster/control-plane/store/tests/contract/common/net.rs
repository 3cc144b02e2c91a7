//! In-memory network whose links can be cut. Data on a cut link is delivered after the link has healed.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use store::{Incoming, Listener, MemberId, Network, Socket};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};

/// Cut links, as pairs of sender and receiver.
type Cuts = HashSet<(MemberId, MemberId)>;

/// Network of the whole cluster.
pub struct MemNet {
    ports: Mutex<HashMap<String, (MemberId, mpsc::UnboundedSender<DuplexStream>)>>,
    cuts: watch::Sender<Cuts>,
    /// Member whose incoming connections carry nothing; 0 for none.
    closed_port: watch::Sender<MemberId>,
    carried: Carried,
    /// Receiver whose links are slow; 0 for none.
    slow: AtomicU64,
    /// Number of bytes sent on all links.
    total: watch::Sender<u64>,
}

/// Share of all data that a slow link carries at most, as a divisor.
const SLOW_SHARE: u64 = 5;

/// For each link: the number of bytes sent, and the connections that will break, each after a number of bytes.
type Carried = Arc<Mutex<HashMap<(MemberId, MemberId), Load>>>;

#[derive(Default)]
struct Load {
    bytes: u64,
    breaks: Vec<u64>,
}

impl MemNet {
    pub fn new() -> Arc<MemNet> {
        Arc::new(MemNet {
            ports: Mutex::default(),
            cuts: watch::Sender::new(Cuts::new()),
            closed_port: watch::Sender::new(0),
            carried: Carried::default(),
            slow: AtomicU64::new(0),
            total: watch::Sender::new(0),
        })
    }

    /// Returns the network from the view of one member.
    pub fn of(self: &Arc<Self>, member: MemberId, addr: &str) -> Arc<dyn Network> {
        Arc::new(Port { net: self.clone(), member, addr: addr.to_owned() })
    }

    /// Isolates a member from all others.
    pub fn isolate(&self, member: MemberId, members: u64) {
        self.cuts.send_modify(|cuts| {
            for other in (1..=members).filter(|other| *other != member) {
                cuts.insert((member, other));
                cuts.insert((other, member));
            }
        });
    }

    /// Cuts one direction of a link.
    pub fn cut(&self, from: MemberId, to: MemberId) {
        self.cuts.send_modify(|cuts| cuts.extend([(from, to)]));
    }

    /// Cuts the connections that others open to a member, but not its own.
    pub fn close_port(&self, member: MemberId) {
        self.closed_port.send_replace(member);
    }

    /// Makes the next connections on the link break as soon as they have carried these numbers of bytes.
    pub fn break_after(&self, link: (MemberId, MemberId), breaks: Vec<u64>) {
        self.carried.lock().expect("loads").entry(link).or_default().breaks = breaks;
    }

    /// Returns the number of bytes sent on a link, and the number of pending breaks.
    pub fn carried(&self, link: (MemberId, MemberId)) -> (u64, usize) {
        let loads = self.carried.lock().expect("loads");
        loads.get(&link).map_or((0, 0), |load| (load.bytes, load.breaks.len()))
    }

    /// Makes the links to a member slow: each carries a fifth of all data.
    pub fn slow_down(&self, member: MemberId) {
        self.slow.store(member, Ordering::SeqCst);
    }

    /// Returns when a link may carry more data.
    async fn wait_for_share(&self, link: (MemberId, MemberId)) {
        let is_due = |total: &u64| {
            self.slow.load(Ordering::SeqCst) != link.1 || self.carried(link).0 * SLOW_SHARE <= *total
        };
        // The sender is part of `self`.
        drop(self.total.subscribe().wait_for(is_due).await);
    }

    /// Heals every link.
    pub fn heal(&self) {
        self.cuts.send_modify(Cuts::clear);
        self.closed_port.send_replace(0);
        self.slow.store(0, Ordering::SeqCst);
        self.total.send_modify(|_| {});
    }
}

struct Port {
    net: Arc<MemNet>,
    member: MemberId,
    addr: String,
}

impl Network for Port {
    fn connect(&self, addr: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let net = self.net.clone();
        let me = self.member;
        Box::pin(async move {
            let (peer, listener) = net
                .ports
                .lock()
                .expect("ports")
                .get(&addr)
                .cloned()
                .ok_or(io::ErrorKind::ConnectionRefused)?;
            let (mine, my_end) = tokio::io::duplex(1 << 16);
            let (theirs, their_end) = tokio::io::duplex(1 << 16);
            listener.send(theirs).map_err(|_| io::ErrorKind::ConnectionRefused)?;
            let (from_me, to_me) = tokio::io::split(my_end);
            let (from_them, to_them) = tokio::io::split(their_end);
            tokio::spawn(forward(from_me, to_them, (me, peer), peer, net.clone()));
            tokio::spawn(forward(from_them, to_me, (peer, me), peer, net));
            Ok(Box::new(mine) as Box<dyn Socket>)
        })
    }

    fn listen(&self) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let (listener, incoming) = mpsc::unbounded_channel();
            self.net.ports.lock().expect("ports").insert(self.addr.clone(), (self.member, listener));
            Ok(Box::new(MemListener(incoming)) as Box<dyn Listener>)
        })
    }
}

struct MemListener(mpsc::UnboundedReceiver<DuplexStream>);

impl Listener for MemListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async move {
            let stream = self.0.recv().await.ok_or(io::ErrorKind::BrokenPipe)?;
            Ok(Box::pin(async move { Ok(Box::new(stream) as Box<dyn Socket>) }) as Incoming)
        })
    }
}

/// Forwards data in one direction as long as the link is up.
async fn forward(
    mut from: ReadHalf<DuplexStream>,
    mut to: WriteHalf<DuplexStream>,
    link: (MemberId, MemberId),
    listener: MemberId,
    net: Arc<MemNet>,
) {
    let mut cuts = net.cuts.subscribe();
    let carried = net.carried.clone();
    let mut bytes = vec![0; 1 << 14];
    let mut forwarded = 0;
    while let Ok(len) = from.read(&mut bytes).await {
        if cuts.wait_for(|cuts| !cuts.contains(&link)).await.is_err() || len == 0 {
            break;
        }
        // The sender is part of `net`.
        drop(net.closed_port.subscribe().wait_for(|member| *member != listener).await);
        net.wait_for_share(link).await;
        if to.write_all(&bytes[..len]).await.is_err() {
            break;
        }
        forwarded += len as u64;
        net.total.send_modify(|total| *total += len as u64);
        let mut loads = carried.lock().expect("loads");
        let load = loads.entry(link).or_default();
        load.bytes += len as u64;
        if load.breaks.first().is_some_and(|limit| forwarded >= *limit) {
            load.breaks.remove(0);
            break;
        }
    }
    // Fails if the other side is closed already.
    drop(to.shutdown().await);
}
