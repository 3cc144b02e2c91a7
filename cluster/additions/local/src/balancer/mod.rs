//! `trireme balancer`: forwards TCP connections to any reachable API server.
//!
//! It is also the only part of a local cluster that is in the host's network. It reaches the servers in the cluster's network
//! namespace, and publishes ports of the cluster on the host (`publish`). All that leaves the cluster goes through it
//! (`outbound`): image pulls (`gateway`), the connections of pods (`egress`), and their DNS queries (`resolver`).

mod egress;
mod gateway;
pub mod image_registry;
mod namespace;
mod outbound;
mod publish;
mod relay;
mod resolver;

pub use gateway::{NODE_USER, SERVER_USER};
pub use outbound::{HOST_NAME, Outbound};
pub use publish::{HOST_PORTS, HTTP_PORT, HTTPS_PORT, PORTS_FILE, PortMapping, Target};

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use base::Secret;
use tokio::net::TcpListener;

/// Name of the network interface of each host of a local cluster.
pub const INTERFACE: &str = "eth0";
/// Prefix length of the network of those hosts.
pub const PREFIX_LENGTH: u8 = 24;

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
    /// Network namespace of the egress relay.
    #[arg(long, value_name = "FILE", hide = true)]
    egress_netns: Option<PathBuf>,
    /// Address of the relay in that namespace.
    #[arg(long, value_name = "IP", hide = true, default_value_t = Ipv4Addr::UNSPECIFIED)]
    egress_address: Ipv4Addr,
    #[command(flatten)]
    outbound: Outbound,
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

impl Options {
    /// Returns the data directory of the local cluster that this balancer belongs to.
    pub fn cluster_dir(&self) -> Option<&std::path::Path> {
        self.publish.cluster_dir.as_deref()
    }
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
    let registry_port = options.registry.as_deref().and_then(image_registry::port);
    let outbound = Arc::new(Outbound { registry_port, ..options.outbound });
    if let Some((address, secret)) = options.gateway.zip(options.gateway_secret) {
        let listener = namespace.listen(address).await.context("listen for the image gateway")?;
        let network = ipnet::IpNet::new(address.ip(), PREFIX_LENGTH)?;
        let (secret, outbound, namespace) = (secret.into_exposed(), outbound.clone(), namespace.clone());
        tokio::spawn(gateway::serve(listener, gateway::Gateway { secret, outbound, namespace, network }));
    }
    if let (Some(path), Some(gateway), Some(file)) = (&options.netns, options.gateway, options.resolv_conf) {
        let started = resolver::start(path, gateway.ip(), file, options.egress_address, outbound.egress);
        started.context("relay DNS queries")?;
    }
    if let Some(path) = &options.egress_netns {
        let started = egress::start(path, INTERFACE, options.egress_address, outbound);
        started.context("cannot relay the connections of pods (--egress=false turns that off)")?;
    }
    publish::open_node_ports(&options.publish, &namespace).await?;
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
    host::notify::ready("balancer");
    tokio::select! {
        _ = futures::future::join_all(relays) => {}
        _ = stop.recv() => tracing::info!("stopping"),
    }
    Ok(())
}
