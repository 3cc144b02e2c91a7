//! Starts all parts of a node's network, and removes them.

use futures::future::BoxFuture;
use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use ipnet::{IpNet, Ipv4Net};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::announce::AnnouncementController;
use crate::caches::Caches;
use crate::controllers::{OverlayController, ProxyController};
use crate::dns::{COREFILE_COPY, DnsServer, DnsServerConfig, NodeDns, Zone, ZoneConfig, follow_corefile};
use crate::health::HealthServer;
use crate::kernel::{Kernel, KernelError};
use crate::metrics::{DnsMetrics, PolicyMetrics, ProxyMetrics, register_announced_addresses};
use crate::overlay::{Overlay, OverlayConfig};
use crate::pods::{self, Lease, Leases, PodLinkConfig};
use crate::policy::{self, PolicyConfig, PolicyGate};
use crate::ports::DNS_PORT;
use crate::proxy::{Change, Owner, Proxy, RulesetConfig, host_port_rules};
use crate::{
    DnsSettings, HostPort, NetworkConfig, NetworkError, PodAddress, PodNetwork, PodRef, conntrack_limits,
    host_firewall, netns, overlay, proxy,
};

/// Port of the cluster DNS if another program listens on port 53 of its address. The service proxy redirects queries to it.
const SECOND_DNS_PORT: u16 = 10053;

/// Starts the network of this node in the current network namespace; returns as soon as all parts run. Waits
/// for the node's pod CIDR in the background. When `shutdown` is cancelled, everything stops, but pods stay
/// connected.
///
/// The future is boxed so that its code is generated in this crate only, not in every caller.
pub fn start(
    cfg: NetworkConfig,
    caches: Caches,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<Arc<dyn PodNetwork>, NetworkError>> {
    Box::pin(start_all(cfg, caches, shutdown))
}

async fn start_all(
    cfg: NetworkConfig,
    caches: Caches,
    shutdown: CancellationToken,
) -> Result<Arc<dyn PodNetwork>, NetworkError> {
    let addresses = Addresses::from_config(&cfg)?;
    let kernel = Kernel::open().map_err(|e| NetworkError::Node(e.into()))?;
    let overlay_config = OverlayConfig {
        node_ip: addresses.node_ip,
        interface: cfg.interface.clone(),
        cluster_cidr: addresses.cluster_cidr,
    };
    let overlay = Overlay::open(kernel.clone(), overlay_config).await.map_err(NetworkError::Node)?;
    let leases = Leases::open(&cfg.state_dir)?;

    let zone = Arc::new(RwLock::new(new_zone(&cfg)));
    let (loaded, is_loaded) = watch::channel(false);
    let dns =
        start_dns(&cfg, (&kernel, &caches), addresses.dns_ip, (zone.clone(), is_loaded), &shutdown).await?;

    let proxy = Arc::new(open_proxy(&cfg, &addresses, dns)?);
    apply_rules(&proxy, leases.all().map(host_port_change).collect()).await?;
    let leases = Arc::new(Mutex::new(leases));
    let policies = start_policies(&cfg, &addresses, dns, (&caches, leases.clone()), &shutdown)?;
    start_announcements(&cfg, addresses.node_ip, (&caches, &kernel), &proxy, &shutdown)?;

    let Caches { nodes, services, slices, service_cidrs, .. } = caches;
    let (pod_cidr, pod_cidr_updates) = watch::channel(None);
    let mtu = overlay.mtu;
    let overlay_controller = OverlayController {
        node_name: cfg.node_name.clone(),
        nodes: nodes.clone(),
        service_cidr: addresses.service_cidr,
        service_cidrs: service_cidrs.clone(),
        overlay,
        pod_cidr,
    };
    tokio::spawn(overlay_controller.run(shutdown.clone()));
    let (node_cache, node_name) = (nodes.clone(), cfg.node_name.clone());
    let own_node = move || node_cache.get("", &node_name);
    let health = HealthServer::start(proxy.clone(), cfg.healthz_address, own_node, &shutdown);
    let proxy_controller = ProxyController {
        node_name: cfg.node_name.clone(),
        node_ip: addresses.node_ip,
        dns_ip: addresses.dns_ip,
        service_cidr: addresses.service_cidr,
        service_cidrs,
        nodes,
        services,
        slices,
        proxy: proxy.clone(),
        health,
        zone,
        loaded,
    };
    tokio::spawn(proxy_controller.run(shutdown.clone()));
    configure_host(addresses.cluster_cidr, proxy.synced(), &shutdown);
    Ok(Arc::new(NodeNetwork {
        kernel,
        proxy,
        leases,
        policies,
        pod_cidr: pod_cidr_updates,
        node_ip: addresses.node_ip,
        mtu,
        dns: DnsSettings { server: cfg.dns_ip, domain: cfg.cluster_domain },
        shutdown,
    }))
}

fn new_zone(cfg: &NetworkConfig) -> Zone {
    let own_networks = vec![cfg.service_cidr, cfg.cluster_cidr];
    Zone::new(ZoneConfig { domain: cfg.cluster_domain.clone(), dns_ip: cfg.dns_ip, own_networks })
}

fn start_policies(
    cfg: &NetworkConfig,
    addresses: &Addresses,
    dns: SocketAddrV4,
    (caches, leases): (&Caches, Arc<Mutex<Leases>>),
    shutdown: &CancellationToken,
) -> Result<PolicyGate, NetworkError> {
    let metrics = PolicyMetrics::register(&cfg.registry)?;
    let config =
        PolicyConfig { node_name: cfg.node_name.clone(), dns, cluster_cidr: addresses.cluster_cidr, metrics };
    policy::start(config, caches, leases, shutdown).map_err(|e| NetworkError::Node(e.into()))
}

fn start_announcements(
    cfg: &NetworkConfig,
    node_ip: Ipv4Addr,
    (caches, kernel): (&Caches, &Kernel),
    proxy: &Proxy,
    shutdown: &CancellationToken,
) -> Result<(), NetworkError> {
    let controller = AnnouncementController {
        node_name: cfg.node_name.clone(),
        node_ip,
        caches: caches.clone(),
        kernel: kernel.clone(),
        proxy_synced: proxy.synced(),
        announced: register_announced_addresses(&cfg.registry)?,
    };
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(controller.run(shutdown.clone())));
    Ok(())
}

fn open_proxy(cfg: &NetworkConfig, addresses: &Addresses, dns: SocketAddrV4) -> Result<Proxy, NetworkError> {
    let ruleset = RulesetConfig { cluster_cidr: addresses.cluster_cidr, dns };
    let metrics = ProxyMetrics::register(&cfg.registry)?;
    Proxy::open(ruleset, vec![addresses.node_ip], metrics).map_err(|e| NetworkError::Netfilter(e.into()))
}

/// Adapts settings of the machine: its firewall and the limits of connection tracking.
fn configure_host(cluster_cidr: Ipv4Net, mut synced: watch::Receiver<bool>, shutdown: &CancellationToken) {
    let accept_pods = host_firewall::run(cluster_cidr);
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(accept_pods));
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(async move {
        // The kernel creates the connection tracking table with the first rules that need it.
        if synced.wait_for(|synced| *synced).await.is_ok() {
            conntrack_limits::apply();
        }
    }));
}

/// Removes everything that [`start`] and [`PodNetwork::attach`] created in the current network namespace and
/// under `state_dir`: links, routes, nftables tables, the DNS address, address leases. Sysctls keep their
/// values.
pub async fn cleanup(state_dir: &Path) -> Result<(), NetworkError> {
    let kernel = Kernel::open().map_err(|e| NetworkError::Node(e.into()))?;
    pods::remove_all(&kernel).await.map_err(NetworkError::Node)?;
    overlay::remove(&kernel).await.map_err(NetworkError::Node)?;
    proxy::remove_table().map_err(NetworkError::Netfilter)?;
    policy::remove_tables().map_err(NetworkError::Netfilter)?;
    host_firewall::remove().map_err(NetworkError::Netfilter)?;
    let address_file = dns_address_file(state_dir);
    if let Ok(text) = std::fs::read_to_string(&address_file)
        && let Ok(address) = text.trim().parse()
    {
        let loopback = loopback(&kernel).await.map_err(NetworkError::Node)?;
        kernel.delete_address(loopback, address).await.map_err(NetworkError::Node)?;
    }
    for path in [address_file, state_dir.join("leases"), state_dir.join(COREFILE_COPY)] {
        let removed =
            if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
        match removed {
            Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
                return Err(NetworkError::File { path, source });
            }
            _ => {}
        }
    }
    Ok(())
}

/// Addresses of the configuration, converted to IPv4, the only supported family.
struct Addresses {
    node_ip: Ipv4Addr,
    dns_ip: Ipv4Addr,
    service_cidr: Ipv4Net,
    cluster_cidr: Ipv4Net,
}

impl Addresses {
    fn from_config(cfg: &NetworkConfig) -> Result<Self, NetworkError> {
        let address = |what, value: IpAddr| match value {
            IpAddr::V4(address) => Ok(address),
            IpAddr::V6(_) => Err(NetworkError::NotIpv4 { what, value: value.to_string() }),
        };
        let network = |what, value: IpNet| match value {
            IpNet::V4(network) => Ok(network.trunc()),
            IpNet::V6(_) => Err(NetworkError::NotIpv4 { what, value: value.to_string() }),
        };
        Ok(Self {
            node_ip: address("the node IP", cfg.node_ip)?,
            dns_ip: address("the DNS IP", cfg.dns_ip)?,
            service_cidr: network("the service CIDR", cfg.service_cidr)?,
            cluster_cidr: network("the cluster CIDR", cfg.cluster_cidr)?,
        })
    }
}

/// Starts the cluster DNS. Returns the socket address on which it listens.
async fn start_dns(
    cfg: &NetworkConfig,
    (kernel, caches): (&Kernel, &Caches),
    dns_ip: Ipv4Addr,
    (zone, loaded): (Arc<RwLock<Zone>>, watch::Receiver<bool>),
    shutdown: &CancellationToken,
) -> Result<SocketAddrV4, NetworkError> {
    let loopback = loopback(kernel).await.map_err(NetworkError::Node)?;
    let address_file = dns_address_file(&cfg.state_dir);
    std::fs::write(&address_file, dns_ip.to_string())
        .map_err(|source| NetworkError::File { path: address_file, source })?;
    kernel
        .set_link(rtnetlink::LinkUnspec::new_with_index(loopback).up().build())
        .await
        .map_err(NetworkError::Node)?;
    kernel.add_address(loopback, dns_ip, true).await.map_err(NetworkError::Node)?;
    let mut address = SocketAddrV4::new(dns_ip, DNS_PORT);
    let metrics = DnsMetrics::register(&cfg.registry)?;
    let node =
        NodeDns { upstream: cfg.upstream_dns.clone(), own_ip: dns_ip.into(), metrics: metrics.clone() };
    let routes = follow_corefile(&caches.client, &cfg.state_dir, node, shutdown);
    let config = DnsServerConfig { listen: address.into(), zone, loaded, routes, metrics };
    let mut bound = DnsServer::bind(config.clone()).await;
    if bound.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::AddrInUse) {
        tracing::info!(
            "another program listens on {address}: redirecting the cluster DNS to port {SECOND_DNS_PORT}"
        );
        address.set_port(SECOND_DNS_PORT);
        bound = DnsServer::bind(DnsServerConfig { listen: address.into(), ..config }).await;
    }
    let server = bound.map_err(|source| NetworkError::Dns { address: address.into(), source })?;
    tokio::spawn(server.run(shutdown.clone()));
    Ok(address)
}

/// Path of the file that records the DNS address for [`cleanup`].
fn dns_address_file(state_dir: &Path) -> std::path::PathBuf {
    state_dir.join("dns-address")
}

async fn loopback(kernel: &Kernel) -> Result<u32, KernelError> {
    let link = kernel.link("lo").await?.ok_or(KernelError::NoInterface("lo".into()))?;
    Ok(link.header.index)
}

fn host_port_change(lease: &Lease) -> Change {
    let rules = (!lease.ports.is_empty()).then(|| host_port_rules(lease.address, &lease.ports));
    (Owner::Pod(lease.uid.clone()), rules)
}

/// Applies changes on a blocking thread, because the kernel may take milliseconds.
async fn apply_rules(proxy: &Arc<Proxy>, changes: Vec<Change>) -> Result<(), NetworkError> {
    let proxy = proxy.clone();
    match tokio::task::spawn_blocking(move || proxy.apply(changes)).await {
        Ok(result) => Ok(result?),
        Err(_) => Err(NetworkError::ShuttingDown),
    }
}

struct NodeNetwork {
    kernel: Kernel,
    proxy: Arc<Proxy>,
    leases: Arc<Mutex<Leases>>,
    policies: PolicyGate,
    pod_cidr: watch::Receiver<Option<Ipv4Net>>,
    node_ip: Ipv4Addr,
    mtu: u32,
    dns: DnsSettings,
    shutdown: CancellationToken,
}

impl NodeNetwork {
    async fn pod_cidr(&self) -> Result<Ipv4Net, NetworkError> {
        let mut pod_cidr = self.pod_cidr.clone();
        tokio::select! {
            () = self.shutdown.cancelled() => Err(NetworkError::ShuttingDown),
            found = pod_cidr.wait_for(Option::is_some) => match found.map(|cidr| *cidr) {
                Ok(Some(cidr)) => Ok(cidr),
                _ => Err(NetworkError::ShuttingDown),
            },
        }
    }
}

#[async_trait]
impl PodNetwork for NodeNetwork {
    async fn attach(
        &self,
        pod: &PodRef,
        netns: &Path,
        ports: &[HostPort],
    ) -> Result<PodAddress, NetworkError> {
        let network = self.pod_cidr().await?;
        let namespace =
            netns::open(netns).map_err(|source| NetworkError::Namespace { path: netns.into(), source })?;
        let had_host_ports = self.leases.lock().get(&pod.uid).is_some_and(|l| !l.ports.is_empty());
        let lease = self.leases.lock().acquire(pod, network, ports)?;
        let link = PodLinkConfig { lease: lease.clone(), node_ip: self.node_ip, mtu: self.mtu };
        let failed = |source| NetworkError::Pod { uid: pod.uid.clone(), source };
        let is_new = !pods::is_attached(&self.kernel, &lease).await.map_err(failed)?;
        self.policies.enforce(&pod.namespace, &pod.uid, is_new).await?;
        pods::attach(&self.kernel, &namespace, &link).await.map_err(failed)?;
        if had_host_ports || !lease.ports.is_empty() {
            apply_rules(&self.proxy, vec![host_port_change(&lease)]).await?;
        }
        tracing::debug!(uid = pod.uid, pod = format!("{}/{}", pod.namespace, pod.name), address = %lease.address, "pod attached");
        Ok(PodAddress { ips: vec![lease.address.into()] })
    }

    async fn detach(&self, uid: &str) -> Result<(), NetworkError> {
        let Some(lease) = self.leases.lock().get(uid).cloned() else { return Ok(()) };
        if !lease.ports.is_empty() {
            apply_rules(&self.proxy, vec![(Owner::Pod(uid.to_owned()), None)]).await?;
        }
        let detached = pods::detach(&self.kernel, &lease).await;
        detached.map_err(|source| NetworkError::Pod { uid: uid.to_owned(), source })?;
        // Last, so that the address is not assigned to another pod while the link exists.
        self.leases.lock().release(uid)?;
        self.policies.lease_released();
        Ok(())
    }

    async fn retain(&self, live_uids: &HashSet<String>) -> Result<(), NetworkError> {
        let all: Vec<String> = self.leases.lock().all().map(|l| l.uid.clone()).collect();
        for uid in all.iter().filter(|uid| !live_uids.contains(*uid)) {
            self.detach(uid).await?;
        }
        Ok(())
    }

    fn dns(&self) -> DnsSettings {
        self.dns.clone()
    }

    fn ready(&self) -> Result<(), String> {
        if self.pod_cidr.borrow().is_none() {
            return Err("the node has no pod CIDR yet".into());
        }
        if !self.proxy.is_synced() {
            return Err("the service proxy has not synced yet".into());
        }
        Ok(())
    }

    async fn ready_changed(&self, known: &Result<(), String>) {
        let (mut pod_cidr, mut synced) = (self.pod_cidr.clone(), self.proxy.synced());
        while self.ready() == *known {
            // A closed channel does not change any more; the other one may.
            tokio::select! {
                Ok(()) = pod_cidr.changed() => {}
                Ok(()) = synced.changed() => {}
                else => std::future::pending().await,
            }
        }
    }
}
