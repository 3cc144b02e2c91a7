//! The VXLAN link, and its peers in the kernel.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::Ipv4Net;
use parking_lot::Mutex;
use rtnetlink::packet_route::link::{InfoData, InfoVxlan, LinkAttribute, LinkInfo, LinkMessage};
use rtnetlink::packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage};
use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage};
use rtnetlink::{LinkUnspec, LinkVxlan, RouteMessageBuilder};

use super::firewall::{self, Firewall, VXLAN_PORT};
use super::peers::{Peer, Peers};
use crate::kernel::{self, Kernel, KernelError};

/// Name of the VXLAN link.
pub const INTERFACE: &str = "trireme-vxlan";
const VNI: u32 = 1;
/// Size of the outer IPv4, UDP, VXLAN and Ethernet headers.
const OVERHEAD_BYTES: u32 = 50;
const MIN_MTU: u32 = 576;

/// Configuration of the VXLAN link.
#[derive(Clone, Debug)]
pub struct OverlayConfig {
    pub node_ip: Ipv4Addr,
    /// Interface with the address `node_ip`; detected by that address if `None`.
    pub interface: Option<String>,
    /// Pod CIDR of the whole cluster.
    pub cluster_cidr: Ipv4Net,
}

/// The VXLAN link of this network namespace.
pub struct Overlay {
    kernel: Kernel,
    pub index: u32,
    /// MTU of pod interfaces, in bytes.
    pub mtu: u32,
    /// Peers configured in the kernel; `None` if unknown.
    applied: Option<BTreeSet<Peer>>,
    firewall: Arc<Mutex<Firewall>>,
}

impl Overlay {
    /// Creates the link, or reuses an existing one with the same configuration.
    pub async fn open(kernel: Kernel, config: OverlayConfig) -> Result<Self, KernelError> {
        let underlay = match &config.interface {
            Some(name) => kernel.link(name).await?.ok_or_else(|| KernelError::NoInterface(name.clone()))?,
            None => kernel.link_with_address(config.node_ip.into()).await?,
        };
        let mtu =
            kernel::link_mtu(&underlay).unwrap_or(1500).saturating_sub(OVERHEAD_BYTES).clamp(MIN_MTU, 65_000);
        let existing = kernel.link(INTERFACE).await?;
        if let Some(link) = existing.as_ref().filter(|l| !matches_config(l, &config, &underlay)) {
            kernel.delete_link(link.header.index).await?;
        }
        if !existing.is_some_and(|l| matches_config(&l, &config, &underlay)) {
            let link = LinkVxlan::new(INTERFACE, VNI)
                .dev(underlay.header.index)
                .local(config.node_ip)
                .port(VXLAN_PORT)
                .learning(false)
                .mtu(mtu)
                .build();
            kernel.add_link(link).await?;
        }
        let link = kernel.link(INTERFACE).await?.ok_or(KernelError::NoInterface(INTERFACE.into()))?;
        let index = link.header.index;
        kernel::set_sysctl("net/ipv4/ip_forward", "1")?;
        // Loose reverse path filtering, because responses may take another path than requests; local routing
        // of 127.0.0.0/8, because Services may be used at 127.0.0.1 of this node.
        kernel::set_sysctl(&format!("net/ipv4/conf/{INTERFACE}/rp_filter"), "2")?;
        kernel::set_sysctl(&format!("net/ipv4/conf/{INTERFACE}/route_localnet"), "1")?;
        kernel::disable_ipv6(INTERFACE)?;
        kernel.set_link(LinkUnspec::new_with_index(index).mtu(mtu).up().build()).await?;
        let firewall = Arc::new(Mutex::new(Firewall::open(config.cluster_cidr)?));
        Ok(Self { kernel, index, mtu, applied: None, firewall })
    }

    fn is_own(&self, route: &RouteMessage) -> bool {
        route.attributes.contains(&RouteAttribute::Oif(self.index))
    }

    /// Assigns the node's own overlay address: the first address of its pod CIDR.
    pub async fn set_pod_cidr(&self, pod_cidr: Ipv4Net) -> Result<(), KernelError> {
        let overlay_ip = pod_cidr.network();
        let mac = kernel::mac_for(overlay_ip.into());
        self.kernel.set_link(LinkUnspec::new_with_index(self.index).address(mac.to_vec()).build()).await?;
        for old in self.kernel.ipv4_addresses(self.index).await?.into_iter().filter(|a| *a != overlay_ip) {
            self.kernel.delete_address(self.index, old).await?;
        }
        self.kernel.add_address(self.index, overlay_ip, false).await
    }

    /// Configures exactly these peers in the kernel. `own`: this node's pod CIDR.
    pub async fn set_peers(&mut self, own: Ipv4Net, peers: &Peers) -> Result<(), KernelError> {
        let desired: BTreeSet<Peer> = peers.values().copied().filter(|p| p.pod_cidr != own).collect();
        let nodes = desired.iter().map(|peer| peer.node_ip).collect();
        let firewall = self.firewall.clone();
        match tokio::task::spawn_blocking(move || firewall.lock().set_nodes(nodes)).await {
            Ok(allowed) => allowed?,
            // The tokio runtime is shutting down.
            Err(_) => return Ok(()),
        }
        let applied = match self.applied.take() {
            Some(applied) => applied,
            // After a start or an error, the state of the kernel is unknown.
            None => {
                self.remove_stale_peers(&desired).await?;
                BTreeSet::new()
            }
        };
        for peer in applied.difference(&desired) {
            // The overlay address of a node that only changed its node address stays: it is replaced below.
            if !desired.iter().any(|p| p.pod_cidr == peer.pod_cidr) {
                self.remove_peer(peer).await?;
            }
        }
        for peer in desired.difference(&applied) {
            self.add_peer(peer, own).await?;
        }
        self.applied = Some(desired);
        Ok(())
    }

    async fn add_peer(&self, peer: &Peer, own: Ipv4Net) -> Result<(), KernelError> {
        let mac = kernel::mac_for(peer.overlay_ip().into());
        self.kernel.add_forwarding(self.index, mac, peer.node_ip).await?;
        self.kernel.add_neighbour(self.index, peer.overlay_ip(), mac).await?;
        self.kernel.add_route(self.peer_route(peer, Some(own))).await
    }

    async fn remove_peer(&self, peer: &Peer) -> Result<(), KernelError> {
        self.kernel.delete_route(self.peer_route(peer, None)).await?;
        let overlay_ip = NeighbourAddress::Inet(peer.overlay_ip());
        let mac = kernel::mac_for(peer.overlay_ip().into());
        let has = |n: &NeighbourMessage, attribute: &NeighbourAttribute| n.attributes.contains(attribute);
        for neighbour in self.kernel.neighbours(self.index).await? {
            if has(&neighbour, &NeighbourAttribute::Destination(overlay_ip.clone())) {
                self.kernel.delete_neighbour(neighbour).await?;
            }
        }
        for entry in self.kernel.forwarding(self.index).await? {
            if has(&entry, &NeighbourAttribute::LinkLayerAddress(mac.to_vec())) {
                self.kernel.delete_neighbour(entry).await?;
            }
        }
        Ok(())
    }

    /// Removes the routes, neighbours and forwarding entries of nodes that no longer exist.
    async fn remove_stale_peers(&self, desired: &BTreeSet<Peer>) -> Result<(), KernelError> {
        let is_peer = |address: Ipv4Addr| desired.iter().any(|p| p.overlay_ip() == address);
        for route in self.kernel.routes().await? {
            let is_peer_route = self.is_own(&route) && kernel::has_gateway(&route);
            if is_peer_route && !kernel::destination(&route).is_some_and(|range| is_peer(range.addr())) {
                self.kernel.delete_route(route).await?;
            }
        }
        for neighbour in self.kernel.neighbours(self.index).await? {
            let overlay_ip = neighbour.attributes.iter().find_map(|a| match a {
                NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => Some(*address),
                _ => None,
            });
            if !overlay_ip.is_some_and(is_peer) {
                self.kernel.delete_neighbour(neighbour).await?;
            }
        }
        let macs: BTreeSet<Vec<u8>> =
            desired.iter().map(|p| kernel::mac_for(p.overlay_ip().into()).to_vec()).collect();
        for entry in self.kernel.forwarding(self.index).await? {
            let mac = entry.attributes.iter().find_map(|a| match a {
                NeighbourAttribute::LinkLayerAddress(mac) => Some(mac),
                _ => None,
            });
            if !mac.is_some_and(|m| macs.contains(m)) {
                self.kernel.delete_neighbour(entry).await?;
            }
        }
        Ok(())
    }

    fn peer_route(&self, peer: &Peer, own: Option<Ipv4Net>) -> RouteMessage {
        let route = RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(peer.pod_cidr.network(), peer.pod_cidr.prefix_len())
            .gateway(peer.overlay_ip())
            .onlink()
            .output_interface(self.index)
            .protocol(kernel::ROUTE_PROTOCOL);
        match own {
            // Packets of the node itself need a source address whose responses return through the overlay.
            Some(own) => route.pref_source(own.network()).build(),
            None => route.build(),
        }
    }
}

/// Removes the link, and with it its routes and entries.
pub async fn remove(kernel: &Kernel) -> Result<(), KernelError> {
    firewall::remove()?;
    match kernel.link(INTERFACE).await? {
        Some(link) => kernel.delete_link(link.header.index).await,
        None => Ok(()),
    }
}

/// Compares the properties that cannot be changed on an existing link.
fn matches_config(link: &LinkMessage, config: &OverlayConfig, underlay: &LinkMessage) -> bool {
    let infos = link.attributes.iter().filter_map(|a| match a {
        LinkAttribute::LinkInfo(infos) => Some(infos),
        _ => None,
    });
    let data = infos.flatten().find_map(|info| match info {
        LinkInfo::Data(InfoData::Vxlan(data)) => Some(data),
        _ => None,
    });
    let Some(data) = data else { return false };
    let expected = [
        InfoVxlan::Id(VNI),
        InfoVxlan::Port(VXLAN_PORT),
        InfoVxlan::Local(config.node_ip),
        InfoVxlan::Link(underlay.header.index),
        InfoVxlan::Learning(false),
    ];
    expected.iter().all(|info| data.contains(info))
}
