//! Sends the requests of a client through the layers of `kube`, and renews its credentials.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use futures::FutureExt;
use http::header::{ACCEPT_ENCODING, AUTHORIZATION, UPGRADE, USER_AGENT};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, combinators::UnsyncBoxBody};
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kube::client::{AuthError, Body, ConfigExt};
use rustls::ClientConfig;
use rustls::pki_types::UnixTime;
use rustls::sign::CertifiedKey;
use tokio::sync::Mutex;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, ServiceBuilder, ServiceExt, service_fn};
use tower_http::decompression::DecompressionLayer;

use crate::Cluster;
use crate::dial::Dialer;
use crate::plugin::{self, Credentials};

/// HTTP/2 pings find a server that hangs. Their answer can wait for seconds behind a large list.
const PING_INTERVAL: Duration = Duration::from_secs(2);
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of times that a read is repeated after its connection has broken.
const READ_RETRIES: u32 = 2;

type Reply = Response<UnsyncBoxBody<bytes::Bytes, BoxError>>;

impl Cluster {
    /// Returns a client that connects on its first request. Runs the credential plugin, which may ask the user on the terminal.
    /// Must be called within a tokio runtime.
    pub fn client(&self, user_agent: &str) -> Result<kube::Client> {
        Ok(Sender::new(self.clone(), user_agent.parse()?)?.into_client())
    }
}

/// The connections for one set of credentials.
struct Session {
    service: BoxCloneSyncService<Request<Body>, Reply, BoxError>,
    plugin_certificate: Option<Arc<CertifiedKey>>,
}

struct Sender {
    cluster: Cluster,
    user_agent: HeaderValue,
    session: Mutex<Arc<Session>>,
}

impl Sender {
    fn new(cluster: Cluster, user_agent: HeaderValue) -> Result<Self> {
        let session = Session::new(&cluster, &user_agent)?;
        Ok(Self { cluster, user_agent, session: Mutex::new(Arc::new(session)) })
    }

    fn into_client(self) -> kube::Client {
        let sender = Arc::new(self);
        kube::Client::new(service_fn(move |request| sender.clone().send(request).boxed()), "default")
    }

    async fn send(self: Arc<Self>, request: Request<Body>) -> Result<Reply, BoxError> {
        let (mut head, body) = request.into_parts();
        let body = body.collect_bytes().await?;
        if is_watch(&head.uri) {
            // Kubernetes 1.37 compresses each event by itself, and the decoder ends after the first.
            head.headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        }
        let mut session = self.session.lock().await.clone();
        if session.has_expired() {
            session = self.renew(&session).await?;
        }
        let mut may_renew = self.cluster.user.is_renewable();
        let mut retries = if matches!(head.method, Method::GET | Method::HEAD) { READ_RETRIES } else { 0 };
        loop {
            let request = Request::from_parts(head.clone(), Body::from(body.clone()));
            match session.service.clone().oneshot(request).await {
                Ok(reply) if reply.status() == StatusCode::UNAUTHORIZED && may_renew => {
                    may_renew = false;
                    session = self.renew(&session).await?;
                }
                Err(error) if is_broken_connection(&error) && retries > 0 => retries -= 1,
                result => return result.map_err(|error| describe(error, &self.cluster.url)),
            }
        }
    }

    /// Reads the credentials again, unless another request has replaced `stale` already.
    async fn renew(self: &Arc<Self>, stale: &Arc<Session>) -> Result<Arc<Session>, BoxError> {
        let mut session = self.session.lock().await;
        if Arc::ptr_eq(&session, stale) {
            let sender = self.clone();
            let renewed =
                tokio::task::spawn_blocking(move || Session::new(&sender.cluster, &sender.user_agent));
            *session = Arc::new(renewed.await?.map_err(|error| format!("{error:#}"))?);
        }
        Ok(session.clone())
    }
}

impl Session {
    fn new(cluster: &Cluster, user_agent: &HeaderValue) -> Result<Self> {
        let url = cluster.url.parse().context("the server of the kubeconfig is not a URL")?;
        let mut config = kube::Config::new(url);
        config.auth_info = cluster.user.auth_info()?;
        config.headers.push((USER_AGENT, user_agent.clone()));
        let headers = config.extra_headers_layer();
        let headers = headers.context("as, as-uid, as-groups or as-user-extra has a control character")?;
        let mut tls = tls_config(cluster)?;
        let mut plugin_certificate = None;
        let authorization = match &config.auth_info.exec {
            None => config.auth_layer()?,
            Some(exec) => match plugin::run(&config, exec)? {
                Credentials::Token(layer) => Some(layer),
                Credentials::Certificate(certificate) => {
                    plugin_certificate = certificate.resolve(&[], &[]);
                    tls.client_auth_cert_resolver = certificate;
                    None
                }
            },
        };
        let routes = cluster.routes.clone();
        let dialer = Dialer { routes, tls, has_plugin_certificate: plugin_certificate.is_some() };
        let service = ServiceBuilder::new()
            .layer(config.base_uri_layer())
            .layer(DecompressionLayer::new().gzip(cluster.wants_compression))
            .option_layer(authorization)
            .layer(headers)
            .service(transport(dialer))
            .map_response(|response| response.map(BodyExt::boxed_unsync));
        Ok(Self { service: BoxCloneSyncService::new(service), plugin_certificate })
    }

    fn has_expired(&self) -> bool {
        let leaf = self.plugin_certificate.as_ref().and_then(|certificate| certificate.cert.first());
        leaf.is_some_and(|leaf| https::verify_dates(leaf, UnixTime::now()).is_err())
    }
}

fn tls_config(cluster: &Cluster) -> Result<ClientConfig> {
    let keys = client::Endpoints {
        trust: cluster.trust,
        ca_pem: cluster.ca_pem.clone().unwrap_or_default(),
        identity: cluster.user.certificate.clone(),
        ..Default::default()
    };
    client::tls_config(&keys).map_err(|error| match error {
        client::ConnectError::BadCa(_) => anyhow!("certificate-authority: {error}"),
        _ => anyhow!("client-certificate or client-key: {error}"),
    })
}

/// Returns a service that uses HTTP/2 where the server has it, and HTTP/1.1 for upgrades such as WebSockets.
fn transport(
    dialer: Dialer,
) -> BoxCloneSyncService<Request<Body>, Response<hyper::body::Incoming>, BoxError> {
    let pool = |protocols: &[&str]| {
        let mut dialer = dialer.clone();
        dialer.tls.alpn_protocols = protocols.iter().copied().map(Vec::from).collect();
        legacy::Client::builder(TokioExecutor::new())
            .timer(TokioTimer::new())
            .http2_keep_alive_interval(PING_INTERVAL)
            .http2_keep_alive_timeout(PING_TIMEOUT)
            .build(service_fn(move |_: http::Uri| dialer.clone().connect().boxed()))
    };
    let (for_requests, for_upgrades) = (pool(&["h2", "http/1.1"]), pool(&["http/1.1"]));
    BoxCloneSyncService::new(service_fn(move |request: Request<Body>| {
        let pool =
            if request.headers().contains_key(UPGRADE) { &for_upgrades } else { &for_requests }.clone();
        async move {
            // The server would take the request for an anonymous one.
            if request.headers().get(AUTHORIZATION).is_some_and(|value| value == "Bearer ") {
                return Err("the credential plugin (exec) returned an empty token".into());
            }
            Ok(pool.request(request).await?)
        }
    }))
}

fn is_watch(uri: &http::Uri) -> bool {
    uri.query().unwrap_or_default().split('&').any(|parameter| matches!(parameter, "watch=true" | "watch=1"))
}

fn is_broken_connection(error: &BoxError) -> bool {
    error.downcast_ref::<legacy::Error>().is_some_and(|error| !error.is_connect())
}

/// Puts the causes into the message, because callers show only that.
fn describe(error: BoxError, url: &str) -> BoxError {
    if let Some(error) = error.downcast_ref::<AuthError>() {
        return format!("run the credential plugin (exec) again: {}", plugin::describe(error, None)).into();
    }
    match (error.downcast_ref::<legacy::Error>(), error.source()) {
        (Some(failure), Some(cause)) if failure.is_connect() => {
            format!("cannot reach any API server: {cause}").into()
        }
        (Some(_), Some(cause)) => format!("connection to {url} failed: {}", https::explain(cause)).into(),
        _ => error,
    }
}
