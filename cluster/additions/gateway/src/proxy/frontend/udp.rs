//! UDPRoutes. The datagrams of one client address and port form a flow with its own socket towards one endpoint.

use super::tunnel::Tunnel;
use crate::config::{Address, Protocol};
use crate::proxy::{socket, state::State, upstream::pool::Endpoint};
use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{
    io::Interest,
    net::UdpSocket,
    time::{Instant, interval},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

/// A flow ends when its client has been silent for this long.
const IDLE_TIME: Duration = Duration::from_secs(60);
/// With this many flows on a port, the longest idle half is ended.
const FLOWS: usize = 16_384;
const DATAGRAM_BYTES: usize = 1 << 16;

struct Flow {
    socket: Arc<UdpSocket>,
    /// Gone when the endpoint has left the routing table.
    endpoint: Weak<Endpoint>,
    used: Instant,
    replies: AbortOnDropHandle<io::Result<()>>,
}

pub async fn serve(state: Arc<State>, socket: UdpSocket, port: u16, close: CancellationToken) {
    let socket = Arc::new(socket);
    let mut flows = HashMap::<SocketAddr, Flow>::new();
    let mut buffer = vec![0; DATAGRAM_BYTES];
    let mut checks = interval(IDLE_TIME / 4);
    loop {
        let (length, client) = tokio::select! {
            () = close.cancelled() => return,
            _ = checks.tick() => {
                flows.retain(|_, flow| flow.used.elapsed() < IDLE_TIME);
                continue;
            }
            received = socket.recv_from(&mut buffer) => match received {
                Ok(received) => received,
                Err(_) => continue,
            },
        };
        if flows
            .get(&client)
            .is_none_or(|flow| flow.endpoint.strong_count() == 0 || flow.replies.is_finished())
        {
            make_room(&mut flows);
            match open(&state, &socket, port, client).await {
                Some(flow) => flows.insert(client, flow),
                None => flows.remove(&client),
            };
        }
        if let Some(flow) = flows.get_mut(&client) {
            flow.used = Instant::now();
            if flow.socket.send(&buffer[..length]).await.is_err() {
                flows.remove(&client);
            }
        }
    }
}

fn make_room(flows: &mut HashMap<SocketAddr, Flow>) {
    if flows.len() >= FLOWS {
        let mut times: Vec<_> = flows.values().map(|flow| flow.used).collect();
        let median = *times.select_nth_unstable(FLOWS / 2).1;
        flows.retain(|_, flow| flow.used > median);
    }
}

async fn open(state: &State, listener: &Arc<UdpSocket>, port: u16, client: SocketAddr) -> Option<Flow> {
    let protocol = Protocol::Udp;
    let host = String::new();
    let tunnel =
        Tunnel { state, client: client.ip().to_canonical(), port, protocol, host, is_terminated: false };
    let pool = tunnel.find(&state.routing.load())?.1?;
    let endpoint = pool.choose()?;
    let Address::Socket(address) = endpoint.address else { return None };
    let any: IpAddr =
        if address.is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let connect = async {
        let socket = socket::listen_udp(Some(any), 0)?;
        socket.connect(address).await.map(|()| Arc::new(socket))
    };
    let socket =
        connect.await.inspect_err(|_| state.metrics.failures.with_label_values(&["connect"]).inc()).ok()?;
    let replies = AbortOnDropHandle::new(tokio::spawn(relay(socket.clone(), listener.clone(), client)));
    Some(Flow { socket, endpoint: Arc::downgrade(endpoint), used: Instant::now(), replies })
}

/// Sends the replies of an endpoint to the client, until the endpoint refuses a datagram.
async fn relay(backend: Arc<UdpSocket>, listener: Arc<UdpSocket>, client: SocketAddr) -> io::Result<()> {
    loop {
        // Idle flows have no buffer.
        if backend.ready(Interest::READABLE | Interest::ERROR).await?.is_error() {
            return Ok(());
        }
        let mut buffer = Vec::with_capacity(DATAGRAM_BYTES);
        match backend.try_recv_buf(&mut buffer) {
            Ok(_) => _ = listener.send_to(&buffer, client).await?,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}
