//! Opens connections: directly, with the addresses of a name raced (RFC 8305), or through an HTTP proxy.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::header::{CONTENT_TYPE, HOST, PROXY_AUTHORIZATION};
use http::{HeaderValue, Request};
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::rt::TokioIo;
use reqwest::Url;
use rustix::net::sockopt;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;

use crate::client::Stream;
use crate::error::{HttpsError, describe};
use crate::url::authority;
use crate::x509::Roots;

/// Time after which the next address is tried, too.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 5;
/// Longest explanation of a proxy that is shown.
const REASON_BYTES: usize = 400;

/// Returns the first success of attempts that start one after the other: after a short delay, or when one has failed.
///
/// # Errors
/// All attempts have failed; contains the last error.
pub async fn race<T, F: Future<Output = io::Result<T>>>(attempts: Vec<F>) -> io::Result<T> {
    let mut waiting = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut failure = io::Error::other("no address");
    loop {
        running.extend(waiting.next());
        match tokio::time::timeout(ATTEMPT_DELAY, running.next()).await {
            Ok(Some(Ok(value))) => return Ok(value),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
}

/// Connects to a name or an address, without a proxy.
///
/// # Errors
/// The name has no address, or none accepts the connection.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let addresses = match host {
        // A minimal machine has no `/etc/hosts`.
        "localhost" => vec![([127, 0, 0, 1], port).into(), (std::net::Ipv6Addr::LOCALHOST, port).into()],
        _ => alternate_families(tokio::net::lookup_host((host, port)).await?.collect()),
    };
    let stream = race(addresses.into_iter().map(TcpStream::connect).collect()).await?;
    stream.set_nodelay(true)?;
    // Without probes, a connection would wait forever after the server has vanished or the machine's address has changed.
    sockopt::set_socket_keepalive(&stream, true)?;
    sockopt::set_tcp_keepidle(&stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(&stream, KEEPALIVE_PROBES)?;
    Ok(stream)
}

/// Keeps the resolver's order within each family, and its first address.
fn alternate_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let prefers_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let (preferred, others): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv4() == prefers_ipv4);
    let rounds = 0..preferred.len().max(others.len());
    rounds.flat_map(|round| [preferred.get(round), others.get(round)]).flatten().copied().collect()
}

/// Performs a TLS handshake with the server `name`.
///
/// # Errors
/// The handshake fails, or the server's certificate has no chain to `roots`.
pub async fn secure<S: Stream>(
    stream: S,
    name: &str,
    roots: Roots,
) -> Result<tokio_rustls::client::TlsStream<S>, HttpsError> {
    let invalid = |_| HttpsError::Invalid(format!("{name:?} is not the name of a server"));
    let connector = Arc::new(crate::config_with_roots(roots).with_no_client_auth());
    let server = ServerName::try_from(name.to_owned()).map_err(invalid)?;
    let secured = tokio_rustls::TlsConnector::from(connector).connect(server, stream).await;
    secured.map_err(|error| HttpsError::from_causes(&error, name))
}

/// Connects to a proxy, with TLS if its URL says so.
///
/// # Errors
/// The proxy cannot be reached.
pub async fn connect_to_proxy(proxy: &Url) -> Result<Box<dyn Stream>, HttpsError> {
    let host = proxy.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let port = proxy.port_or_known_default().unwrap_or_default();
    let stream = connect(host, port).await;
    let stream = stream.map_err(|error| HttpsError::connect(authority(host, port), &error))?;
    Ok(match proxy.scheme() {
        "https" => Box::new(secure(stream, host, Roots::machine()).await?),
        _ => Box::new(stream),
    })
}

/// Returns the header `Proxy-Authorization` for the user and the password in a proxy's URL.
pub fn proxy_authorization(proxy: &Url) -> Option<HeaderValue> {
    if proxy.username().is_empty() {
        return None;
    }
    let login = format!("{}:{}", proxy.username(), proxy.password().unwrap_or_default());
    let login: Vec<u8> = percent_encoding::percent_decode_str(&login).collect();
    format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(login)).try_into().ok()
}

/// Opens a tunnel to `target` (`HOST:PORT`) with CONNECT.
///
/// # Errors
/// The proxy cannot be reached, or refuses; contains its status, and its explanation if that is plain text.
pub async fn open_tunnel(proxy: &Url, target: &str) -> Result<Box<dyn Stream>, HttpsError> {
    let failed = |error: hyper::Error| HttpsError::Transport(describe(&error));
    let request = Request::connect(target).header(HOST, target).body(Empty::<bytes::Bytes>::new());
    let mut request = request.map_err(|error| HttpsError::Invalid(format!("{target:?}: {error}")))?;
    request.headers_mut().extend(proxy_authorization(proxy).map(|value| (PROXY_AUTHORIZATION, value)));
    let stream = TokioIo::new(connect_to_proxy(proxy).await?);
    let mut builder = hyper::client::conn::http1::Builder::new();
    let (mut sender, connection) =
        builder.title_case_headers(true).handshake(stream).await.map_err(failed)?;
    tokio::spawn(connection.with_upgrades());
    let response = sender.send_request(request).await.map_err(failed)?;
    let status = response.status();
    if status.is_success() {
        return Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await.map_err(failed)?)));
    }
    let is_text =
        response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
    let reason = match Limited::new(response.into_body(), REASON_BYTES).collect().await {
        Ok(body) if is_text => String::from_utf8_lossy(&body.to_bytes()).replace(char::is_control, ""),
        _ => String::new(),
    };
    let separator = if reason.is_empty() { "" } else { ": " };
    Err(HttpsError::Transport(format!("{status}{separator}{reason}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_families_alternate() {
        let parse = |text: &str| Vec::from_iter(text.split(' ').map(|word| word.parse().unwrap()));
        let given = parse("[::1]:1 [::2]:1 [::3]:1 1.0.0.1:1");
        assert_eq!(alternate_families(given), parse("[::1]:1 1.0.0.1:1 [::2]:1 [::3]:1"));
    }

    /// Each attempt has a duration and a result.
    #[tokio::test(start_paused = true)]
    async fn a_silent_address_delays_the_next_a_little_and_a_refusing_one_not_at_all() {
        for (attempts, expected) in [
            (&[(60_000, true), (10, true)][..], (Some(1), 260)),
            (&[(10, false), (10, true)], (Some(1), 20)),
            (&[(400, true), (1000, true)], (Some(0), 400)),
            (&[(900, false), (10, false)], (None, 900)),
            (&[], (None, 0)),
        ] {
            let begun = tokio::time::Instant::now();
            let attempt = async |(index, &(millis, succeeds)): (usize, &(u64, bool))| {
                tokio::time::sleep(Duration::from_millis(millis)).await;
                if succeeds { Ok(index) } else { Err(io::ErrorKind::ConnectionRefused.into()) }
            };
            let winner = race(attempts.iter().enumerate().map(attempt).collect()).await.ok();
            assert_eq!((winner, begun.elapsed().as_millis()), expected, "{attempts:?}");
        }
    }
}
