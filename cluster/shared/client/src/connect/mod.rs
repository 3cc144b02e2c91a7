//! API clients: over TLS to one of several servers, or in the same process.
//!
//! `transport`: failover and detour; `connection`, `stream`: one connection; `duplex`: a request that stays open in both directions;
//! `controller_clients`: clients that name a controller; `resume`, `watch_batch`: watches on a new connection

pub(crate) mod connection;
pub(crate) mod controller_clients;
pub(crate) mod duplex;
mod resume;
pub(crate) mod stream;
mod transport;
mod watch_batch;

use base::Secret;
use connection::{Detour, FAST_PINGS, QUEUED_STAGGER, SLOW_PINGS, SLOW_STAGGER, STAGGER, Server, Target};
use http::{HeaderValue, Request, Response, Uri};
use kube::client::Body;
use resume::ResumeOrder;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use std::{fmt, io, sync::Arc, time::Duration};
use tokio::{net::TcpStream, sync::watch};
use tokio_rustls::TlsConnector;
use tower::{BoxError, Service};
use transport::Transport;

/// Port of an API server whose URL has none.
const DEFAULT_PORT: u16 = 443;

/// Addresses of a cluster's API servers and the credentials for them.
#[derive(Clone, Debug, Default)]
pub struct Endpoints {
    /// `https://host:port` of every server, in order of preference.
    pub urls: Vec<String>,
    /// CA certificates (one or more) that sign the servers' certificates, as PEM.
    pub ca_pem: String,
    /// Client certificate (chain) and private key, as PEM.
    pub identity: Option<(String, Secret)>,
    /// Bearer token, sent with every request.
    pub token: Option<Secret>,
    pub trust: Trust,
    /// The servers have so many clients that frequent pings would be most of their work. A server that hangs is then noticed
    /// later, unless the caller limits the time of its requests. A slow server also gets more time before the next is dialed.
    pub has_slow_pings: bool,
    /// Time for which a watch waits before it resumes on a new connection; a third of it for pods and
    /// EndpointSlices. Other requests connect at once.
    pub resume_delay: Duration,
}

/// Certificates that servers may have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Trust {
    /// Those of [`Endpoints::ca_pem`].
    #[default]
    Ca,
    /// The same, whatever their dates. Nodes use it, whose clocks may differ from those of their servers by years.
    CaAtAnyTime,
    MachineCas,
    /// `insecure-skip-tls-verify` of a kubeconfig.
    Anyone,
}

/// Error of creating a client from [`Endpoints`].
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The list of servers is empty.
    #[error("no server given: name at least one https://HOST:PORT")]
    NoServer,
    /// One of the servers is not an `https://HOST[:PORT]` URL.
    #[error("server {url:?} is not an https://HOST:PORT address")]
    BadUrl { url: String },
    /// The CA certificate is not PEM, or the text contains no certificate.
    #[error("invalid CA certificate: {0}")]
    BadCa(String),
    /// The client certificate or its key is not usable.
    #[error("invalid client certificate or key: {0}")]
    BadIdentity(String),
    /// The token contains bytes that are invalid in an HTTP header.
    #[error("the token contains bytes that are invalid in an HTTP header")]
    BadToken,
}

/// Returns a client that speaks HTTP/2 over TLS to the first server that answers, keeps using it, and switches to
/// another server when it stops answering (about a second for a server that vanished without closing its
/// connections). Connects lazily; must be called within a tokio runtime.
///
/// A read in flight when its server dies is retried on another server. A write is retried only if it was certainly
/// not sent; otherwise it fails and the caller decides whether to retry. Watches started through [`crate::Cache`]
/// resume automatically.
pub fn connect(endpoints: Endpoints) -> Result<kube::Client, ConnectError> {
    Ok(in_process(ResumeOrder::new(transport(&endpoints, Route::default(), Purpose::General)?)))
}

/// Use of a client's connection.
#[derive(Clone, Copy)]
enum Purpose {
    General,
    Node,
    NodeWithoutPings,
    Heartbeats,
}

impl Purpose {
    /// Returns the name that the client offers beside HTTP/2 (ALPN). No server selects it, but it chooses its threads by it.
    fn protocol_hint(self) -> Option<&'static str> {
        match self {
            Purpose::General => None,
            Purpose::Node | Purpose::NodeWithoutPings => Some("trireme-node"),
            Purpose::Heartbeats => Some("trireme-heartbeats"),
        }
    }
}

/// Route of a node's client to the servers.
#[derive(Clone, Default)]
pub struct Route {
    /// Name that every server's certificate must have, whatever address the server is reached at.
    pub server_name: Option<&'static str>,
    /// Alternative route if no server can be reached directly; needs `server_name`.
    pub detour: Option<Arc<dyn Detour>>,
}

/// Servers of a client created by [`connect_live`].
#[derive(Clone)]
pub struct Servers {
    transport: Transport,
    endpoints: watch::Receiver<Endpoints>,
    route: Route,
}

impl Servers {
    /// Opens a TCP connection to the server that the client uses, or else to the first that answers.
    ///
    /// # Errors
    /// No server can be reached directly.
    pub async fn open(&self) -> io::Result<TcpStream> {
        self.transport.tcp().await
    }

    /// Returns whether the client's last connection was direct, without a detour.
    pub fn is_direct(&self) -> bool {
        self.transport.is_direct()
    }

    /// See [`Endpoints::has_slow_pings`].
    pub fn have_many_clients(&self) -> bool {
        self.endpoints.borrow().has_slow_pings
    }

    /// Returns `HOST:PORT` of the server that the client is connected to directly.
    pub fn current(&self) -> Option<String> {
        self.transport.server().map(|server| server.to_string())
    }

    /// Closes the client's connection, with all its watches. The next one goes to another server if one answers.
    pub fn switch(&self) {
        self.transport.leave();
    }

    /// Returns a second client for the same servers, with its own connection, whose tasks run in the current runtime.
    /// It sends no keepalive pings: the caller limits the time of its requests, and calls [`Servers::switch`].
    ///
    /// # Errors
    /// The current servers or credentials are invalid.
    pub fn connect_separately(&self) -> Result<(kube::Client, Servers), ConnectError> {
        follow(self.endpoints.clone(), self.route.clone(), Purpose::NodeWithoutPings)
    }

    /// Like [`Servers::connect_separately`]. The server handles this connection on its thread for heartbeats.
    ///
    /// # Errors
    /// The current servers or credentials are invalid.
    pub fn connect_for_heartbeats(&self) -> Result<(kube::Client, Servers), ConnectError> {
        follow(self.endpoints.clone(), self.route.clone(), Purpose::Heartbeats)
    }

    /// Returns a further client like the first one, for watches that do not fit on its connection.
    ///
    /// # Errors
    /// The current servers or credentials are invalid.
    pub fn connect_more(&self) -> Result<kube::Client, ConnectError> {
        Ok(follow(self.endpoints.clone(), self.route.clone(), Purpose::Node)?.0)
    }
}

impl fmt::Debug for Servers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Servers")
    }
}

fn transport(endpoints: &Endpoints, route: Route, purpose: Purpose) -> Result<Transport, ConnectError> {
    let authorization = match &endpoints.token {
        None => None,
        Some(token) => {
            let mut value = HeaderValue::from_str(&format!("Bearer {}", token.expose()))
                .map_err(|_| ConnectError::BadToken)?;
            value.set_sensitive(true);
            Some(value)
        }
    };
    Ok(Transport::new(target(endpoints, route.server_name, purpose)?, authorization, route.detour))
}

fn target(
    endpoints: &Endpoints,
    server_name: Option<&'static str>,
    purpose: Purpose,
) -> Result<Target, ConnectError> {
    if endpoints.urls.is_empty() {
        return Err(ConnectError::NoServer);
    }
    let servers =
        endpoints.urls.iter().map(|url| server(url).map(Arc::new)).collect::<Result<Vec<_>, _>>()?;
    let name = |name: &'static str| {
        ServerName::try_from(name).map_err(|_| ConnectError::BadUrl { url: name.to_owned() })
    };
    let mut tls = tls_config(endpoints)?;
    tls.alpn_protocols.extend(purpose.protocol_hint().map(Vec::from));
    let has_pings = matches!(purpose, Purpose::General | Purpose::Node);
    let pings = has_pings.then_some(if endpoints.has_slow_pings { SLOW_PINGS } else { FAST_PINGS });
    Ok(Target {
        servers,
        tls: TlsConnector::from(Arc::new(tls)),
        server_name: server_name.map(name).transpose()?,
        pings,
        stagger: match purpose {
            _ if !endpoints.has_slow_pings => STAGGER,
            Purpose::Node => QUEUED_STAGGER,
            _ => SLOW_STAGGER,
        },
        resume_delay: endpoints.resume_delay,
    })
}

/// Like [`connect`], but servers and credentials may change while the client is in use. After a change of
/// credentials or pings new requests use a new connection; requests and watches on the old one finish normally, but
/// get only 20 s if the pings have changed. A change of servers interrupts nothing. The bearer token does not change.
pub fn connect_live(
    endpoints: watch::Receiver<Endpoints>,
    route: Route,
) -> Result<(kube::Client, Servers), ConnectError> {
    follow(endpoints, route, Purpose::Node)
}

fn follow(
    mut endpoints: watch::Receiver<Endpoints>,
    route: Route,
    purpose: Purpose,
) -> Result<(kube::Client, Servers), ConnectError> {
    let server_name = route.server_name;
    let mut used = endpoints.borrow_and_update().clone();
    let transport = transport(&used, route.clone(), purpose)?;
    let servers = Servers { transport: transport.clone(), endpoints: endpoints.clone(), route };
    let follower = transport.clone();
    tokio::spawn(async move {
        while endpoints.changed().await.is_ok() {
            let now = endpoints.borrow_and_update().clone();
            match target(&now, server_name, purpose) {
                Ok(target) => {
                    let is_new = (&now.ca_pem, &now.identity) != (&used.ca_pem, &used.identity);
                    follower.update_target(target, is_new);
                    used = now;
                }
                Err(error) => tracing::error!(%error, "cannot use the new servers or credentials"),
            }
        }
    });
    Ok((in_process(ResumeOrder::new(transport)), servers))
}

/// Returns the same client type over a service in this process. Must be called within a tokio runtime.
pub fn in_process<S, B>(service: S) -> kube::Client
where
    S: Service<Request<Body>, Response = Response<B>> + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Into<BoxError>,
    B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    kube::Client::new(service, "default")
}

fn server(url: &str) -> Result<Server, ConnectError> {
    let bad = || ConnectError::BadUrl { url: url.to_owned() };
    let uri: Uri = url.parse().map_err(|_| bad())?;
    if uri.scheme_str() != Some("https") || !matches!(uri.path(), "" | "/") {
        return Err(bad());
    }
    let authority = uri.authority().ok_or_else(bad)?.clone();
    let host = authority.host().trim_start_matches('[').trim_end_matches(']').to_owned();
    let name = ServerName::try_from(host.clone()).map_err(|_| bad())?;
    let port = authority.port_u16().unwrap_or(DEFAULT_PORT);
    Ok(Server { host, port, name, authority })
}

/// Returns the TLS settings of a client with these credentials, for HTTP/2.
pub fn tls_config(endpoints: &Endpoints) -> Result<ClientConfig, ConnectError> {
    let builder = match endpoints.trust {
        Trust::Ca | Trust::CaAtAnyTime => {
            let roots = https::Roots::from_pem(endpoints.ca_pem.as_bytes());
            let roots = roots.map_err(|_| ConnectError::BadCa("it contains no PEM certificate".into()))?;
            https::config_with_roots(if endpoints.trust == Trust::Ca {
                roots.valid_early()
            } else {
                roots.at_any_time()
            })
        }
        Trust::MachineCas => https::config_with_roots(https::Roots::machine()),
        Trust::Anyone => https::config_without_verification(),
    };
    let identity =
        endpoints.identity.as_ref().map(|(chain, key)| (chain.as_bytes(), key.expose().as_bytes()));
    let mut config = https::with_identity(builder, identity).map_err(ConnectError::BadIdentity)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}
