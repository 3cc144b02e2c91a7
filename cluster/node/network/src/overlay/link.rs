//! The VXLAN link with its peers, and the routes to the pods of other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use parking_lot::Mutex;
use rtnetlink::packet_route::link::{InfoData, InfoVxlan, LinkAttribute, LinkInfo, LinkMessage};
use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage};
use rtnetlink::{LinkUnspec, LinkVxlan};

use super::firewall::{self, Firewall, VXLAN_PORT};
use super::keys::PrivateKey;
use super::peers::Peer;
use super::plan::Plan;
use super::wireguard::{self, WireGuard};
use crate::addresses::family::{Address, Family, Stack};
use crate::kernel::drift::{Fact, Facts, link_drift};
use crate::kernel::placeholder::{self, is_placeholder};
use crate::kernel::sysctl::{LinkSysctls, Sysctls};
use crate::kernel::{self, Kernel, KernelError};

/// Name of the VXLAN link.
pub const INTERFACE: &str = "trireme-vxlan";
const VNI: u32 = 1;
/// Size of the outer UDP, VXLAN and Ethernet headers.
const OVERHEAD_BYTES: u32 = 30;

/// Settings of the overlay.
pub struct OverlayConfig {
    pub stacks: Vec<Stack>,
    /// Interface with the first address of the node; detected by that address if `None`.
    pub interface: Option<String>,
    /// Enables encryption.
    pub key: Option<PrivateKey>,
}

impl OverlayConfig {
    fn has_ipv6(&self) -> bool {
        self.stacks.iter().any(|stack| stack.family() == Family::V6)
    }
}

/// The VXLAN link of this network namespace.
pub struct Overlay {
    kernel: Kernel,
    config: Arc<OverlayConfig>,
    index: u32,
    vxlan_mtu: u32,
    /// Names of the interfaces with the node's addresses.
    uplinks: Vec<(Family, String)>,
    /// MTU of pod interfaces, in bytes.
    pub mtu: u32,
    /// Peers and routes configured in the kernel; `None` if unknown.
    peers: Option<BTreeSet<Peer>>,
    routes: Option<Routes>,
    firewalls: Arc<Mutex<Vec<Firewall>>>,
    wireguard: Option<Arc<Mutex<WireGuard>>>,
}

/// Link of each pod CIDR.
type Routes = BTreeMap<IpNet, u32>;

impl Overlay {
    /// Creates the link, or reuses an existing one with the same configuration.
    pub async fn open(kernel: Kernel, config: Arc<OverlayConfig>) -> Result<Self, KernelError> {
        let stacks = &config.stacks;
        let interface = config.interface.as_deref();
        let key = config.key.as_ref();
        let (Stack { node_ip, .. }, has_ipv6) = (stacks[0], config.has_ipv6());
        let underlay = match interface {
            Some(name) => {
                kernel.link(name).await?.ok_or_else(|| KernelError::NoInterface(name.to_owned()))?
            }
            None => kernel.link_with_address(node_ip).await?,
        };
        let outer_mtu = is_placeholder(node_ip).then_some(placeholder::MTU).or(kernel::link_mtu(&underlay));
        let inner_mtu = |overhead: u32| {
            let overhead = overhead + if node_ip.is_ipv4() { 20 } else { 40 };
            let mtu = outer_mtu.unwrap_or(1500).saturating_sub(overhead);
            mtu.clamp(if has_ipv6 { 1280 } else { 576 }, 65_000)
        };
        let mtu = inner_mtu(OVERHEAD_BYTES);
        let encrypted_mtu = inner_mtu(wireguard::OVERHEAD_BYTES);
        let wireguard = match key {
            Some(key) => Some(WireGuard::open(&kernel, key, encrypted_mtu, has_ipv6).await?),
            None => wireguard::remove(&kernel).await.map(|()| None)?,
        };
        let link = ensure_vxlan(&kernel, node_ip, &underlay, mtu).await?;
        let index = link.header.index;
        let mut uplinks = Vec::new();
        for stack in stacks {
            let uplink = if stack.node_ip == node_ip {
                underlay.clone()
            } else {
                kernel.link_with_address(stack.node_ip).await?
            };
            let uplink = kernel::link_name(&uplink).unwrap_or_default();
            Sysctls::forwarding(stack.family(), uplink).write()?;
            uplinks.push((stack.family(), uplink.to_owned()));
        }
        Sysctls::overlay_link(INTERFACE, has_ipv6).write()?;
        kernel.set_link(LinkUnspec::new_with_ifindex(index).mtu(mtu).up().build()).await?;
        let firewalls =
            stacks.iter().map(|stack| Firewall::open(stack.cluster_cidr)).collect::<Result<_, _>>()?;
        let vxlan_mtu = mtu;
        let mtu = if key.is_some() { encrypted_mtu } else { mtu };
        let wireguard = wireguard.map(|link| Arc::new(Mutex::new(link)));
        Ok(Self {
            kernel,
            config,
            index,
            vxlan_mtu,
            uplinks,
            mtu,
            peers: None,
            routes: None,
            firewalls: Arc::new(Mutex::new(firewalls)),
            wireguard,
        })
    }

    /// Repairs the links, and forgets what was written: the next plan is written as a whole.
    pub async fn reopen(&mut self) -> Result<(), KernelError> {
        *self = Self::open(self.kernel.clone(), self.config.clone()).await?;
        Ok(())
    }

    /// Describes how the kernel differs from a plan that was applied.
    pub async fn drift(&self, plan: &Plan) -> Result<Option<String>, KernelError> {
        let own: Vec<IpAddr> = plan.own.iter().map(IpNet::network).collect();
        let mac = LinkAttribute::Address(kernel::mac_for(own[0]).to_vec());
        let mut links = vec![(INTERFACE, self.index, vec![LinkAttribute::Mtu(self.vxlan_mtu), mac])];
        links.extend(
            self.wireguard_index()
                .map(|index| (wireguard::INTERFACE, index, vec![LinkAttribute::Mtu(self.mtu)])),
        );
        let mut facts = Facts::default();
        let mut desired = Vec::new();
        for (name, link, attributes) in links {
            let found = self.kernel.link(name).await?.filter(|found| found.header.index == link);
            if let Some(drift) = link_drift(name, found.as_ref(), &attributes) {
                return Ok(Some(drift));
            }
            facts.read_addresses(&self.kernel, link).await?;
            desired.extend(own.iter().map(|&address| Fact::Address { link, address }));
        }
        facts.read_routes(&self.kernel).await?;
        facts.read_neighbours(&self.kernel).await?;
        facts.read_forwarding(&self.kernel, self.index).await?;
        // Of nodes with the same pod CIDR, the last one has the entries.
        let link = self.index;
        let macs: BTreeMap<_, _> = plan.vxlan.iter().map(|peer| (peer.overlay_ip(), peer.mac)).collect();
        desired.extend(macs.into_iter().map(|(address, mac)| Fact::Neighbour { link, address, mac }));
        let nodes: BTreeMap<_, _> = plan.vxlan.iter().map(|peer| (peer.mac, peer.node_ip)).collect();
        desired.extend(nodes.into_iter().map(|(mac, node)| Fact::Forwarding { link, mac, node }));
        let routes = self.routes.iter().flatten();
        desired.extend(routes.filter_map(|(cidr, link)| Fact::from_route(&self.route(plan, *cidr, *link))));
        facts.drift(desired).map_or_else(|| self.silent_drift(), |drift| Ok(Some(drift)))
    }

    /// Describes a change for which the kernel may send no event. Takes some microseconds for each WireGuard peer.
    pub fn silent_drift(&self) -> Result<Option<String>, KernelError> {
        let links = [INTERFACE].into_iter().chain(self.wireguard.as_ref().map(|_| wireguard::INTERFACE));
        let forwarding = self.uplinks.iter().map(|(family, uplink)| Sysctls::forwarding(*family, uplink));
        let mut sysctls =
            forwarding.chain(links.map(|link| Sysctls::overlay_link(link, self.config.has_ipv6())));
        let found = LinkSysctls::open();
        match (sysctls.find_map(|sysctls| sysctls.drift(&found)), &self.wireguard) {
            (None, Some(link)) => link.lock().drift().map_err(KernelError::WireGuard),
            (drift, _) => Ok(drift),
        }
    }

    /// Assigns the node's own overlay addresses: the first one of each pod CIDR. There must be one.
    pub async fn set_pod_cidrs(&mut self, pod_cidrs: &[IpNet]) -> Result<(), KernelError> {
        let own: Vec<IpAddr> = pod_cidrs.iter().map(IpNet::network).collect();
        // A new MAC address removes the neighbours, and routes have the old addresses as their source.
        (self.peers, self.routes) = (None, None);
        let mac = kernel::mac_for(own[0]).to_vec();
        let link = self.kernel.link(INTERFACE).await?;
        if !link.is_some_and(|link| link.attributes.contains(&LinkAttribute::Address(mac.clone()))) {
            self.kernel.set_link(LinkUnspec::new_with_ifindex(self.index).address(mac).build()).await?;
        }
        // Masquerading takes the address of the outgoing link.
        for link in [self.index].into_iter().chain(self.wireguard_index()) {
            for old in self.kernel.ip_addresses(link).await?.into_iter().filter(|a| !own.contains(a)) {
                self.kernel.delete_address(link, old).await?;
            }
            for address in &own {
                self.kernel.add_address(link, *address, false).await?;
            }
        }
        Ok(())
    }

    fn wireguard_index(&self) -> Option<u32> {
        self.wireguard.as_ref().map(|link| link.lock().index)
    }

    /// Configures exactly the peers of a plan on both links.
    pub async fn accept_peers(&mut self, plan: &Plan) -> Result<(), KernelError> {
        let desired = &plan.vxlan;
        let tunnels = plan.tunnels.clone();
        let nodes = Vec::from_iter(desired.iter().map(|peer| peer.node_ip));
        let firewalls = self.firewalls.clone();
        let wireguard = self.wireguard.clone();
        let configure = move || {
            firewalls.lock().iter_mut().try_for_each(|firewall| firewall.set_nodes(&nodes))?;
            wireguard.map_or(Ok(()), |link| link.lock().set_tunnels(&tunnels)).map_err(KernelError::WireGuard)
        };
        match tokio::task::spawn_blocking(configure).await {
            Ok(configured) => configured?,
            // The tokio runtime is shutting down.
            Err(_) => return Ok(()),
        }
        // After a start or an error, the state of the kernel is unknown.
        let applied = self.peers.take();
        if applied.as_ref().is_none_or(|applied| !applied.is_subset(desired)) {
            self.remove_stale_peers(desired).await?;
        }
        for peer in desired.difference(&applied.unwrap_or_default()) {
            self.kernel.add_forwarding(self.index, peer.mac, peer.node_ip).await?;
            self.kernel.add_neighbour(self.index, peer.overlay_ip(), peer.mac).await?;
        }
        self.peers = Some(desired.clone());
        Ok(())
    }

    /// Configures exactly the routes of a plan.
    pub async fn set_routes(&mut self, plan: &Plan) -> Result<(), KernelError> {
        let wireguard = self.wireguard_index();
        let unencrypted = plan.vxlan.iter().map(|peer| &peer.pod_cidr).chain(&plan.withheld);
        let mut desired: Routes = unencrypted.map(|cidr| (*cidr, self.index)).collect();
        desired.extend(plan.encrypted.iter().filter_map(|cidr| Some((*cidr, wireguard?))));
        let applied = self.routes.take();
        if applied.as_ref().is_none_or(|applied| applied.keys().any(|cidr| !desired.contains_key(cidr))) {
            for route in self.kernel.routes().await? {
                let is_on = |link: u32| route.attributes.contains(&RouteAttribute::Oif(link));
                let is_peer_route =
                    (is_on(self.index) && kernel::has_gateway(&route)) || wireguard.is_some_and(is_on);
                if is_peer_route
                    && !kernel::destination(&route).is_some_and(|range| desired.contains_key(&range))
                {
                    self.kernel.delete_route(route).await?;
                }
            }
        }
        let applied = applied.unwrap_or_default();
        for (cidr, link) in desired.iter().filter(|(cidr, link)| applied.get(cidr) != Some(link)) {
            self.kernel.add_route(self.route(plan, *cidr, *link)).await?;
        }
        self.routes = Some(desired);
        Ok(())
    }

    fn route(&self, plan: &Plan, cidr: IpNet, link: u32) -> RouteMessage {
        // Packets of the node itself need a source address whose responses return through the overlay.
        let source = plan.own.iter().find(|own| own.family() == cidr.family()).map(IpNet::network);
        kernel::route(cidr, link, (link == self.index).then(|| cidr.network()), source)
    }

    /// Removes the neighbours and forwarding entries of nodes that are no longer peers.
    async fn remove_stale_peers(&self, desired: &BTreeSet<Peer>) -> Result<(), KernelError> {
        let overlay_ips: BTreeSet<IpAddr> = desired.iter().map(Peer::overlay_ip).collect();
        for neighbour in
            self.kernel.neighbours().await?.into_iter().filter(|n| n.header.ifindex == self.index)
        {
            if !kernel::neighbour_ip(&neighbour).is_some_and(|address| overlay_ips.contains(&address)) {
                self.kernel.delete_neighbour(neighbour).await?;
            }
        }
        let macs: BTreeSet<[u8; 6]> = desired.iter().map(|peer| peer.mac).collect();
        for entry in self.kernel.forwarding(self.index).await? {
            if !kernel::neighbour_mac(&entry).is_some_and(|mac| macs.contains(&mac)) {
                self.kernel.delete_neighbour(entry).await?;
            }
        }
        Ok(())
    }
}

/// Removes the links, and with them their routes and entries.
pub async fn remove(kernel: &Kernel) -> Result<(), KernelError> {
    firewall::remove()?;
    wireguard::remove(kernel).await?;
    match kernel.link(INTERFACE).await? {
        Some(link) => kernel.delete_link(link.header.index).await,
        None => Ok(()),
    }
}

/// Compares the properties that cannot be changed on an existing link.
fn matches_config(link: &LinkMessage, node_ip: IpAddr, underlay: &LinkMessage) -> bool {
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
        match node_ip {
            IpAddr::V4(address) => InfoVxlan::Local(address),
            IpAddr::V6(address) => InfoVxlan::Local6(address),
        },
        InfoVxlan::Link(underlay.header.index),
        InfoVxlan::Learning(false),
    ];
    expected.iter().all(|info| data.contains(info))
}

/// Returns the VXLAN link. Creates it if it is missing, and replaces it if its configuration differs.
async fn ensure_vxlan(
    kernel: &Kernel,
    node_ip: IpAddr,
    underlay: &LinkMessage,
    mtu: u32,
) -> Result<LinkMessage, KernelError> {
    let existing = kernel.link(INTERFACE).await?;
    if let Some(link) = existing.as_ref().filter(|l| !matches_config(l, node_ip, underlay)) {
        kernel.delete_link(link.header.index).await?;
    }
    if !existing.is_some_and(|l| matches_config(&l, node_ip, underlay)) {
        let link = LinkVxlan::new(INTERFACE, VNI).dev(underlay.header.index).port(VXLAN_PORT).learning(false);
        let link = match node_ip {
            IpAddr::V4(address) => link.local(address),
            IpAddr::V6(address) => link.local6(address),
        };
        kernel.add_link(link.mtu(mtu).build()).await?;
    }
    kernel.link(INTERFACE).await?.ok_or(KernelError::NoInterface(INTERFACE.into()))
}
