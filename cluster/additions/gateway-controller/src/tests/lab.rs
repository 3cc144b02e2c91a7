//! A proxy, backends and clients on loopback addresses.

use super::objects::Objects;
use crate::plan::Lookup;
use bytes::Bytes;
use gateway::{
    certificates::KeyPair,
    config::{ADMIN_PORT, Config, Termination, Trust, UpstreamTls, files},
    proxy::{self, Options, socket::Stream},
    tls,
};
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use std::{
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};
use test_support::wait;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::{Notify, mpsc},
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;

/// Added to the ports of listeners: the results are unprivileged, and below those that other tests or the kernel choose.
pub const PORT_OFFSET: u16 = 11_000;

/// Returns a loopback address for one proxy, so that all can use the same ports.
pub fn own_address() -> IpAddr {
    static STARTED: AtomicU8 = AtomicU8::new(1);
    let [.., high, low] = std::process::id().to_be_bytes();
    IpAddr::from([127, high | 128, low, STARTED.fetch_add(1, Ordering::Relaxed)])
}

/// Returns the file of a table, with its ports moved.
pub fn table_file(mut config: Config) -> Vec<u8> {
    config.ports.iter_mut().for_each(|port| port.number += PORT_OFFSET);
    files::compress(&files::to_json(&config).unwrap())
}

pub struct Proxy {
    pub address: IpAddr,
    directory: tempfile::TempDir,
    loads: usize,
    pub stop: CancellationToken,
    pub task: JoinHandle<()>,
}

impl Proxy {
    pub async fn start(objects: &Objects) -> Self {
        let address = own_address();
        let directory = tempfile::tempdir().unwrap();
        let stop = CancellationToken::new();
        let routes = directory.path().join("routes");
        std::fs::write(&routes, "{}").unwrap();
        let options = Options {
            routes,
            parts: Some(directory.path().to_owned()),
            endpoints: Some(directory.path().join("endpoints")),
            bind_address: Some(address),
            access_log: false,
            shutdown_delay: Duration::ZERO,
        };
        let running = proxy::run(options, stop.clone());
        let task = tokio::spawn(async { running.await.unwrap() });
        let mut proxy = Self { address, directory, loads: 1, stop, task };
        proxy.until_metric("trireme_gateway_connections 0").await;
        proxy.load(objects).await;
        proxy
    }

    pub async fn load(&mut self, objects: &Objects) {
        let file = table_file(objects.plan().workloads.remove(0).config);
        self.load_file(&file).await;
    }

    pub async fn load_file(&mut self, file: &[u8]) {
        if std::fs::read(self.directory.path().join("routes")).unwrap() == file {
            return;
        }
        self.replace_file("routes", file);
        self.loads += 1;
        self.until_metric(&format!("loads_total{{result=\"success\"}} {}", self.loads)).await;
    }

    pub fn replace_file(&self, name: &str, bytes: &[u8]) {
        let [new, file] = ["new", name].map(|name| self.directory.path().join(name));
        std::fs::write(&new, bytes).unwrap();
        std::fs::rename(new, file).unwrap();
    }

    /// Checks responses for texts; those that begin with `!` must be absent.
    pub async fn check(&self, rows: &[(&str, &[&str])]) {
        for (request, parts) in rows {
            assert_parts(request, &self.get(request).await, parts);
        }
    }

    pub async fn until_metric(&self, line: &str) {
        wait::until_async(line, async || {
            let stream =
                TcpStream::connect((self.address, ADMIN_PORT)).await.map_err(|error| error.to_string())?;
            wait::check(send(Box::new(stream), "GET a/metrics", "").await, |metrics| metrics.contains(line))
        })
        .await;
    }

    pub async fn connect(&self, port: u16) -> Stream {
        Box::new(TcpStream::connect((self.address, port + PORT_OFFSET)).await.unwrap())
    }

    pub async fn get(&self, request: &str) -> String {
        send(self.connect(80).await, request, "").await
    }

    /// Connects to port 443, and verifies the certificate if `ca` is given.
    pub async fn tls(
        &self,
        name: &str,
        ca: Option<KeyPair>,
        identity: Option<KeyPair>,
        is_http2: bool,
    ) -> Option<Stream> {
        let trust = ca.map_or(Trust::Anyone, |ca| Trust::Cas(ca.chain));
        let settings = UpstreamTls {
            server_name: name.into(),
            trust,
            names: Vec::new(),
            uris: Vec::new(),
            identity: None,
        };
        let client = tls::client(&settings, identity.as_ref()).unwrap();
        let connector = if is_http2 { client.http2 } else { client.plain };
        Some(Box::new(connector.connect(client.name, self.connect(443).await).await.ok()?))
    }
}

#[track_caller]
pub fn assert_parts(request: &str, response: &str, parts: &[&str]) {
    for part in parts {
        let absent = part.strip_prefix('!');
        assert_eq!(
            response.contains(absent.unwrap_or(part)),
            absent.is_none(),
            "{request}: {part}\n{response}"
        );
    }
}

/// Returns the objects with the Services `a`, `b`, and `both`.
pub async fn with_backends(objects: Objects) -> (Objects, Backend, Backend) {
    let a = Backend::start("a", None).await;
    let b = Backend::start("b", None).await;
    let objects = objects.service("a", "TCP", &[a.address]).service("b", "TCP", &[b.address]);
    (objects.service("both", "TCP", &[a.address, b.address]), a, b)
}

pub fn key_pair(objects: &Objects, name: &str) -> Option<KeyPair> {
    let data = objects.lookup().secret("app", name)?.data.clone()?;
    let [chain, key] =
        ["tls.crt", "tls.key"].map(|key| String::from_utf8(data[key].0.clone()).unwrap().into());
    Some(KeyPair { chain, key })
}

/// Formats `METHOD HOST/PATH|HEADER|HEADER` as a request.
pub fn head(request: &str) -> String {
    let (line, headers) =
        request.split_once('|').map_or((request, String::new()), |(a, b)| (a, format!("{b}|")));
    let (method, url) = line.split_once(' ').unwrap();
    let (host, path) = url.split_at(url.find('/').unwrap());
    format!("{method} {path} HTTP/1.1|host: {host}|{headers}|").replace('|', "\r\n")
}

/// Sends a request, and returns the raw response; it is empty if the connection is refused.
pub async fn send_raw(mut stream: Stream, request: &str, body: &str) -> Vec<u8> {
    _ = stream.write_all((head(&format!("{request}|connection: close")) + body).as_bytes()).await;
    let mut response = Vec::new();
    _ = stream.read_to_end(&mut response).await;
    response
}

/// Like [`send_raw`], with the names of the response's headers in lower case.
pub async fn send(stream: Stream, request: &str, body: &str) -> String {
    let response = String::from_utf8_lossy(&send_raw(stream, request, body).await).into_owned();
    let (head, body) = response.split_at(response.find("\r\n\r\n").unwrap_or(0));
    let line = |line: &str| {
        line.split_once(':').map_or(line.into(), |(name, value)| format!("{}:{value}", name.to_lowercase()))
    };
    head.split("\r\n").map(line).collect::<Vec<_>>().join("\r\n") + body
}

/// Reads until the text has arrived.
pub async fn read_until(stream: &mut Stream, end: &str) -> String {
    let mut bytes = Vec::new();
    while !bytes.ends_with(end.as_bytes()) {
        bytes.push(stream.read_u8().await.unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&bytes))));
    }
    String::from_utf8(bytes).unwrap()
}

/// A server that describes each request in its response, as `NAME VERSION METHOD TARGET`, headers, and `body=BODY.`.
/// It responds with the status in the header `status-NAME` and the headers in `reply-NAME-HEADER`,
/// waits for `release` if there is a header `wait`, sends
/// trailers if asked to, and echoes on upgraded connections.
pub struct Backend {
    pub address: SocketAddr,
    pub requests: mpsc::UnboundedReceiver<String>,
    pub release: Arc<Notify>,
}

impl Backend {
    pub async fn start(name: &'static str, certificate: Option<KeyPair>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let release = Arc::new(Notify::new());
        let (log, requests) = mpsc::unbounded_channel();
        let termination = |pair| Termination { certificates: vec![pair], clients: None, is_http: true };
        let acceptor =
            certificate.map(|pair| tokio_rustls::TlsAcceptor::from(tls::server(&termination(pair)).unwrap()));
        let for_requests = release.clone();
        let service = service_fn(move |request| respond(name, request, log.clone(), for_requests.clone()));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let service = service.clone();
                let acceptor = acceptor.clone();
                tokio::spawn(async move {
                    let stream: Stream = match acceptor {
                        Some(acceptor) => Box::new(acceptor.accept(stream).await?),
                        None => Box::new(stream),
                    };
                    auto::Builder::new(TokioExecutor::new())
                        .serve_connection_with_upgrades(TokioIo::new(stream), service)
                        .await
                });
            }
        });
        Self { address, requests, release }
    }
}

type Body = http_body_util::combinators::BoxBody<Bytes, std::convert::Infallible>;

async fn respond(
    name: &str,
    mut request: Request<Incoming>,
    log: mpsc::UnboundedSender<String>,
    release: Arc<Notify>,
) -> hyper::Result<Response<Body>> {
    let headers = request.headers().clone();
    let mut response = Response::builder().header("x-user", name);
    for (header, value) in &headers {
        if let Some(header) = header.as_str().strip_prefix(&format!("reply-{name}-")) {
            response = response.header(header, value);
        }
    }
    if headers.contains_key("upgrade") {
        tokio::spawn(async move {
            let (mut reader, mut writer) =
                tokio::io::split(TokioIo::new(hyper::upgrade::on(request).await.unwrap()));
            tokio::io::copy(&mut reader, &mut writer).await
        });
        return Ok(response
            .status(101)
            .header("upgrade", &headers["upgrade"])
            .body(Body::default())
            .unwrap());
    }
    let mut text = format!("{name} {:?} {} {}\n", request.version(), request.method(), request.uri());
    text.extend(headers.iter().map(|(name, value)| format!("> {name}: {}\n", value.to_str().unwrap())));
    text += &format!("body={}.", String::from_utf8_lossy(&request.body_mut().collect().await?.to_bytes()));
    _ = log.send(text.clone());
    if headers.contains_key("wait") {
        release.notified().await;
    }
    let status = headers.get(format!("status-{name}")).map_or("200", |status| status.to_str().unwrap());
    let body = match headers.contains_key("te") {
        true => {
            let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
            Full::from(text).with_trailers(std::future::ready(Some(Ok(trailers)))).boxed()
        }
        false => Full::from(text).boxed(),
    };
    Ok(response.status(status).body(body).unwrap())
}
