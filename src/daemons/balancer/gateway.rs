//! Image gateway: a forward proxy in the host's network for the nodes' image pulls. It requires a secret, so that
//! pods cannot use it for egress.

use std::convert::Infallible;
use std::sync::Arc;

use anyhow::{Context, Result};
use base64::Engine;
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Full, combinators::BoxBody};
use hyper::body::Incoming;
use hyper::header::{HOST, HeaderMap, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION};
use hyper::{Method, Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};

use crate::support::http_server;

type Body = BoxBody<Bytes, hyper::Error>;

/// Accepts connections forever.
pub async fn serve(listener: TcpListener, secret: Arc<str>) {
    loop {
        let (stream, _) = http_server::accept(&listener).await;
        let secret = secret.clone();
        tokio::spawn(async move {
            let service = hyper::service::service_fn(move |request| respond(request, secret.clone()));
            let connection =
                http_server::builder().serve_connection(TokioIo::new(stream), service).with_upgrades();
            if let Err(error) = connection.await {
                tracing::debug!(%error, "gateway connection failed");
            }
        });
    }
}

async fn respond(request: Request<Incoming>, secret: Arc<str>) -> Result<Response<Body>, Infallible> {
    if !is_authorized(request.headers(), &secret) {
        let mut refused = plain(StatusCode::PROXY_AUTHENTICATION_REQUIRED, "proxy authentication required");
        refused.headers_mut().insert(PROXY_AUTHENTICATE, hyper::header::HeaderValue::from_static("Basic"));
        return Ok(refused);
    }
    let target = request.uri().clone();
    let outcome =
        if request.method() == Method::CONNECT { tunnel(request).await } else { forward(request).await };
    Ok(outcome.unwrap_or_else(|error| {
        tracing::info!(%target, "gateway: {error:#}");
        plain(StatusCode::BAD_GATEWAY, &format!("{error:#}"))
    }))
}

fn is_authorized(headers: &HeaderMap, secret: &str) -> bool {
    let given = headers.get(PROXY_AUTHORIZATION).and_then(|value| value.to_str().ok());
    let expected = base64::engine::general_purpose::STANDARD.encode(format!("trireme:{secret}"));
    given.and_then(|value| value.strip_prefix("Basic ")).is_some_and(|value| value == expected)
}

async fn tunnel(request: Request<Incoming>) -> Result<Response<Body>> {
    let authority = request.uri().authority().context("CONNECT request without a host")?.to_string();
    let mut outside = connect(&authority).await?;
    tokio::spawn(async move {
        let Ok(upgraded) = hyper::upgrade::on(request).await else { return };
        // An error only means that one side closed the connection; the other side is then closed, too.
        let _ = tokio::io::copy_bidirectional(&mut TokioIo::new(upgraded), &mut outside).await;
    });
    Ok(Response::new(empty()))
}

async fn forward(mut request: Request<Incoming>) -> Result<Response<Body>> {
    let uri = request.uri().clone();
    let host = uri.host().context("request without a host: an absolute URL is required")?;
    let stream = connect(&format!("{host}:{}", uri.port_u16().unwrap_or(80))).await?;
    request.headers_mut().remove(PROXY_AUTHORIZATION);
    request.headers_mut().insert(HOST, uri.authority().context("request without a host")?.as_str().parse()?);
    *request.uri_mut() =
        uri.path_and_query().map_or(Ok(Uri::from_static("/")), |path| path.as_str().parse())?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let response =
        sender.send_request(request).await.with_context(|| format!("send the request to {host}"))?;
    Ok(response.map(|body| body.boxed()))
}

async fn connect(authority: &str) -> Result<TcpStream> {
    let timeout = std::time::Duration::from_secs(10);
    let attempt = async {
        // A minimal host has no `/etc/hosts`, and cannot resolve the name of the cluster's registry.
        if let Some(port) = authority.strip_prefix("localhost:")
            && let Ok(stream) = TcpStream::connect(format!("127.0.0.1:{port}")).await
        {
            return Ok(stream);
        }
        TcpStream::connect(authority).await
    };
    let connected = tokio::time::timeout(timeout, attempt).await;
    connected
        .context("no response within 10 s")
        .and_then(|r| Ok(r?))
        .with_context(|| format!("connect to {authority}"))
}

fn empty() -> Body {
    Empty::new().map_err(|never| match never {}).boxed()
}

fn plain(status: StatusCode, text: &str) -> Response<Body> {
    let body = Full::new(Bytes::from(format!("{text}\n"))).map_err(|never| match never {}).boxed();
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gateway_requires_its_secret() {
        let cases = [(None, false), (Some("Basic dHJpcmVtZTpz"), true), (Some("Basic dHJpcmVtZTp4"), false)];
        for (given, expected) in cases {
            let mut headers = HeaderMap::new();
            if let Some(given) = given {
                headers.insert(PROXY_AUTHORIZATION, given.parse().unwrap());
            }
            assert_eq!(is_authorized(&headers, "s"), expected, "{given:?}");
        }
    }

    /// Echo server on the loopback address.
    async fn echo() -> std::net::SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let (mut reader, mut writer) = stream.split();
                    tokio::io::copy(&mut reader, &mut writer).await
                });
            }
        });
        address
    }

    #[tokio::test]
    async fn connect_requests_open_a_tunnel() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let outside = echo().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let gateway = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, "s".into()));
        let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let secret = "Proxy-Authorization: Basic dHJpcmVtZTpz\r\n";
        for (target, header, status) in
            [(outside, "", "407"), (outside, secret, "200"), (closed, secret, "502")]
        {
            let mut stream = TcpStream::connect(gateway).await.unwrap();
            let head = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{header}\r\n");
            stream.write_all(head.as_bytes()).await.unwrap();
            let mut response = Vec::new();
            while !response.ends_with(b"\r\n\r\n") {
                response.push(stream.read_u8().await.unwrap());
            }
            let response = String::from_utf8(response).unwrap();
            assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{target}: {response}");
            if status == "200" {
                stream.write_all(b"through").await.unwrap();
                let mut back = [0; 7];
                stream.read_exact(&mut back).await.unwrap();
                assert_eq!(&back, b"through");
            }
        }
    }
}
