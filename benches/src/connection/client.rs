//! HTTP client with one connection and one request at a time.

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use super::target::Target;

pub const JSON: &str = "application/json";
pub const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
pub const APPLY: &str = "application/apply-patch+yaml";
pub const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";

/// Opens a TLS connection to a server of the target.
pub async fn connect_tls(target: &Target, server: &str) -> Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(server).await.with_context(|| server.to_owned())?;
    stream.set_nodelay(true)?;
    let host = server.rsplit_once(':').map_or(server, |(host, _)| host);
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())?;
    Ok(tokio_rustls::TlsConnector::from(target.tls.clone()).connect(name, stream).await?)
}

pub struct ApiClient {
    sender: Sender,
    target: Target,
    server: String,
}

enum Sender {
    Http1(http1::SendRequest<Full<Bytes>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

impl ApiClient {
    /// Connects client number `n`. Clients are distributed over the servers.
    pub async fn connect(target: &Target, n: usize) -> Result<ApiClient> {
        ApiClient::connect_to(target, target.servers[n % target.servers.len()].clone()).await
    }

    async fn connect_to(target: &Target, server: String) -> Result<ApiClient> {
        let stream = connect_tls(target, &server).await?;
        // Errors of the connection are reported by the next request.
        let sender = if stream.get_ref().1.alpn_protocol() == Some(b"h2") {
            // The windows of Go's client.
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder.initial_stream_window_size(4 << 20).initial_connection_window_size(1 << 30);
            let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
            tokio::spawn(async move { drop(connection.await) });
            Sender::Http2(sender)
        } else {
            let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
            tokio::spawn(async move { drop(connection.await) });
            Sender::Http1(sender)
        };
        Ok(ApiClient { sender, target: target.clone(), server })
    }

    /// Returns the usual Content-Type of a request, and the Accept header of the target.
    fn media_types(&self, method: &Method) -> [&'static str; 2] {
        let is_patch = method == Method::PATCH;
        [if is_patch { "application/strategic-merge-patch+json" } else { JSON }, self.target.accept]
    }

    /// Sends a request and returns the response as a stream.
    pub async fn open(&mut self, method: Method, path: &str, body: Bytes) -> Result<Response<Incoming>> {
        let types = self.media_types(&method);
        self.open_as(method, path, types, body).await
    }

    /// As [`ApiClient::open`], with the given Content-Type and Accept headers.
    pub async fn open_as(
        &mut self,
        method: Method,
        path: &str,
        [content_type, accept]: [&'static str; 2],
        body: Bytes,
    ) -> Result<Response<Incoming>> {
        let mut request =
            Request::builder().method(method).header(USER_AGENT, "trireme-benches/1").header(ACCEPT, accept);
        if let Some(token) = &self.target.token {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        if !body.is_empty() {
            request = request.header(CONTENT_TYPE, content_type);
        }
        let ready = match &mut self.sender {
            Sender::Http1(sender) => sender.ready().await,
            Sender::Http2(sender) => sender.ready().await,
        };
        if ready.is_err() {
            // The server has closed the idle connection. The request was not sent yet.
            *self = ApiClient::connect_to(&self.target, self.server.clone()).await?;
        }
        let server = self.server.as_str();
        let body = Full::new(body);
        Ok(match &mut self.sender {
            Sender::Http1(sender) => {
                sender.send_request(request.uri(path).header(HOST, server).body(body)?).await?
            }
            Sender::Http2(sender) => {
                sender.send_request(request.uri(format!("https://{server}{path}")).body(body)?).await?
            }
        })
    }

    /// Sends a request and reads the whole response.
    pub async fn request(&mut self, method: Method, path: &str, body: Bytes) -> Result<(StatusCode, Bytes)> {
        read(self.open(method, path, body).await?).await
    }

    /// As [`ApiClient::request`], but fails on an error status that is not in `allowed`.
    pub async fn expect(
        &mut self,
        method: Method,
        path: &str,
        body: Bytes,
        allowed: &[u16],
    ) -> Result<Bytes> {
        let types = self.media_types(&method);
        self.expect_as(method, path, types, body, allowed).await
    }

    /// As [`ApiClient::expect`], with the given Content-Type and Accept headers.
    pub async fn expect_as(
        &mut self,
        method: Method,
        path: &str,
        types: [&'static str; 2],
        body: Bytes,
        allowed: &[u16],
    ) -> Result<Bytes> {
        let (code, answer) = read(self.open_as(method.clone(), path, types, body).await?).await?;
        if !code.is_success() && !allowed.contains(&code.as_u16()) {
            bail!("{method} {path}: {code} {}", String::from_utf8_lossy(&answer));
        }
        Ok(answer)
    }
}

/// Reads a whole response.
pub async fn read(response: Response<Incoming>) -> Result<(StatusCode, Bytes)> {
    Ok((response.status(), response.into_body().collect().await?.to_bytes()))
}
