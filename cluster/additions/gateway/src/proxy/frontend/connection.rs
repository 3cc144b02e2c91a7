//! A TCP connection of a client: TLS, then HTTP or a tunnel.

use super::{serve_http1, serve_http2, tunnel::Tunnel};
use crate::config::Protocol;
use crate::proxy::{
    exchange::origin::read_proxy_header,
    record::{Client, Handshake},
    socket::Stream,
    state::State,
};
use rustls::server::Acceptor;
use std::{
    io::{self, Cursor},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};
use tokio::{io::AsyncReadExt, net::TcpStream, time::timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);
const CLIENT_HELLO_BYTES: usize = 64 << 10;

/// Protocol of a connection.
enum Payload {
    Http(Option<Handshake>),
    /// With the server name, and whether its TLS is terminated.
    Bytes(String, bool),
}

/// `close` ends an HTTP connection after its current requests.
pub async fn serve(
    state: Arc<State>,
    mut stream: TcpStream,
    peer: IpAddr,
    (port, protocol): (u16, Protocol),
    close: CancellationToken,
) {
    let mut proxied = None;
    if expects_proxy_protocol(&state, peer) {
        match timeout(HANDSHAKE_TIMEOUT, Box::pin(read_proxy_header(&mut stream)))
            .await
            .unwrap_or_else(|late| Err(late.into()))
        {
            Ok(header) => proxied = header,
            // A health check that only connects.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return,
            Err(error) => {
                state.metrics.handshake_failures.inc();
                return tracing::debug!(%peer, %error, "invalid header of the PROXY protocol");
            }
        }
    }
    let client = proxied.map_or(peer, |(address, _)| address);
    state.metrics.connections.inc();
    let accepted = match protocol {
        Protocol::Http => Ok((Box::new(stream) as Stream, Payload::Http(None))),
        Protocol::Tls => {
            let handshake = timeout(HANDSHAKE_TIMEOUT, Box::pin(accept_tls(&state, stream, port)));
            handshake.await.unwrap_or_else(|late| Err(late.into()))
        }
        _ => Ok((Box::new(stream) as Stream, Payload::Bytes(String::new(), false))),
    };
    match accepted {
        Ok((stream, Payload::Http(tls))) => {
            serve_http(Arc::new(Client::new(state.clone(), peer, port, proxied, tls)), stream, close).await;
        }
        Ok((stream, Payload::Bytes(host, is_terminated))) => {
            Box::pin(Tunnel { state: &state, client, port, protocol, host, is_terminated }.serve(stream))
                .await;
        }
        Err(error) => {
            state.metrics.handshake_failures.inc();
            https::log_failure(&client, &error);
        }
    }
    state.metrics.connections.dec();
}

fn expects_proxy_protocol(state: &State, peer: IpAddr) -> bool {
    let settings = &state.routing.load().config.settings;
    settings.has_proxy_protocol && settings.trusts(peer)
}

async fn accept_tls(state: &State, mut stream: TcpStream, port: u16) -> io::Result<(Stream, Payload)> {
    let (server_name, hello) = read_hello(&mut stream).await?;
    let (reader, writer) = stream.into_split();
    let stream = tokio::io::join(Cursor::new(hello).chain(reader), writer);
    let routing = state.routing.load_full();
    let listener = routing.listener(port, Protocol::Tls, &server_name);
    let listener = listener.ok_or_else(|| io::Error::other(format!("no listener for {server_name:?}")))?;
    let Some(index) = listener.tls else { return Ok((Box::new(stream), Payload::Bytes(server_name, false))) };
    let stream =
        Box::new(TlsAcceptor::from(routing.server(index).map_err(io::Error::other)?).accept(stream).await?);
    let termination = &routing.config.terminations[index];
    if !termination.is_http {
        return Ok((stream, Payload::Bytes(server_name, true)));
    }
    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let validation = termination.clients.clone();
    Ok((
        stream,
        Payload::Http(Some(Handshake { server_name, validation, certificates, verified: None.into() })),
    ))
}

/// Returns the server name of the ClientHello, and all bytes that were read.
async fn read_hello(stream: &mut TcpStream) -> io::Result<(String, Vec<u8>)> {
    let mut acceptor = Acceptor::default();
    let mut bytes = Vec::with_capacity(2048);
    while bytes.len() < CLIENT_HELLO_BYTES {
        let start = bytes.len();
        if stream.read_buf(&mut bytes).await? == 0 {
            break;
        }
        let mut unread = &bytes[start..];
        while !unread.is_empty() && acceptor.read_tls(&mut unread)? > 0 {
            if let Some(accepted) = acceptor.accept().map_err(|(error, _)| io::Error::other(error))? {
                let name = accepted.client_hello().server_name().unwrap_or_default().to_ascii_lowercase();
                return Ok((name, bytes));
            }
        }
    }
    Err(io::Error::other("incomplete ClientHello"))
}

async fn serve_http(client: Arc<Client>, stream: Stream, close: CancellationToken) {
    if let Some(stream) = serve_http1::serve(client.clone(), stream, close.clone()).await {
        Box::pin(serve_http2::serve(client, stream, close)).await;
    }
}
