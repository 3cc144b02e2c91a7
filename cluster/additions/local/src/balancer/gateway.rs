//! Gateway of a local cluster: a forward proxy for the image pulls of nodes, and for the HTTPS requests of servers. It requires
//! a secret, so that pods cannot use it for egress.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Full, combinators::BoxBody};
use https::Url;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use ipnet::IpNet;
use tokio::net::TcpListener;

use super::namespace::Namespace;
use super::outbound::{self, HOST_NAME, Outbound};
use host::http_server;

/// Users with which servers and nodes connect.
pub const SERVER_USER: &str = "server";
pub const NODE_USER: &str = "trireme";

pub type Body = BoxBody<Bytes, hyper::Error>;

/// Time limit for the addresses of a name that a server requests. Behind a proxy, the host may get no answer.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Gateway {
    pub secret: String,
    pub outbound: Arc<Outbound>,
    /// The namespace of the switch, and the network of the cluster's hosts in it.
    pub namespace: Arc<Namespace>,
    pub network: IpNet,
}

/// Accepts connections forever.
pub async fn serve(listener: TcpListener, gateway: Gateway) {
    let gateway = Arc::new(gateway);
    loop {
        let (stream, _) = http_server::accept(&listener).await;
        let gateway = gateway.clone();
        tokio::spawn(async move {
            let service = hyper::service::service_fn(|request| gateway.respond(request));
            let connection =
                http_server::builder().serve_connection(TokioIo::new(stream), service).with_upgrades();
            if let Err(error) = connection.await {
                tracing::debug!(%error, "gateway connection failed");
            }
        });
    }
}

impl Gateway {
    async fn respond(&self, request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
        if is_authorized(request.headers(), NODE_USER, &self.secret) {
            return or_bad_gateway(relay(request, &self.outbound).await);
        }
        if is_authorized(request.headers(), SERVER_USER, &self.secret) {
            return or_bad_gateway(self.relay_for_server(request).await);
        }
        let mut refused = plain(StatusCode::PROXY_AUTHENTICATION_REQUIRED, "proxy authentication required");
        refused.headers_mut().insert(PROXY_AUTHENTICATE, HeaderValue::from_static("Basic"));
        Ok(refused)
    }

    /// A server reaches what a pod reaches: the cluster's own network, the allowed ports of the host, and with egress the outside.
    async fn relay_for_server(&self, request: Request<Incoming>) -> Result<Response<Body>> {
        let host = request.uri().host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        if host == HOST_NAME {
            return relay(request, &self.outbound).await;
        }
        ensure!(self.outbound.egress, "{host} is not reached: the cluster has no egress");
        let lookup = tokio::net::lookup_host((host.as_str(), request.uri().port_u16().unwrap_or(80)));
        let found = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await;
        let addresses = Vec::from_iter(found.into_iter().flatten().flatten());
        let is_remote = addresses.iter().all(|address| https::is_remote(address.ip()));
        ensure!(is_remote, "{host} has a local address: use {HOST_NAME}, and --allow-host-port");
        match addresses.into_iter().find(|address| self.network.contains(&address.ip())) {
            Some(inside) if request.method() == Method::CONNECT => {
                let server =
                    self.namespace.connect(inside).await.with_context(|| format!("connect to {inside}"))?;
                tokio::spawn(outbound::join(hyper::upgrade::on(request), server));
                Ok(Response::new(empty()))
            }
            _ => relay(request, &self.outbound).await,
        }
    }
}

/// Turns a failure into a response that explains it.
pub fn or_bad_gateway(outcome: Result<Response<Body>>) -> Result<Response<Body>, Infallible> {
    Ok(outcome.unwrap_or_else(|error| {
        tracing::info!("gateway: {error:#}");
        plain(StatusCode::BAD_GATEWAY, &format!("{error:#}"))
    }))
}

fn is_authorized(headers: &HeaderMap, user: &str, secret: &str) -> bool {
    let given = headers.get(PROXY_AUTHORIZATION).and_then(|value| value.to_str().ok());
    let expected = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{secret}"));
    given.and_then(|value| value.strip_prefix("Basic ")).is_some_and(|value| value == expected)
}

async fn relay(request: Request<Incoming>, outbound: &Outbound) -> Result<Response<Body>> {
    let authority =
        request.uri().authority().context("request without a host: an absolute URL is required")?;
    if request.method() != Method::CONNECT {
        return forward(outbound, &Url::parse(&format!("http://{authority}"))?, None, request).await;
    }
    let server = outbound.connect(&Url::parse(&format!("https://{authority}"))?, None).await?;
    tokio::spawn(outbound::join(hyper::upgrade::on(request), server));
    Ok(Response::new(empty()))
}

/// Returns the response of [`Outbound::send`].
pub async fn forward(
    outbound: &Outbound,
    url: &Url,
    address: Option<IpAddr>,
    request: Request<Incoming>,
) -> Result<Response<Body>> {
    Ok(outbound.send(url, address, request).await?.map(BodyExt::boxed))
}

fn empty() -> Body {
    Empty::new().map_err(|never| match never {}).boxed()
}

fn plain(status: StatusCode, text: &str) -> Response<Body> {
    let body = Full::new(Bytes::from(format!("{text}\n"))).map_err(|never| match never {}).boxed();
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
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
            assert_eq!(is_authorized(&headers, NODE_USER, "s"), expected, "{given:?}");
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
        let outbound =
            Arc::new(Outbound { egress: true, allow_host_port: vec![outside.port()], ..Outbound::default() });
        let namespace = Arc::new(Namespace::enter(None).unwrap());
        let network = "10.200.0.0/24".parse().unwrap();
        tokio::spawn(serve(listener, Gateway { secret: "s".into(), outbound, namespace, network }));
        let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let secret = "Proxy-Authorization: Basic dHJpcmVtZTpz\r\n";
        let of_server = "Proxy-Authorization: Basic c2VydmVyOnM=\r\n";
        for (target, header, status) in [
            (outside, "", "407"),
            (outside, secret, "200"),
            (closed, secret, "502"),
            (echo().await, secret, "502"),
            (outside, of_server, "502"),
        ] {
            let mut stream = tokio::net::TcpStream::connect(gateway).await.unwrap();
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
