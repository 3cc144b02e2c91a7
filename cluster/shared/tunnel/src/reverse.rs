//! The tunnel of a node to one server: HTTP/2 in which the server is the client.
//!
//! | request | meaning |
//! |---|---|
//! | `CONNECT` | a connection to the node's agent, as if it had arrived at its port. A tunnel leads nowhere else |
//! | `PUT /direct`, `/firewall` or `/nat` | the server's [`Reach`] of that port |
//!
//! Invariant: a connection that is not read holds up no other one, because only their own windows limit them.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::{client, server};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::net::TcpStream;

use crate::upgrade::{self, Connection};

/// Bytes that one connection may have on their way. That allows 20 MB/s at a round-trip time of 100 ms.
const STREAM_WINDOW: u32 = 2 << 20;
/// The largest window of HTTP/2.
const TUNNEL_WINDOW: u32 = (1 << 31) - 1;
/// More than an agent accepts, so that its own limit responds with a message.
const MAX_STREAMS: u32 = 2048;
/// A ping waits behind the data of a full uplink.
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// The server pings only to remove dead tunnels. The node's pings keep a NAT open.
const SERVER_PING_INTERVAL: Duration = Duration::from_secs(60);
/// Unsent bytes in the socket, and again in TLS. Pings and the data of other connections wait behind them.
const MAX_UNSENT: u32 = 24 << 10;

/// Keeps a large copy from filling the queues on a slow link, in front of heartbeats and of the tunnel's other connections.
pub fn keep_queues_short<Side>(tcp: &TcpStream, tls: &mut rustls::ConnectionCommon<Side>) -> io::Result<()> {
    tls.set_buffer_limit(Some(MAX_UNSENT as usize));
    let socket = socket2::SockRef::from(tcp);
    // Algorithms that wait for losses fill the buffer of a router, which may hold seconds.
    if let Err(error) = socket.set_tcp_congestion(b"bbr") {
        tracing::debug!(%error, "BBR is not available for a tunnel");
    }
    socket.set_tcp_notsent_lowat(MAX_UNSENT)
}

/// Reachability of an agent's port from a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    Direct,
    /// The port is closed, but the node's connections arrive from its own address.
    Firewall,
    /// The port is closed, and the node's connections arrive from another address.
    Nat,
}

impl Reach {
    fn path(self) -> &'static str {
        match self {
            Reach::Direct => "/direct",
            Reach::Firewall => "/firewall",
            Reach::Nat => "/nat",
        }
    }
}

/// The server's end of a tunnel.
pub struct ServerEnd(client::conn::http2::SendRequest<Empty<Bytes>>);

impl ServerEnd {
    /// Also returns a future that carries the data, and returns when the tunnel has ended.
    pub async fn start(stream: impl https::Stream + 'static) -> io::Result<(Self, impl Future<Output = ()>)> {
        let (sender, connection) = client::conn::http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(TUNNEL_WINDOW)
            .max_local_error_reset_streams(None)
            .keep_alive_interval(SERVER_PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT * 3)
            .keep_alive_while_idle(true)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        let run = async {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "tunnel failed");
            }
        };
        Ok((Self(sender), run))
    }

    /// Opens a connection to the agent. The caller limits the time.
    pub async fn connect(&self) -> io::Result<Connection> {
        upgrade::completed(hyper::upgrade::on(self.send(Request::connect("agent:1")).await?)).await
    }

    pub async fn report(&self, reach: Reach) -> io::Result<()> {
        self.send(Request::put(format!("http://agent{}", reach.path()))).await.map(drop)
    }

    async fn send(&self, request: http::request::Builder) -> io::Result<Response<Incoming>> {
        let request = request.body(Empty::new()).map_err(io::Error::other)?;
        let response = self.0.clone().send_request(request).await.map_err(io::Error::other)?;
        match response.status() {
            StatusCode::OK => Ok(response),
            other => Err(io::Error::other(format!("the agent returned {other}"))),
        }
    }
}

/// Serves the node's end of a tunnel until it ends. Pings detect within `ping_interval` and 10 s that a NAT has forgotten it.
pub async fn serve(
    stream: impl https::Stream + 'static,
    ping_interval: Duration,
    accept: impl Fn(Connection) + Clone + Send + 'static,
    report: impl Fn(Reach),
) -> io::Result<()> {
    let respond = |request: Request<Incoming>| {
        let mut response = Response::new(Empty::<Bytes>::new());
        let is_named = |reach: &Reach| reach.path() == request.uri().path();
        if request.method() == Method::CONNECT {
            let accept = accept.clone();
            tokio::spawn(async move { upgrade::completed(hyper::upgrade::on(request)).await.map(accept) });
        } else if let Some(reach) = [Reach::Direct, Reach::Firewall, Reach::Nat].into_iter().find(is_named) {
            report(reach);
        } else {
            *response.status_mut() = StatusCode::NOT_FOUND;
        }
        std::future::ready(Ok::<_, Infallible>(response))
    };
    server::conn::http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(TUNNEL_WINDOW)
        .max_concurrent_streams(MAX_STREAMS)
        // The server abandons many connections while a link is down.
        .max_pending_accept_reset_streams(MAX_STREAMS as usize)
        .max_local_error_reset_streams(None)
        .keep_alive_interval(ping_interval)
        .keep_alive_timeout(PING_TIMEOUT)
        .serve_connection(TokioIo::new(stream), hyper::service::service_fn(respond))
        .await
        .map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
    use tokio::time::{Instant, timeout};

    use super::*;

    const PINGS: Duration = Duration::from_secs(5);

    async fn tunnel() -> (ServerEnd, UnboundedReceiver<Connection>, UnboundedReceiver<Reach>) {
        let (of_server, of_node) = duplex(64 << 10);
        let ((accept, accepted), (report, reported)) = (unbounded_channel(), unbounded_channel());
        let accept = move |connection| accept.send(connection).unwrap();
        tokio::spawn(serve(of_node, PINGS, accept, move |reach| report.send(reach).unwrap()));
        let (end, run) = ServerEnd::start(of_server).await.unwrap();
        tokio::spawn(run);
        (end, accepted, reported)
    }

    #[tokio::test(start_paused = true)]
    async fn connections_that_are_not_read_hold_up_no_other() {
        let (end, mut accepted, mut reported) = tunnel().await;
        let mut stalled = Vec::new();
        for _ in 0..4 {
            let (mut near, mut far) = (end.connect().await.unwrap(), accepted.recv().await.unwrap());
            for side in [&mut near, &mut far] {
                let mut zeros = tokio::io::repeat(0).take(2 * u64::from(STREAM_WINDOW));
                let fill = tokio::io::copy(&mut zeros, side);
                assert!(timeout(PINGS, fill).await.is_err(), "twice the window must not be buffered");
            }
            stalled.push((near, far));
        }
        let (mut near, mut far) = (end.connect().await.unwrap(), accepted.recv().await.unwrap());
        // The response follows the end of the request, as in `kubectl exec` with input.
        near.write_all(b"request").await.unwrap();
        near.shutdown().await.unwrap();
        let mut text = String::new();
        far.read_to_string(&mut text).await.unwrap();
        far.write_all(b" response").await.unwrap();
        drop(far);
        near.read_to_string(&mut text).await.unwrap();
        assert_eq!(text, "request response");
        for reach in [Reach::Nat, Reach::Firewall, Reach::Direct] {
            end.report(reach).await.unwrap();
            assert_eq!(reported.recv().await, Some(reach));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_node_leaves_a_tunnel_that_has_become_silent() {
        let ((of_server, mut outside), (mut inside, of_node)) = (duplex(1024), duplex(1024));
        let serving = tokio::spawn(serve(of_node, PINGS, drop, |_| ()));
        let (_end, run) = ServerEnd::start(of_server).await.unwrap();
        tokio::spawn(run);
        let _ = timeout(PINGS * 20, tokio::io::copy_bidirectional(&mut outside, &mut inside)).await;
        assert!(!serving.is_finished());
        let forgotten = Instant::now();
        serving.await.unwrap().unwrap_err();
        assert!(forgotten.elapsed() <= PINGS + PING_TIMEOUT);
    }
}
