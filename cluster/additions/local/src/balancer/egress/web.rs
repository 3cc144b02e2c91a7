//! Sends the HTTP and HTTPS of pods through the user's proxy, which pods need not know.
//!
//! Proxies and their exceptions go by names. The name comes from the header `Host`, or from the start of the TLS handshake.

use std::net::{IpAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use https::Url;
use hyper::body::Incoming;
use hyper::{Request, header};
use hyper_util::rt::TokioIo;
use rustls::server::Acceptor;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::balancer::gateway;
use crate::balancer::outbound::Outbound;
use host::http_server;

/// Time after which a silent client is taken for one of another protocol.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns whether the user has a proxy for connections to this address. Those to private networks are always direct.
pub fn may_use_proxy(outbound: &Outbound, target: SocketAddrV4) -> bool {
    let scheme = match target.port() {
        80 => "http",
        443 => "https",
        _ => return false,
    };
    let [first, second, ..] = target.ip().octets();
    // VPNs such as Tailscale use the shared address space, 100.64.0.0/10.
    let is_private = target.ip().is_private() || (first == 100 && second >> 6 == 1);
    let url = Url::parse(&format!("{scheme}://{}", target.ip()));
    !is_private && url.is_ok_and(|url| matches!(outbound.proxy(&url), Ok(Some(_))))
}

/// Relays a connection for which [`may_use_proxy`] holds.
pub async fn relay(outbound: &Arc<Outbound>, mut client: TcpStream, target: SocketAddrV4) -> Result<()> {
    let address = IpAddr::from(*target.ip());
    if target.port() == 80 {
        let respond = |request| {
            let outbound = outbound.clone();
            async move { gateway::or_bad_gateway(forward(&outbound, address, request).await) }
        };
        let service = hyper::service::service_fn(respond);
        return Ok(http_server::builder()
            .half_close(true)
            .serve_connection(TokioIo::new(client), service)
            .with_upgrades()
            .await?);
    }
    let mut hello = Vec::new();
    let name = tokio::time::timeout(HELLO_TIMEOUT, server_name(&mut client, &mut hello)).await.ok().flatten();
    let url = Url::parse(&format!("https://{}", name.unwrap_or_else(|| address.to_string())))?;
    let connected = outbound.connect(&url, Some(address)).await;
    let mut server = connected.inspect_err(|error| tracing::info!("egress: {error:#}"))?;
    server.write_all(&hello).await?;
    Ok(tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)?)
}

async fn forward(
    outbound: &Outbound,
    address: IpAddr,
    request: Request<Incoming>,
) -> Result<hyper::Response<gateway::Body>> {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let mut url = Url::parse(&format!("http://{}", host.map_or_else(|| address.to_string(), str::to_owned)))?;
    // The client has connected to port 80, whatever its header says.
    url.set_port(None).ok().context("invalid header Host")?;
    gateway::forward(outbound, &url, Some(address), request).await
}

/// Reads the client's TLS hello into `hello`, and returns the name in it.
async fn server_name(client: &mut TcpStream, hello: &mut Vec<u8>) -> Option<String> {
    let mut acceptor = Acceptor::default();
    let mut parsed = 0;
    loop {
        if parsed == hello.len() {
            client.read_buf(hello).await.ok().filter(|length| *length > 0)?;
        }
        parsed += acceptor.read_tls(&mut &hello[parsed..]).ok()?;
        if let Some(accepted) = acceptor.accept().ok()? {
            return accepted.client_hello().server_name().map(str::to_owned);
        }
    }
}
