//! Opens connections to the first server that answers, and verifies certificates by the rules of Go.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::Uri;
use https::Url;
use hyper_rustls::MaybeHttpsStream;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::ServerName;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tower::{BoxError, ServiceExt, service_fn};

use crate::route::Route;

/// Time limit for one server, with name resolution, proxy and TLS.
const TIMEOUT: Duration = Duration::from_secs(10);
const SOCKS_PORT: u16 = 1080;

/// Connection to a server or to its proxy. Only the latter has TLS.
type Hop = MaybeHttpsStream<TokioIo<TcpStream>>;

#[derive(Clone)]
pub(crate) struct Dialer {
    pub routes: Vec<Route>,
    pub tls: ClientConfig,
    /// The client certificate is that of a plugin. `kube` drops a token that the plugin returns beside it, so a server that asks
    /// for no certificate could see another user than from kubectl.
    pub has_plugin_certificate: bool,
}

impl Dialer {
    pub async fn connect(self) -> io::Result<MaybeHttpsStream<Hop>> {
        https::dial::race(self.routes.iter().map(|route| self.attempt(route)).collect()).await
    }

    async fn attempt(&self, route: &Route) -> io::Result<MaybeHttpsStream<Hop>> {
        let reason = match tokio::time::timeout(TIMEOUT, self.open(route)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => https::explain(&*error),
            Err(_) => "timeout".to_owned(),
        };
        let proxy = route.proxy.as_ref();
        let through = proxy.map(|proxy| format!(" through {} ({})", address(&proxy.url), proxy.setting));
        Err(io::Error::other(format!("{}{}: {reason}", address(&route.server), through.unwrap_or_default())))
    }

    async fn open(&self, route: &Route) -> Result<MaybeHttpsStream<Hop>, BoxError> {
        let hop = match &route.proxy {
            Some(proxy) => self.tunnel(&proxy.url, route).await?,
            None => Hop::Http(connect_tcp(&route.server).await?),
        };
        if route.server.scheme() == "http" {
            return Ok(MaybeHttpsStream::Http(hop));
        }
        let mut tls = self.tls.clone();
        let certificate = Arc::new(Offered(tls.client_auth_cert_resolver, AtomicBool::new(false)));
        tls.client_auth_cert_resolver = certificate.clone();
        // In a resumed session, the server does not ask for the certificate.
        tls.resumption = Resumption::disabled();
        let name = server_name(route, &route.server)?;
        let stream = TlsConnector::from(Arc::new(tls)).connect(name, TokioIo::new(hop)).await?;
        if self.has_plugin_certificate && !certificate.1.load(Ordering::Relaxed) {
            return Err("it takes no client certificate, but the credential plugin (exec) returns one".into());
        }
        Ok(stream.into())
    }

    /// Connects through a proxy. As in kubectl, the cluster's TLS settings apply to an HTTPS proxy, too.
    async fn tunnel(&self, proxy: &Url, route: &Route) -> Result<Hop, BoxError> {
        let tcp = connect_tcp(proxy).await?;
        let hop = if proxy.scheme() == "https" {
            let mut tls = self.tls.clone();
            tls.alpn_protocols.clear();
            let name = server_name(route, proxy)?;
            TlsConnector::from(Arc::new(tls)).connect(name, TokioIo::new(tcp)).await?.into()
        } else {
            Hop::Http(tcp)
        };
        let mut hop = Some(hop);
        let connected = service_fn(move |_: Uri| {
            std::future::ready(hop.take().ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)))
        });
        let target: Uri = address(&route.server).parse()?;
        if proxy.scheme().starts_with("socks") {
            let mut socks = SocksV5::new(Uri::default(), connected);
            if !proxy.username().is_empty() {
                let [user, password] = [proxy.username(), proxy.password().unwrap_or_default()]
                    .map(|text| percent_decode_str(text).decode_utf8_lossy().into_owned());
                socks = socks.with_auth(user, password);
            }
            return Ok(socks.oneshot(target).await?);
        }
        let mut tunnel = Tunnel::new(Uri::default(), connected);
        if let Some(login) = https::dial::proxy_authorization(proxy) {
            tunnel = tunnel.with_auth(login);
        }
        Ok(tunnel.oneshot(target).await?)
    }
}

fn host(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

fn port(url: &Url) -> u16 {
    url.port_or_known_default().unwrap_or(SOCKS_PORT)
}

fn address(url: &Url) -> String {
    https::authority(host(url), port(url))
}

async fn connect_tcp(url: &Url) -> io::Result<TokioIo<TcpStream>> {
    https::dial::connect(host(url), port(url)).await.map(TokioIo::new)
}

fn server_name(route: &Route, peer: &Url) -> Result<ServerName<'static>, BoxError> {
    let name = route.tls_server_name.as_deref().unwrap_or(host(peer));
    let invalid =
        |_| format!("{name:?} is not the name of a server: check server and tls-server-name").into();
    ServerName::try_from(name.to_owned()).map_err(invalid)
}

/// A client certificate, and whether the server has asked for it.
#[derive(Debug)]
struct Offered(Arc<dyn ResolvesClientCert>, AtomicBool);

impl ResolvesClientCert for Offered {
    fn resolve(&self, issuers: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.1.store(true, Ordering::Relaxed);
        self.0.resolve(issuers, schemes)
    }

    fn has_certs(&self) -> bool {
        self.0.has_certs()
    }
}
