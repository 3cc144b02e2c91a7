//! Answers the requests of the browser.
//!
//! Invariant: a request reaches the cluster only with the session's token, and never from a page of another origin. The
//! credentials of the kubeconfig never reach the browser.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use anyhow::{Context, Result};
use apiserver::{ApiBody, BoxError};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures::TryStreamExt;
use http::header::{self, HeaderName};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;

use super::forwards::Forwards;
use super::session::Session;
use super::upgrade::{self, Upgrade};
use host::http_server;

/// Subprotocol that carries the token of a WebSocket.
const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";
/// Subprotocol of a watch of tables, because a browser cannot set the header `Accept` of a WebSocket.
const TABLE_PROTOCOL: &str = "table.trireme.io";
const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";
/// Most connections that have not shown the token. A browser opens six.
const MAX_ANONYMOUS: usize = 64;

pub struct Proxy {
    client: kube::Client,
    session: Session,
    files: Vec<(&'static str, Bytes)>,
    /// Name and address of the cluster. Other users of the machine cannot read them.
    settings: String,
    forwards: Arc<Forwards>,
}

impl Proxy {
    pub fn new(client: kube::Client, session: Session, settings: &Value) -> Proxy {
        let files = web_console::FILES.iter().map(|(name, text)| (*name, Bytes::from(*text))).collect();
        let forwards = Forwards::new(client.clone());
        Proxy { client, session, files, settings: settings.to_string(), forwards }
    }

    /// Accepts connections forever. All users of the machine can connect, so only the newest connections that have not
    /// shown the token stay open.
    pub async fn serve(self: Arc<Self>, listener: TcpListener) -> ! {
        let mut anonymous = VecDeque::<(AbortHandle, Arc<AtomicBool>)>::new();
        loop {
            let (stream, peer) = http_server::accept(&listener).await;
            anonymous.retain(|(task, is_signed_in)| !task.is_finished() && !is_signed_in.load(Relaxed));
            if anonymous.len() >= MAX_ANONYMOUS
                && let Some((oldest, _)) = anonymous.pop_front()
            {
                oldest.abort();
            }
            let is_signed_in = Arc::new(AtomicBool::new(false));
            let task = tokio::spawn(self.clone().serve_connection(stream, peer, is_signed_in.clone()));
            anonymous.push_back((task.abort_handle(), is_signed_in));
            // Lets the tasks read their requests and close their sockets, also during a flood.
            tokio::task::yield_now().await;
        }
    }

    async fn serve_connection(
        self: Arc<Self>,
        stream: TcpStream,
        peer: SocketAddr,
        is_signed_in: Arc<AtomicBool>,
    ) {
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            is_signed_in
                .fetch_or(self.session.accepts(&bearer(request.headers()).unwrap_or_default()), Relaxed);
            self.clone().respond(request, peer)
        });
        let connection = http_server::builder().serve_connection(TokioIo::new(stream), service);
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(%error, "console connection failed");
        }
    }

    async fn respond(
        self: Arc<Self>,
        request: Request<Incoming>,
        peer: SocketAddr,
    ) -> Result<Response<ApiBody>, Infallible> {
        let (parts, body) = request.into_parts();
        let own = self.own_response(&parts, peer);
        let request = Request::from_parts(parts, body);
        let result = match own {
            Some(response) => Ok(response),
            None if request.uri().path() == "/console/settings.json" => {
                Ok(plain(StatusCode::OK, &self.settings))
            }
            None if request.uri().path() == "/console/forwards" => {
                let result = self.port_forwards(request).await;
                Ok(result.unwrap_or_else(|error| plain(StatusCode::BAD_REQUEST, &format!("{error:#}"))))
            }
            None if request.headers().contains_key(header::UPGRADE) => self.tunnel(request).await,
            None => self.forward(request).await,
        };
        Ok(result.unwrap_or_else(|error| plain(StatusCode::BAD_GATEWAY, &format!("{error:#}"))))
    }

    /// Returns `None` if the request has the session's token, and is not for a file.
    fn own_response(&self, request: &http::request::Parts, peer: SocketAddr) -> Option<Response<ApiBody>> {
        if peer.ip() != Ipv4Addr::LOCALHOST || !is_same_origin(&request.headers) {
            return Some(plain(StatusCode::FORBIDDEN, "Only the console on 127.0.0.1 may use this port."));
        }
        let refusal =
            || plain(StatusCode::UNAUTHORIZED, "Open the last link that `trireme console` has printed.");
        let bearer = bearer(&request.headers).unwrap_or_default();
        if request.uri.path() == "/console/session" && request.method == Method::POST {
            let token = self.session.redeem(&bearer, peer.port());
            return Some(token.map_or_else(refusal, |token| plain(StatusCode::OK, token)));
        }
        apiserver::serve_console(&self.files, &request.method, request.uri.path())
            .or_else(|| (!self.session.accepts(&bearer)).then(refusal))
    }

    async fn forward(&self, request: Request<Incoming>) -> Result<Response<ApiBody>> {
        let (mut parts, body) = request.into_parts();
        parts.headers = only(&parts.headers, &[header::ACCEPT, header::CONTENT_TYPE]);
        let body = kube::client::Body::from(body.collect().await?.to_bytes());
        let (mut parts, body) = self.client.send(Request::from_parts(parts, body)).await?.into_parts();
        parts.version = http::Version::HTTP_11;
        // They describe the connection to the server.
        parts.headers.remove(header::CONNECTION);
        parts.headers.remove(header::TRANSFER_ENCODING);
        parts.headers.insert(header::CACHE_CONTROL, header::HeaderValue::from_static("no-store"));
        Ok(Response::from_parts(parts, streamed(body)))
    }

    /// Lists the port forwards, after starting or stopping one.
    async fn port_forwards(&self, request: Request<Incoming>) -> Result<Response<ApiBody>> {
        let method = request.method().clone();
        let body = request.into_body().collect().await?.to_bytes();
        match method {
            Method::POST => self.forwards.start(serde_json::from_slice(&body)?).await?,
            Method::DELETE => self.forwards.stop(serde_json::from_slice(&body)?),
            _ => {}
        }
        Ok(plain(StatusCode::OK, &serde_json::to_string(&self.forwards.list())?))
    }

    /// Relays a WebSocket.
    async fn tunnel(&self, request: Request<Incoming>) -> Result<Response<ApiBody>> {
        let path =
            request.uri().path_and_query().map(|path| path.as_str()).filter(|path| path.starts_with('/'));
        let headers = upgrade_headers(request.headers())?;
        let mut response = plain(StatusCode::SWITCHING_PROTOCOLS, "");
        let mut server = match upgrade::request(&self.client, path.context("invalid path")?, headers).await? {
            Upgrade::Refused(status, text) => return Ok(plain(status, &text)),
            Upgrade::Accepted(headers, server) => {
                *response.headers_mut() = headers;
                server
            }
        };
        tokio::spawn(async move {
            let Ok(browser) = hyper::upgrade::on(request).await else { return };
            let mut browser = TokioIo::new(browser);
            if let Err(error) = tokio::io::copy_bidirectional(&mut browser, &mut server).await {
                tracing::debug!(%error, "WebSocket closed");
            }
        });
        Ok(response)
    }
}

/// Any port is accepted, for forwarding by SSH. Another host name would be that of a page with a DNS record for 127.0.0.1.
fn is_same_origin(headers: &HeaderMap) -> bool {
    let host = text(headers, header::HOST);
    matches!(host.split(':').next(), Some("127.0.0.1" | "localhost"))
        && (!headers.contains_key(header::ORIGIN)
            || text(headers, header::ORIGIN) == format!("http://{host}"))
}

fn bearer(headers: &HeaderMap) -> Option<Vec<u8>> {
    match text(headers, header::AUTHORIZATION).strip_prefix("Bearer ") {
        Some(token) => Some(token.into()),
        None => URL_SAFE_NO_PAD
            .decode(protocols(headers).find_map(|name| name.strip_prefix(TOKEN_PROTOCOL))?)
            .ok(),
    }
}

/// Returns the headers of a WebSocket's handshake, without the session's token.
fn upgrade_headers(headers: &HeaderMap) -> Result<HeaderMap> {
    let names =
        [header::CONNECTION, header::UPGRADE, header::SEC_WEBSOCKET_KEY, header::SEC_WEBSOCKET_VERSION];
    let mut kept = only(headers, &names);
    let offered: Vec<&str> = protocols(headers).filter(|name| !name.starts_with(TOKEN_PROTOCOL)).collect();
    kept.insert(header::SEC_WEBSOCKET_PROTOCOL, offered.join(", ").parse()?);
    if offered.contains(&TABLE_PROTOCOL) {
        kept.insert(header::ACCEPT, TABLE.parse()?);
    }
    Ok(kept)
}

fn protocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    text(headers, header::SEC_WEBSOCKET_PROTOCOL).split(',').map(str::trim)
}

fn text(headers: &HeaderMap, name: HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn only(headers: &HeaderMap, names: &[HeaderName]) -> HeaderMap {
    names.iter().filter_map(|name| Some((name.clone(), headers.get(name)?.clone()))).collect()
}

fn streamed(body: kube::client::Body) -> ApiBody {
    ApiBody::stream(body.into_data_stream().err_into::<BoxError>())
}

fn plain(status: StatusCode, text: &str) -> Response<ApiBody> {
    let mut response = Response::new(ApiBody::full(text.to_owned()));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static("text/plain"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_other_origins_are_refused() {
        for (host, origin, expected) in [
            ("127.0.0.1:1", "http://127.0.0.1:1", true),
            ("127.0.0.1:1", "http://127.0.0.1:2", false),
            ("127.0.0.1:1", "null", false),
            ("localhost.example:1", "http://localhost.example:1", false),
        ] {
            let request = Request::builder().header("host", host).header("origin", origin).body(()).unwrap();
            assert_eq!(is_same_origin(request.headers()), expected, "{host} {origin}");
        }
    }

    #[test]
    fn the_token_of_a_websocket_is_not_forwarded() {
        let offered = format!("{TABLE_PROTOCOL}, {TOKEN_PROTOCOL}YWJj");
        let request = Request::builder().header(header::SEC_WEBSOCKET_PROTOCOL, offered).body(()).unwrap();
        assert_eq!(bearer(request.headers()).unwrap(), b"abc");
        let sent = upgrade_headers(request.headers()).unwrap();
        assert_eq!((bearer(&sent), text(&sent, header::ACCEPT)), (None, TABLE));
    }

    #[tokio::test]
    async fn idle_connections_displace_only_each_other() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let session = Session::new(address.port());
        let link = session.link(None);
        let token = session.redeem(link.split_once('=').unwrap().1.as_bytes(), 0).unwrap().to_owned();
        let unused =
            hyper_util::client::legacy::Client::builder(hyper_util::rt::TokioExecutor::new()).build_http();
        let proxy = Proxy::new(kube::Client::new(unused, "default"), session, &Value::Null);
        tokio::spawn(Arc::new(proxy).serve(listener));
        let request =
            format!("GET /console/ HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\r\n");
        let mut browser = TcpStream::connect(address).await.unwrap();
        browser.write_all(request.as_bytes()).await.unwrap();
        browser.read_u8().await.unwrap();
        let mut idle = Vec::new();
        for _ in 0..=MAX_ANONYMOUS {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        let mut byte = [0];
        let closed = tokio::time::timeout(std::time::Duration::from_secs(60), idle[0].read(&mut byte));
        assert_eq!(closed.await.unwrap().unwrap(), 0);
        browser
            .write_all(request.replace("\r\n\r\n", "\r\nconnection: close\r\n\r\n").as_bytes())
            .await
            .unwrap();
        let mut rest = String::new();
        browser.read_to_string(&mut rest).await.unwrap();
        assert!(rest.contains("HTTP/1.1 200"), "{rest}");
    }
}
