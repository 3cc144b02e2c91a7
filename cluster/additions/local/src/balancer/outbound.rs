//! The one way out of a local cluster: connections that the balancer opens on the host, as any program of the user would.
//!
//! Invariant: at any address, the host is reached only at the allowed ports, and at those of the registries that the user has named.

use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::{BoxFuture, FutureExt};
use https::{Stream, Url, dial};
use hyper::body::Incoming;
use hyper::header::{HOST, PROXY_AUTHORIZATION};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use host::user_settings::{UserSettings, registries};

/// Name under which the cluster reaches the allowed ports of the host's loopback address.
pub const HOST_NAME: &str = "host.trireme.internal";
/// Less than the time for which a node waits, so that its event has the reason.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
/// Ends a connection whose request is lost in a change of network. The kernel would repeat it for 15 minutes.
const UNACKNOWLEDGED_TIMEOUT_MS: u32 = 30_000;

/// Options that `trireme local up` passes to its balancer.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct Outbound {
    /// File with the proxy settings of the cluster's user.
    #[arg(long, value_name = "FILE", hide = true)]
    pub user_settings: Option<PathBuf>,
    /// Relay the connections and queries of pods to outside networks.
    #[arg(long, hide = true)]
    pub egress: bool,
    /// Ports of the host that the cluster may reach.
    #[arg(long, value_name = "PORT", hide = true)]
    pub allow_host_port: Vec<u16>,
    /// Port of the cluster's own registry.
    #[arg(skip)]
    pub registry_port: Option<u16>,
}

/// A proxy, and the words that name it in errors.
pub struct Proxy {
    url: Url,
    pub description: String,
}

impl Outbound {
    /// Returns the proxy that the user has for a URL now.
    pub fn proxy(&self, url: &Url) -> Result<Option<Proxy>> {
        let Some(path) = self.user_settings.as_ref().filter(|_| url.host_str() != Some(HOST_NAME)) else {
            return Ok(None);
        };
        let describe = |(url, source): (Url, String)| Proxy {
            description: format!("the proxy {} from {source}", url.origin().ascii_serialization()),
            url,
        };
        Ok(UserSettings::read(path)?.proxy(url)?.map(describe))
    }

    /// Like [`Outbound::proxy`], but fails for an address that is closed: the proxy may run on the host.
    fn proxy_if_open(&self, url: &Url) -> Result<Option<Proxy>> {
        let proxy = self.proxy(url)?;
        if let (Some(_), Ok(address)) =
            (&proxy, url.host_str().unwrap_or_default().trim_matches(['[', ']']).parse())
        {
            self.check_open(url, address)?;
        }
        Ok(proxy)
    }

    /// Fails if the server of a URL is at an address and port to which the cluster has no access.
    fn check_open(&self, url: &Url, address: IpAddr) -> Result<()> {
        let port = url.port_or_known_default().unwrap_or_default();
        let is_named = || {
            let settings = self.user_settings.as_deref().and_then(|path| UserSettings::read(path).ok());
            settings.is_some_and(|settings| registries::is_named(&settings, url))
        };
        if is_of_host(address) {
            let is_registry = self.registry_port == Some(port) && address.is_loopback();
            ensure!(
                self.allow_host_port.contains(&port) || is_registry || is_named(),
                "port {port} of the host is closed: `trireme local up --allow-host-port {port}` opens it"
            );
        } else {
            ensure!(
                https::is_remote(address) || is_named(),
                "{address} is a link-local address or a metadata service"
            );
        }
        Ok(())
    }

    /// Connects to the server of a URL, in a tunnel if the user has a proxy for it. `address` replaces the lookup of its name.
    pub async fn connect(&self, url: &Url, address: Option<IpAddr>) -> Result<Box<dyn Stream>> {
        let Some(proxy) = self.proxy_if_open(url)? else { return self.connect_directly(url, address).await };
        let tunnel = within_limit(async { Ok(dial::open_tunnel(&proxy.url, &target(url)).await?) });
        tunnel.await.with_context(|| format!("connect to {} through {}", target(url), proxy.description))
    }

    /// Sends a request for a plain HTTP URL, to the user's proxy if there is one for it.
    pub async fn send(
        &self,
        url: &Url,
        address: Option<IpAddr>,
        mut request: Request<Incoming>,
    ) -> Result<Response<Incoming>> {
        let authority = url.port().map_or(url.host_str().unwrap_or_default().to_owned(), |_| target(url));
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str()).to_owned();
        request.headers_mut().remove(PROXY_AUTHORIZATION);
        request.headers_mut().entry(HOST).or_insert(authority.parse()?);
        let stream = match self.proxy_if_open(url)? {
            Some(proxy) => {
                ensure!(
                    request.method() != Method::TRACE,
                    "TRACE is refused: it would show the proxy's password"
                );
                *request.uri_mut() = format!("http://{authority}{path}").parse()?;
                let login = dial::proxy_authorization(&proxy.url);
                request.headers_mut().extend(login.map(|value| (PROXY_AUTHORIZATION, value)));
                let stream = within_limit(async { Ok(dial::connect_to_proxy(&proxy.url).await?) }).await;
                stream.with_context(|| format!("connect to {}", proxy.description))?
            }
            None => {
                *request.uri_mut() = path.parse()?;
                self.connect_directly(url, address).await?
            }
        };
        let mut builder = hyper::client::conn::http1::Builder::new();
        let (mut sender, connection) =
            builder.title_case_headers(true).handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection.with_upgrades());
        let client = hyper::upgrade::on(&mut request);
        let sent = sender.send_request(request).await;
        let mut response = sent.with_context(|| format!("send the request to {authority}"))?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let server = hyper::upgrade::on(&mut response);
            tokio::spawn(async move { join(client, TokioIo::new(server.await.ok()?)).await });
        }
        Ok(response)
    }

    async fn connect_directly(&self, url: &Url, address: Option<IpAddr>) -> Result<Box<dyn Stream>> {
        let port = url.port_or_known_default().unwrap_or_default();
        let connect = async {
            let addresses: Vec<IpAddr> = match (address, url.host_str().unwrap_or_default()) {
                (Some(address), _) => vec![address],
                // A minimal machine has no `/etc/hosts`.
                (None, HOST_NAME | "localhost") => vec![[127, 0, 0, 1].into(), Ipv6Addr::LOCALHOST.into()],
                (None, name) => tokio::net::lookup_host((name.trim_matches(['[', ']']), port))
                    .await?
                    .map(|found| found.ip())
                    .collect(),
            };
            addresses.iter().try_for_each(|address| self.check_open(url, *address))?;
            // A second lookup could return other addresses than the checked ones.
            Ok(dial::race(attempts(&addresses, port)).await?)
        };
        let stream = within_limit(connect).await;
        let stream = stream.with_context(|| format!("connect to {}", target(url)))?;
        rustix::net::sockopt::set_tcp_user_timeout(&stream, UNACKNOWLEDGED_TIMEOUT_MS)?;
        Ok(Box::new(stream))
    }
}

/// Returns a race of connections for each address family, first that of the first address.
fn attempts(addresses: &[IpAddr], port: u16) -> Vec<BoxFuture<'static, std::io::Result<TcpStream>>> {
    let attempt = |address: IpAddr| async move { dial::connect(&address.to_string(), port).await }.boxed();
    let (preferred, others): (Vec<IpAddr>, Vec<IpAddr>) =
        addresses.iter().partition(|address| address.is_ipv4() == addresses[0].is_ipv4());
    let families = [preferred, others].into_iter().filter(|family| !family.is_empty());
    families.map(|family| dial::race(family.into_iter().map(attempt).collect()).boxed()).collect()
}

/// Returns whether the host has this address now, or whether that is unknown. Sends no packet.
pub fn is_of_host(address: IpAddr) -> bool {
    let address = address.to_canonical();
    // With `ip_nonlocal_bind`, any address can be bound. IPv4 then has no route from it, and IPv6 prefers another source.
    let source = if address.is_ipv4() { address } else { Ipv6Addr::UNSPECIFIED.into() };
    let routed = UdpSocket::bind((source, 0))
        .and_then(|socket| socket.connect((address, 9)).and_then(|()| socket.local_addr()));
    match routed {
        _ if address.is_loopback() || address.is_unspecified() => true,
        Ok(found) => found.ip() == address,
        Err(error) => matches!(
            error.raw_os_error(),
            Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM | libc::ENOBUFS | libc::EADDRINUSE)
        ),
    }
}

/// Relays between a client whose connection is being upgraded and a server, until one closes.
pub async fn join(client: hyper::upgrade::OnUpgrade, mut server: impl Stream) -> Option<(u64, u64)> {
    tokio::io::copy_bidirectional(&mut TokioIo::new(client.await.ok()?), &mut server).await.ok()
}

fn target(url: &Url) -> String {
    format!("{}:{}", url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or_default())
}

async fn within_limit<T>(connect: impl Future<Output = Result<T>>) -> Result<T> {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, connect).await.ok();
    connected.with_context(|| format!("no response within {} s", CONNECT_TIMEOUT.as_secs()))?
}
