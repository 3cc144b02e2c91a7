//! `trireme balancer`: forwards TCP connections to any reachable API server.
//!
//! It is also the only part of a local cluster that listens on the host. There it reaches the servers in the cluster's
//! network namespace, and forwards image pulls of the nodes to the registries, from the host's. It also publishes the
//! cluster's load balancers on the host (`publish`), and relays DNS queries to the name servers of the host (`resolver`).

mod gateway;
pub mod image_registry;
mod namespace;
mod publish;
mod relay;
mod resolver;

pub use publish::{HTTP_PORT, HTTPS_PORT, PORTS_FILE};

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use base::Secret;
use tokio::net::TcpListener;

/// Options of `trireme balancer`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Address and port to listen on.
    #[arg(long, value_name = "IP:PORT")]
    listen: SocketAddr,
    /// Addresses of the API servers (comma-separated, repeatable).
    #[arg(long, value_name = "IP:PORT", value_delimiter = ',', required_unless_present = "netns")]
    servers: Vec<SocketAddr>,
    /// Network namespace of a local cluster's virtual switch.
    #[arg(long, value_name = "FILE", hide = true)]
    netns: Option<PathBuf>,
    /// resolv.conf to write for the nodes. Queries to port 53 of the image gateway's address go to the host's name servers.
    #[arg(long, value_name = "FILE", hide = true, requires_all = ["netns", "gateway"])]
    resolv_conf: Option<PathBuf>,
    /// Address of the image gateway in that namespace.
    #[arg(long, value_name = "IP:PORT", hide = true, requires = "gateway_secret")]
    gateway: Option<SocketAddr>,
    /// Directory of a local cluster's image registry.
    #[arg(long, value_name = "DIR", hide = true)]
    registry: Option<PathBuf>,
    /// Secret that clients of the image gateway must send.
    #[arg(long, env = "TRIREME_GATEWAY_SECRET", hide = true)]
    gateway_secret: Option<Secret>,
    #[command(flatten)]
    publish: publish::Options,
}

/// Runs until a signal stops it.
pub fn run(options: Options) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(serve(options))
}

async fn serve(options: Options) -> Result<()> {
    let option = if options.netns.is_some() { "--port" } else { "--listen" };
    let addresses = match options.publish.listen_address {
        Some(_) => options
            .publish
            .addresses()
            .into_iter()
            .map(|ip| SocketAddr::new(ip, options.listen.port()))
            .collect(),
        None => vec![options.listen],
    };
    let mut listeners = Vec::new();
    for address in addresses {
        let in_use = || format!("listen on {address} (if the port is in use, set another {option})");
        listeners.push(TcpListener::bind(address).await.with_context(in_use)?);
    }
    let namespace = Arc::new(namespace::Namespace::enter(options.netns.as_deref())?);
    if let Some(dir) = &options.registry {
        image_registry::start(dir).await.context("start the image registry")?;
    }
    if let Some((address, secret)) = options.gateway.zip(options.gateway_secret) {
        let listener = namespace.listen(address).await.context("listen for the image gateway")?;
        tokio::spawn(gateway::serve(listener, Arc::from(secret.into_exposed())));
    }
    if let (Some(path), Some(gateway), Some(file)) = (&options.netns, options.gateway, options.resolv_conf) {
        resolver::start(path, gateway.ip(), file).context("relay DNS queries")?;
    }
    if let Some(dir) = options.publish.cluster_dir.clone() {
        tokio::spawn(publish::run(
            dir,
            format!("https://{}", options.listen),
            options.publish,
            namespace.clone(),
        ));
    }
    let relays = listeners
        .into_iter()
        .map(|listener| relay::serve(listener, namespace.clone(), options.servers.clone()));
    let mut stop = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    tracing::info!(listen = %options.listen, servers = ?options.servers, "ready");
    crate::host::notify::ready("balancer");
    tokio::select! {
        _ = futures::future::join_all(relays) => {}
        _ = stop.recv() => tracing::info!("stopping"),
    }
    Ok(())
}
