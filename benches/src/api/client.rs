//! HTTP client with one connection and one request at a time.

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use super::target::Target;

/// Opens a TLS connection to a server of the target.
pub async fn connect_tls(target: &Target, server: &str) -> Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(server).await.with_context(|| server.to_owned())?;
    stream.set_nodelay(true)?;
    let host = server.rsplit_once(':').map_or(server, |(host, _)| host);
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())?;
    Ok(tokio_rustls::TlsConnector::from(target.tls.clone()).connect(name, stream).await?)
}

pub struct ApiClient {
    sender: SendRequest<Full<Bytes>>,
    target: Target,
    server: String,
}

impl ApiClient {
    /// Connects client number `n`. Clients are distributed over the servers.
    pub async fn connect(target: &Target, n: usize) -> Result<ApiClient> {
        ApiClient::connect_to(target, target.servers[n % target.servers.len()].clone()).await
    }

    async fn connect_to(target: &Target, server: String) -> Result<ApiClient> {
        let stream = connect_tls(target, &server).await?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        // Errors of the connection are reported by the next request.
        tokio::spawn(async move { drop(connection.await) });
        Ok(ApiClient { sender, target: target.clone(), server })
    }

    /// Sends a request and returns the response as a stream.
    pub async fn open(&mut self, method: Method, path: &str, body: Bytes) -> Result<Response<Incoming>> {
        let is_patch = method == Method::PATCH;
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, self.server.as_str())
            .header(USER_AGENT, "trireme-benches/1")
            .header(ACCEPT, self.target.accept);
        if let Some(token) = &self.target.token {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        if !body.is_empty() {
            let content_type =
                if is_patch { "application/strategic-merge-patch+json" } else { "application/json" };
            request = request.header(CONTENT_TYPE, content_type);
        }
        if self.sender.ready().await.is_err() {
            // The server has closed the idle connection. The request was not sent yet.
            *self = ApiClient::connect_to(&self.target, self.server.clone()).await?;
        }
        Ok(self.sender.send_request(request.body(Full::new(body))?).await?)
    }

    /// Sends a request and reads the whole response.
    pub async fn request(&mut self, method: Method, path: &str, body: Bytes) -> Result<(StatusCode, Bytes)> {
        let answer = self.open(method, path, body).await?;
        let code = answer.status();
        Ok((code, answer.into_body().collect().await?.to_bytes()))
    }

    /// As [`ApiClient::request`], but fails on an error status that is not in `allowed`.
    pub async fn expect(
        &mut self,
        method: Method,
        path: &str,
        body: Bytes,
        allowed: &[u16],
    ) -> Result<Bytes> {
        let (code, answer) = self.request(method.clone(), path, body).await?;
        if !code.is_success() && !allowed.contains(&code.as_u16()) {
            bail!("{method} {path}: {code} {}", String::from_utf8_lossy(&answer));
        }
        Ok(answer)
    }
}
