//! `/portForward/NAMESPACE/POD[/UID]`: connections to ports of a pod, opened in its network namespace.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use http::{Request, Response, StatusCode};
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::{spdy, ws};
use crate::pod::spec;
use crate::server::Server;
use crate::server::limits::SessionGuard;
use crate::server::response::{Body, ContainerPath, Query, text};
use crate::server::sessions::spdy_protocol::{Session, Stream};

const PROTOCOL: &str = "portforward.k8s.io";
const TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";
const CONNECT: Duration = Duration::from_secs(10);
/// Time limit for the second stream of a pair, as in the kubelet.
const PAIR_TIMEOUT: Duration = Duration::from_secs(30);
const BLOCK: usize = 64 << 10;
const BACKLOG: usize = 16;
/// Each port uses two of the 256 channels.
const MAX_PORTS: usize = 100;

/// Connections that one session establishes at the same time.
const MAX_CONNECTING: usize = 16;

/// Pod whose ports are forwarded.
#[derive(Clone)]
struct Target {
    /// `None`: the agent's own network namespace.
    netns: Option<PathBuf>,
    /// The pod's address, if its loopback interface is inside a runtime handler and therefore unreachable.
    address: Option<IpAddr>,
    pod: String,
    /// Held while a connection is established: limits of the session and of the node.
    connecting: [Arc<Semaphore>; 2],
}

pub async fn serve(
    server: &Server,
    request: Request<Body>,
    ContainerPath { namespace, pod, uid, .. }: &ContainerPath,
    guard: SessionGuard,
) -> Response<Body> {
    let query = &Query::of(request.uri());
    let Some(worker) = server.workers.find(namespace, pod, uid.as_deref()) else {
        return text(StatusCode::NOT_FOUND, "pod does not exist");
    };
    let (uid, name, in_host, ip) = {
        let view = worker.view.borrow();
        let pod = &view.state.pod;
        let in_host = spec::spec(pod).host_network == Some(true);
        (spec::uid(pod).to_owned(), spec::display(pod), in_host, view.state.ips.first().copied())
    };
    let sandbox = server.runtime.sandbox(&uid).filter(|sandbox| sandbox.ready);
    let Some(sandbox) = sandbox else {
        return text(StatusCode::INTERNAL_SERVER_ERROR, &format!("pod {name} has no running sandbox"));
    };
    let connecting = [Arc::new(Semaphore::new(MAX_CONNECTING)), server.limits.connecting.clone()];
    let address =
        ip.filter(|_| sandbox.handler.as_ref().is_some_and(runtime::Handler::has_own_network_stack));
    let netns = (!in_host && address.is_none()).then_some(sandbox.netns);
    let target = Target { netns, address, pod: name, connecting };
    if spdy::is_upgrade(&request) {
        return spdy::accept(request, PROTOCOL, guard, move |session| forward_streams(session, target));
    }
    if ws::is_upgrade(&request) {
        let ports = ports(query);
        let offered = ws::offered(&request);
        if let Some(protocol) = ws::Protocol::of_port_forward(&offered).filter(|_| !ports.is_empty()) {
            return ws::accept(request, protocol.name(), guard, move |socket| {
                forward_channels(socket, protocol, ports, target)
            });
        }
        if !offered.iter().any(|name| name == TUNNEL) {
            return text(
                StatusCode::BAD_REQUEST,
                "port-forward needs the subprotocol SPDY/3.1+portforward.k8s.io, or the parameter `ports` with \
                 v4.channel.k8s.io, v4.base64.channel.k8s.io or none",
            );
        }
        return ws::accept(request, TUNNEL, guard, move |socket| {
            forward_streams(Session::serve(ws::tunnel(socket)), target)
        });
    }
    text(StatusCode::BAD_REQUEST, "Upgrade request required")
}

fn ports(query: &Query) -> Vec<u16> {
    // kube-apiserver passes `ports` on as `port`.
    let all = [query.all("ports"), query.all("port")].concat();
    let mut ports: Vec<u16> = all.iter().flat_map(|p| p.split(',')).filter_map(|p| p.parse().ok()).collect();
    ports.truncate(MAX_PORTS);
    ports
}

/// Forwards all ports over one WebSocket, with one connection for each. Channel `2n` has the data of the n-th port, `2n + 1` its
/// errors.
async fn forward_channels(socket: ws::Socket, protocol: ws::Protocol, ports: Vec<u16>, target: Target) {
    let (mut sink, mut source) = socket.split();
    let (out, mut out_rx) = mpsc::channel::<(u8, Bytes)>(BACKLOG);
    let mut inputs = Vec::new();
    for (n, port) in ports.into_iter().enumerate() {
        let data = 2 * n as u8;
        let number = Bytes::copy_from_slice(&port.to_le_bytes());
        for channel in [data, data + 1] {
            if sink.send(ws::message(protocol, channel, &number)).await.is_err() {
                return;
            }
        }
        let (input, input_rx) = mpsc::channel(BACKLOG);
        inputs.push(input);
        tokio::spawn(forward_channel(data, port, target.clone(), input_rx, out.clone()));
    }
    drop(out);
    loop {
        tokio::select! {
            message = source.next() => {
                let Some(Ok(message)) = message else { return };
                let Some((channel, payload)) = protocol.parse(message) else { continue };
                let input = inputs.get(usize::from(channel / 2)).filter(|_| channel % 2 == 0);
                if let Some(input) = input {
                    // The pod may have closed the connection.
                    let _ = input.send(payload).await;
                }
            }
            next = out_rx.recv() => {
                let Some((channel, bytes)) = next else { return };
                if sink.send(ws::message(protocol, channel, &bytes)).await.is_err() {
                    return;
                }
            }
        }
    }
}

async fn forward_channel(
    channel: u8,
    port: u16,
    target: Target,
    mut input: mpsc::Receiver<Bytes>,
    out: mpsc::Sender<(u8, Bytes)>,
) {
    let socket = match connect(&target, port).await {
        Ok(socket) => socket,
        Err(error) => {
            let message = format!("error forwarding port {port} to pod {}: {error}", target.pod);
            // The client may be gone.
            let _ = out.send((channel + 1, Bytes::from(message))).await;
            return;
        }
    };
    let (mut read, mut write) = socket.into_split();
    let up = async move {
        while let Some(bytes) = input.recv().await {
            if write.write_all(&bytes).await.is_err() {
                return;
            }
        }
    };
    let down = async move {
        let mut block = vec![0u8; BLOCK];
        while let Ok(n) = read.read(&mut block).await {
            if n == 0 || out.send((channel, Bytes::copy_from_slice(&block[..n]))).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = up => {}
        () = down => {}
    }
}

/// Stream that waits for the other stream of its pair.
struct UnpairedStream {
    id: String,
    stream: Stream,
    until: Instant,
}

/// Forwards ports over SPDY. Each connection has two streams with the same `requestid`: `error` and `data`.
async fn forward_streams(mut session: Session, target: Target) {
    // Oldest first.
    let mut waiting: VecDeque<UnpairedStream> = VecDeque::new();
    loop {
        let until = waiting.front().map_or_else(|| Instant::now() + PAIR_TIMEOUT, |stream| stream.until);
        let stream = match timeout_at(until, session.accept()).await {
            Ok(Some(stream)) => stream,
            Ok(None) => return,
            Err(_) => {
                if let Some(unpaired) = waiting.pop_front() {
                    // The client may be gone.
                    let _ = unpaired.stream.sender().reset().await;
                }
                continue;
            }
        };
        let id = stream.header("requestid").or(stream.header("port")).unwrap_or_default().to_owned();
        let partner = waiting.iter().position(|unpaired| unpaired.id == id).and_then(|i| waiting.remove(i));
        let Some(UnpairedStream { stream: other, .. }) = partner else {
            waiting.push_back(UnpairedStream { id, stream, until: Instant::now() + PAIR_TIMEOUT });
            continue;
        };
        let is_data = |s: &Stream| s.header("streamtype") == Some("data");
        let (data, error) = if is_data(&stream) { (stream, other) } else { (other, stream) };
        let target = target.clone();
        tokio::spawn(async move {
            if let Err(message) = forward_connection(data, &target).await {
                tracing::debug!(pod = %target.pod, %message, "port not forwarded");
                // The client may be gone.
                let _ = error.sender().send(Bytes::from(message)).await;
            }
            let _ = error.sender().finish().await;
        });
    }
}

async fn forward_connection(mut data: Stream, target: &Target) -> Result<(), String> {
    let port = data.header("port").unwrap_or_default().to_owned();
    let number: u16 = port.parse().map_err(|_| format!("unable to parse \"{port}\" as a port"))?;
    let sender = data.sender();
    let gone = data.sender();
    let socket = match connect(target, number).await {
        Ok(socket) => socket,
        Err(error) => {
            // The client may be gone.
            let _ = sender.reset().await;
            return Err(format!(
                "an error occurred forwarding {number} -> {number}: error forwarding port {number} to pod {}: {error}",
                target.pod
            ));
        }
    };
    let (mut read, mut write) = socket.into_split();
    let up = async move {
        while let Some(bytes) = data.recv().await {
            if write.write_all(&bytes).await.is_err() {
                return;
            }
        }
        // The pod may have closed its side.
        let _ = write.shutdown().await;
    };
    let down = async move {
        let mut block = vec![0u8; BLOCK];
        while let Ok(n) = read.read(&mut block).await {
            if n == 0 || sender.send(Bytes::copy_from_slice(&block[..n])).await.is_err() {
                break;
            }
        }
        // The client may be gone.
        let _ = sender.finish().await;
    };
    // When the pod has closed the connection, the client's remaining bytes are discarded.
    tokio::pin!(up);
    tokio::pin!(down);
    let both = async {
        tokio::select! {
            () = &mut down => {}
            () = &mut up => down.await,
        }
    };
    tokio::select! {
        () = both => {}
        // A pod that sends nothing would not notice a closed client connection.
        () = gone.closed() => {}
    }
    Ok(())
}

/// Connects to `port` on the target's address, or else on the pod's loopback address, with IPv4 or else with IPv6.
/// Waits while too many connections are being established.
async fn connect(target: &Target, port: u16) -> io::Result<TcpStream> {
    let [of_session, of_node] = &target.connecting;
    // Neither semaphore is ever closed.
    let _session_permit = of_session.acquire().await.map_err(io::Error::other)?;
    let _node_permit = of_node.acquire().await.map_err(io::Error::other)?;
    if let Some(address) = target.address {
        return connect_to(target, SocketAddr::from((address, port))).await;
    }
    let v4 = connect_to(target, SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await;
    match v4 {
        Ok(stream) => Ok(stream),
        Err(first) => {
            connect_to(target, SocketAddr::from((Ipv6Addr::LOCALHOST, port))).await.map_err(|_| first)
        }
    }
}

async fn connect_to(target: &Target, address: SocketAddr) -> io::Result<TcpStream> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = socket_in(target.netns.clone(), family).await?;
    // The socket is not connected yet, but tokio accepts it only as this type.
    let socket = TcpSocket::from_std_stream(socket.into());
    timeout(CONNECT, socket.connect(address)).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Opens a socket in a network namespace. A separate thread enters the namespace and then ends.
async fn socket_in(netns: Option<PathBuf>, family: AddressFamily) -> io::Result<OwnedFd> {
    let (tx, rx) = oneshot::channel();
    std::thread::Builder::new().name("port-forward".to_owned()).spawn(move || {
        // If the receiver is gone, so is the client, and the socket is closed.
        let _ = tx.send(socket_here(netns, family));
    })?;
    rx.await.map_err(|_| io::Error::other("the thread that opens the socket has ended"))?
}

fn socket_here(netns: Option<PathBuf>, family: AddressFamily) -> io::Result<OwnedFd> {
    if let Some(path) = netns {
        let namespace = File::open(path)?;
        rustix::thread::move_into_link_name_space(
            namespace.as_fd(),
            Some(rustix::thread::LinkNameSpaceType::Network),
        )?;
    }
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(rustix::net::socket_with(family, SocketType::STREAM, flags, None)?)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::server::sessions::spdy_protocol::frame::{Codec, Frame};

    fn target(connecting: usize) -> Target {
        let connecting = [connecting, 256].map(|permits| Arc::new(Semaphore::new(permits)));
        Target { netns: None, address: None, pod: "default/web".to_owned(), connecting }
    }

    #[tokio::test]
    async fn concurrent_connection_attempts_are_limited() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let target = target(1);
        let permit = target.connecting[0].clone().acquire_owned().await.unwrap();
        let first = connect(&target, port);
        let second = connect(&target, port);
        let mut both = std::pin::pin!(futures::future::join(first, second));
        assert!(futures::poll!(&mut both).is_pending());
        drop(permit);
        let (first, second) = both.await;
        assert!(first.is_ok() && second.is_ok());
        // Established connections hold no permit.
        assert_eq!(target.connecting[0].available_permits(), 1);
        drop(listener);
        assert_eq!(connect(&target, port).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_without_its_pair_is_reset() {
        let (mut client, server) = tokio::io::duplex(4096);
        let target = target(MAX_CONNECTING);
        tokio::spawn(forward_streams(Session::serve(server), target));
        let started = Instant::now();
        let mut codec = Codec::default();
        let mut buf = BytesMut::new();
        let headers = vec![("streamtype".to_owned(), "error".to_owned())];
        codec.encode(&Frame::SynStream { stream: 1, fin: true, headers }, &mut buf);
        client.write_all_buf(&mut buf).await.unwrap();
        let mut last = None;
        while !matches!(last, Some(Frame::RstStream { stream: 1, .. })) {
            last = codec.decode(&mut buf).unwrap();
            if last.is_none() {
                assert_ne!(client.read_buf(&mut buf).await.unwrap(), 0);
            }
        }
        assert!(started.elapsed() >= PAIR_TIMEOUT);
    }
}
