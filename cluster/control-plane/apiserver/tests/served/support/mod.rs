//! API server on loopback with a real single-member store, and a minimal HTTPS client.

pub mod bearer;
pub mod controllers;
pub mod converter;
pub mod extension;
pub mod hooks;
pub mod https;
pub mod jwt;
pub mod kms;
pub mod replica;

use std::net::SocketAddr;

use apiserver::{ApiBody, ApiService, Apiserver, Config};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use pki::{JoinRole, JoinToken, Pki, TokenOptions};
use serde_json::Value;
use store::{Limits, Store, StoreConfig, Timings};
use test_support::{ports, wait};
use tokio_util::sync::DropGuard;
use tower::Service;

pub struct Cluster {
    pub api: Apiserver,
    pub store: Store,
    pub pki: Pki,
    /// Deleted when the server stops.
    pub dir: tempfile::TempDir,
}

pub fn loopback() -> SocketAddr {
    "127.0.0.1:0".parse().unwrap()
}

pub use ports::free_address;

impl Cluster {
    pub async fn start() -> Cluster {
        Self::start_as(Limits::default(), |_| {}).await
    }

    /// Starts a server with a changed configuration.
    pub async fn start_with(change: impl FnOnce(&mut Config)) -> Cluster {
        Self::start_as(Limits::default(), change).await
    }

    /// Starts a server with other limits of the store.
    pub async fn start_within(limits: Limits) -> Cluster {
        Self::start_as(limits, |_| {}).await
    }

    async fn start_as(limits: Limits, change: impl FnOnce(&mut Config)) -> Cluster {
        test_support::fail_at_panics_of_the_store();
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::create(&dir.path().join("pki")).unwrap();
        let registry = prometheus::Registry::new();
        let store = open_store_within(&pki, &dir.path().join("store"), registry.clone(), limits).await;
        store.init_cluster().await.unwrap();
        let mut config = Config::new("s1", loopback(), "10.0.0.1:6443", dir.path().join("api"), pki.clone());
        config.registry = registry;
        change(&mut config);
        let api = start(config, store.clone()).await.unwrap();
        let ready = tokio::time::timeout(std::time::Duration::from_secs(30), api.ready());
        ready.await.expect("bootstrap within 30 s");
        Cluster { api, store, pki, dir }
    }

    pub fn admin(&self) -> Client {
        self.user("kubernetes-admin", &["system:masters"])
    }

    pub fn user(&self, name: &str, groups: &[&str]) -> Client {
        Client { service: self.api.in_process(name, groups) }
    }

    /// Creates a join token that is valid for an hour; server tokens can be used once.
    pub async fn join_token(&self, role: JoinRole) -> JoinToken {
        let ttl = std::time::Duration::from_secs(3600);
        let terms =
            TokenOptions { role, ttl, single_use: role == JoinRole::Server, description: String::new() };
        self.token_of(&terms).await
    }

    pub async fn token_of(&self, terms: &TokenOptions) -> JoinToken {
        let token = JoinToken::generate(self.pki.ca_hash());
        let secrets = "/api/v1/namespaces/kube-system/secrets";
        self.admin().post(secrets, &token.secret_object(terms)).await.expect(201);
        token
    }

    /// Starts the controllers. They stop when the result is dropped.
    pub fn start_controllers(&self) -> DropGuard {
        controllers::start(&self.api, &self.pki)
    }

    /// Starts the scheduler. It stops when the result is dropped.
    pub fn start_scheduler(&self) -> DropGuard {
        controllers::start_scheduler(&self.api)
    }

    pub async fn stop(self) {
        self.api.shutdown().await;
        self.store.shutdown().await;
    }
}

pub async fn serve(
    name: &str,
    advertise: &str,
    dir: &std::path::Path,
    pki: &Pki,
    registry: prometheus::Registry,
    store: &Store,
) -> Apiserver {
    let mut config = Config::new(name, loopback(), advertise, dir.join("api"), pki.clone());
    config.registry = registry;
    start(config, store.clone()).await.unwrap()
}

pub async fn ready(api: &Apiserver) {
    let ready = tokio::time::timeout(std::time::Duration::from_secs(30), api.ready());
    ready.await.expect("bootstrap within 30 s");
}

pub async fn open_store(pki: &Pki, dir: &std::path::Path, registry: prometheus::Registry) -> Store {
    open_store_within(pki, dir, registry, Limits::default()).await
}

/// Opens another member, which has not joined yet.
pub async fn open_member(id: store::MemberId, pki: &Pki, dir: &std::path::Path) -> (Store, String) {
    let config = store_config(id, pki, dir, prometheus::Registry::new(), Limits::default());
    let address = config.peer_advertise.clone();
    (Store::open(config).await.unwrap(), address)
}

async fn open_store_within(
    pki: &Pki,
    dir: &std::path::Path,
    registry: prometheus::Registry,
    limits: Limits,
) -> Store {
    Store::open(store_config(1, pki, dir, registry, limits)).await.unwrap()
}

fn store_config(
    id: store::MemberId,
    pki: &Pki,
    dir: &std::path::Path,
    registry: prometheus::Registry,
    limits: Limits,
) -> StoreConfig {
    let tls = pki.peer_tls(&format!("s{id}")).unwrap();
    let peer = free_address();
    StoreConfig {
        is_passive: false,
        release: env!("CARGO_PKG_VERSION").to_owned(),
        id,
        data_dir: dir.to_owned(),
        peer_listen: peer,
        peer_advertise: peer.to_string(),
        tls_server: tls.server,
        tls_client: tls.client,
        peer_server_name: tls.server_name,
        timings: Timings::default(),
        limits,
        history: store::DEFAULT_HISTORY,
        registry,
    }
}

/// In-process client.
#[derive(Clone)]
pub struct Client {
    pub service: ApiService,
}

/// Status code and parsed body.
pub struct ApiResponse {
    pub code: StatusCode,
    pub headers: http::HeaderMap,
    pub body: Value,
    pub text: String,
}

impl ApiResponse {
    /// Returns the body. Panics if the status code is not `code`.
    pub fn expect(self, code: u16) -> Value {
        assert_eq!(self.code.as_u16(), code, "{}", self.text);
        self.body
    }
}

impl Client {
    pub async fn send(&self, request: Request<Full<Bytes>>) -> Response<ApiBody> {
        self.service.clone().call(request).await.unwrap()
    }

    pub async fn request(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> ApiResponse {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Full::new(Bytes::from(body.to_owned()))).unwrap();
        let response = self.send(request).await;
        let (parts, body) = response.into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let body = serde_json::from_slice(&bytes).unwrap_or(Value::Null);
        ApiResponse { code: parts.status, headers: parts.headers, body, text }
    }

    /// Sends a request with any body. Returns the response as bytes.
    pub async fn bytes(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> (http::response::Parts, Bytes) {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let (parts, body) = self.send(request.body(Full::new(body)).unwrap()).await.into_parts();
        (parts, body.collect().await.unwrap().to_bytes())
    }

    pub async fn get(&self, path: &str) -> ApiResponse {
        self.request(Method::GET, path, &[], "").await
    }

    pub async fn post(&self, path: &str, body: &Value) -> ApiResponse {
        self.request(Method::POST, path, &JSON, &body.to_string()).await
    }

    pub async fn put(&self, path: &str, body: &Value) -> ApiResponse {
        self.request(Method::PUT, path, &JSON, &body.to_string()).await
    }

    pub async fn merge(&self, path: &str, body: &Value) -> ApiResponse {
        let headers = [("content-type", "application/merge-patch+json")];
        self.request(Method::PATCH, path, &headers, &body.to_string()).await
    }

    pub async fn delete(&self, path: &str) -> ApiResponse {
        self.request(Method::DELETE, path, &[], "").await
    }

    /// Returns the events of a watch until `enough` returns true, for at most a minute.
    pub async fn watch(&self, path: &str, enough: impl FnMut(&[Value]) -> bool) -> Vec<Value> {
        self.watch_request(Request::get(path), enough).await
    }

    /// Like [`Client::watch`], for a request with headers.
    pub async fn watch_request(
        &self,
        request: http::request::Builder,
        mut enough: impl FnMut(&[Value]) -> bool,
    ) -> Vec<Value> {
        let request = request.body(Full::new(Bytes::new())).unwrap();
        let mut body = self.send(request).await.into_body();
        let mut text = Vec::new();
        let mut events = Vec::new();
        let reading = async {
            while !enough(&events) {
                let Some(frame) = body.frame().await else { break };
                text.extend_from_slice(&frame.unwrap().into_data().unwrap());
                while let Some(end) = text.iter().position(|b| *b == b'\n') {
                    let line: Vec<u8> = text.drain(..=end).collect();
                    events.push(serde_json::from_slice(&line).unwrap());
                }
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(60), reading).await.expect("events within 60 s");
        events
    }
}

pub const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

/// Repeats a request until its response is as expected.
pub async fn until<F, Fut>(ask: F, enough: impl Fn(&ApiResponse) -> bool) -> ApiResponse
where
    F: Fn() -> Fut,
    Fut: Future<Output = ApiResponse>,
{
    wait::until_async("the response is as expected", async || {
        let answer = ask().await;
        if enough(&answer) { Ok(answer) } else { Err(format!("{} {}", answer.code, answer.text)) }
    })
    .await
}

impl Client {
    /// Waits until a GET of `path` has this status code.
    pub async fn until_code(&self, path: &str, code: u16) {
        let attempt = async || wait::check(self.get(path).await.code, |found| *found == code);
        wait::until_async(&format!("{path} answers {code}"), attempt).await;
    }
}

/// Starts a server with the additions, as the program does. Those that the test has registered keep their settings.
pub async fn start(mut config: Config, store: Store) -> Result<Apiserver, apiserver::StartError> {
    if config.extensions.recorder.is_none() {
        with_history(&mut config, |_| ());
    }
    if config.extensions.evictions.is_none() {
        drains::register(&mut config, false);
    }
    rolls::register(&mut config);
    config.admission.extensions.push(&volumes::VolumeAdmission);
    apiserver::start(config, store).await
}

/// Registers a history with other limits than the default ones.
pub fn with_history(config: &mut Config, change: impl FnOnce(&mut undo::HistoryLimits)) {
    let mut limits = undo::HistoryLimits::default();
    change(&mut limits);
    undo::register(config, limits).unwrap();
}
