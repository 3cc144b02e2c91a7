//! Connections to a backend: TLS to an endpoint of its Service, with the front-proxy certificate. Idle connections
//! are pooled.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use api::Status;
use arc_swap::ArcSwap;
use bytes::Bytes;
use http::{Request, Response, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Incoming;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::legacy::{Client, Error};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::client::ResolvesClientCert;
use rustls_pki_types::ServerName;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::backend_documents::BackendDocuments;
use super::service::{Address, ApiService, ServiceRef};
use crate::nodes::Agents;
use crate::reply::BoxError;
use https::{Roots, Stream, authority};
use registry::storage::{Store, View};
use registry::webhook::{node_of_endpoint, service_host};

/// Timeout of the TCP connection and of the TLS handshake, each.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of idle connections per endpoint.
const MAX_IDLE_CONNECTIONS: usize = 25;
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);

type Body = UnsyncBoxBody<Bytes, BoxError>;

/// Server of an aggregated group-version.
pub(crate) struct Backend {
    /// Name of the APIService.
    pub(super) name: String,
    pub(super) group: String,
    pub(super) version: String,
    pub(super) address: Address,
    available: AtomicBool,
    documents: ArcSwap<BackendDocuments>,
    /// HTTP client, or the error in its certificate configuration.
    client: Result<Client<Connector, Body>, String>,
}

impl Backend {
    pub(super) fn new(
        service: &ApiService,
        address: &Address,
        identity: &Arc<dyn ResolvesClientCert>,
        agents: &Arc<Agents>,
        store: &Arc<Store>,
    ) -> Self {
        let client = connector(address, identity.clone(), agents.clone(), store.clone()).map(|connector| {
            Client::builder(TokioExecutor::new())
                .pool_timer(TokioTimer::new())
                .pool_idle_timeout(IDLE_TIMEOUT)
                .pool_max_idle_per_host(MAX_IDLE_CONNECTIONS)
                .build(connector)
        });
        Self {
            name: service.name.clone(),
            group: service.group.clone(),
            version: service.version.clone(),
            address: address.clone(),
            available: AtomicBool::new(false),
            documents: ArcSwap::default(),
            client,
        }
    }

    /// Returns whether the condition `Available` of the APIService is true.
    pub(super) fn is_available(&self) -> bool {
        self.available.load(Ordering::Relaxed)
    }

    pub(super) fn set_available(&self, available: bool) {
        self.available.store(available, Ordering::Relaxed);
    }

    /// Returns the discovery and schemas fetched so far.
    pub(super) fn documents(&self) -> Arc<BackendDocuments> {
        self.documents.load_full()
    }

    /// Called only by the backend's fetch task.
    pub(super) fn set_documents(&self, documents: BackendDocuments) {
        self.documents.store(Arc::new(documents));
    }

    /// Returns the HTTP client, or why there is none.
    pub(super) fn client(&self) -> Result<&Client<Connector, Body>, &str> {
        self.client.as_ref().map_err(String::as_str)
    }

    /// `/apis/GROUP/VERSION`.
    pub(super) fn path(&self) -> String {
        format!("/apis/{}/{}", self.group, self.version)
    }
}

/// Sends a request whose URI contains the endpoint.
pub(super) async fn send(
    client: &Client<Connector, Body>,
    request: Request<Body>,
) -> Result<Response<Incoming>, String> {
    client.request(request).await.map_err(|error| error_chain(&error))
}

/// Formats an error with its causes, which hyper's own message omits.
fn error_chain(error: &Error) -> String {
    let mut text = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(inner) = cause {
        text.push_str(": ");
        text.push_str(&inner.to_string());
        cause = inner.source();
    }
    text
}

/// Returns `host:port` of a server behind the Service.
pub(super) fn endpoint(view: &View, service: &ServiceRef) -> Result<String, Status> {
    let (host, port) = service_host(view, &service.namespace, &service.name, service.port)?;
    Ok(authority(&host, port))
}

fn connector(
    address: &Address,
    identity: Arc<dyn ResolvesClientCert>,
    agents: Arc<Agents>,
    store: Arc<Store>,
) -> Result<Connector, String> {
    let builder = match address.insecure {
        true => https::config_without_verification(),
        false => https::config_with_roots(
            Roots::from_pem_or_machine(&address.ca_bundle).map_err(|why| format!("caBundle: {why}"))?,
        ),
    };
    let mut config = builder.with_client_cert_resolver(identity);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let name = format!("{}.{}.svc", address.service.name, address.service.namespace);
    let name = ServerName::try_from(name).map_err(|e| e.to_string())?;
    Ok(Connector {
        tls: TlsConnector::from(Arc::new(config)),
        name,
        agents,
        store,
        service: address.service.clone(),
    })
}

/// Connects to the endpoint in a URI and verifies that its certificate is for the Service.
#[derive(Clone)]
pub(super) struct Connector {
    tls: TlsConnector,
    name: ServerName<'static>,
    agents: Arc<Agents>,
    store: Arc<Store>,
    service: ServiceRef,
}

impl tower::Service<Uri> for Connector {
    type Response = TlsConnection;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TlsConnection>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Connector { tls, name, agents, store, service } = self.clone();
        Box::pin(async move {
            let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
            let port = uri.port_u16().unwrap_or(443);
            let view = store.local_view().await.map_err(|status| io::Error::other(status.message))?;
            let node = node_of_endpoint(&view, &service.namespace, &service.name, host);
            drop(view);
            let stream = with_timeout(agents.dial(host, port, node.as_deref()), "connect").await?;
            Ok(TlsConnection(TokioIo::new(with_timeout(tls.connect(name, stream), "TLS handshake").await?)))
        })
    }
}

async fn with_timeout<T>(work: impl Future<Output = io::Result<T>>, what: &str) -> io::Result<T> {
    match tokio::time::timeout(CONNECT_TIMEOUT, work).await {
        Ok(outcome) => outcome,
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, format!("{what}: i/o timeout"))),
    }
}

/// A TLS connection to a backend.
pub(super) struct TlsConnection(TokioIo<TlsStream<Box<dyn Stream>>>);

impl Connection for TlsConnection {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Read for TlsConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, into)
    }
}

impl Write for TlsConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
