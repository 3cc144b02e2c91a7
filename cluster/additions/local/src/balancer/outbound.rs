//! The one way out of a local cluster: connections that the balancer opens on the host, as any program of the user would.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use https::{Stream, Url, dial};
use hyper::body::Incoming;
use hyper::header::{HOST, PROXY_AUTHORIZATION};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;

use host::user_settings::UserSettings;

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
    /// Ports of the host's loopback address that the cluster may reach.
    #[arg(long, value_name = "PORT", hide = true)]
    pub allow_host_port: Vec<u16>,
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

    /// Connects to the server of a URL, in a tunnel if the user has a proxy for it. `address` replaces the lookup of its name.
    pub async fn connect(&self, url: &Url, address: Option<IpAddr>) -> Result<Box<dyn Stream>> {
        let Some(proxy) = self.proxy(url)? else { return self.connect_directly(url, address).await };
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
        let stream = match self.proxy(url)? {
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
        let host = match (address, url.host_str().unwrap_or_default()) {
            (Some(address), _) => address.to_string(),
            (None, HOST_NAME) => {
                let advice = "`trireme local up --allow-host-port` opens it";
                ensure!(self.allow_host_port.contains(&port), "port {port} of the host is closed: {advice}");
                "localhost".to_owned()
            }
            (None, name) => name.trim_matches(['[', ']']).to_owned(),
        };
        let stream = within_limit(async { Ok(dial::connect(&host, port).await?) }).await;
        let stream = stream.with_context(|| format!("connect to {}", target(url)))?;
        rustix::net::sockopt::set_tcp_user_timeout(&stream, UNACKNOWLEDGED_TIMEOUT_MS)?;
        Ok(Box::new(stream))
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
