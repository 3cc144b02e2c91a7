//! The link of a pod: a veth pair, one end `eth0` in the pod's namespace, the other on the node.
//!
//! The pod has a /32 address and a default route through 169.254.1.1, an address that no interface has; a
//! permanent neighbour entry maps it to the node's end. The node has a /32 route to the pod, also with a
//! permanent neighbour entry. There is no bridge and no ARP: every packet passes routing and nftables.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd;

use rtnetlink::packet_route::link::{InfoData, InfoVeth, LinkAttribute, LinkMessage};
use rtnetlink::packet_route::route::RouteScope;
use rtnetlink::{LinkMessageBuilder, LinkUnspec, LinkVeth, RouteMessageBuilder};

use super::Lease;
use crate::kernel::{self, Kernel, KernelError};
use crate::netns;

/// Default gateway of pods: a link-local address that no interface has.
const GATEWAY: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);
/// MAC address of the node's end of every pair. It only needs to be unique within the pair.
const NODE_MAC: [u8; 6] = [0x02, 0x74, 0x72, 0x69, 0x72, 0x65];
/// Name of the interface in a pod.
const POD_INTERFACE: &str = "eth0";
/// Name prefix of the node's ends.
pub const NODE_LINK_PREFIX: &str = "trp";

/// Configuration of a pod's link.
#[derive(Clone, Debug)]
pub struct PodLinkConfig {
    pub lease: Lease,
    /// Source address of packets that the node itself sends to the pod.
    pub node_ip: Ipv4Addr,
    pub mtu: u32,
}

impl PodLinkConfig {
    /// Returns the name of the node's end, which is unique because it is derived from the pod's address.
    pub fn node_interface(&self) -> String {
        interface_name(self.lease.address)
    }
}

fn interface_name(address: Ipv4Addr) -> String {
    format!("{NODE_LINK_PREFIX}{:08x}", u32::from(address))
}

/// Creates the pod's link, or repairs it.
pub async fn attach(kernel: &Kernel, namespace: &File, config: &PodLinkConfig) -> Result<(), KernelError> {
    let name = config.node_interface();
    let existing = kernel.link(&name).await?;
    let is_intact = match &existing {
        Some(link) if alias(link) == Some(&config.lease.uid) => {
            is_peer_in_namespace(namespace, link.header.index).await?
        }
        _ => false,
    };
    if !is_intact {
        if let Some(link) = existing {
            kernel.delete_link(link.header.index).await?;
        }
        match create(kernel, namespace, config).await {
            // The pod has an interface of an earlier attempt that was interrupted.
            Err(error) if error.errno() == Some(libc::EEXIST) => {
                delete_pod_interface(namespace).await?;
                create(kernel, namespace, config).await?;
            }
            result => result?,
        }
    }
    configure_node(kernel, config).await?;
    configure_pod(namespace, config).await?;
    // The end that comes up last has a carrier at once: only the other one is checked.
    kernel.wait_for_carrier(&name).await
}

/// Returns whether the pod has a link.
pub async fn is_attached(kernel: &Kernel, lease: &Lease) -> Result<bool, KernelError> {
    let link = kernel.link(&interface_name(lease.address)).await?;
    Ok(link.is_some_and(|link| alias(&link) == Some(&lease.uid)))
}

/// Deletes the pod's link; deleting one end deletes both.
pub async fn detach(kernel: &Kernel, lease: &Lease) -> Result<(), KernelError> {
    match kernel.link(&interface_name(lease.address)).await? {
        // The address, and so the name, belongs to another pod by now.
        Some(link) if alias(&link) != Some(&lease.uid) => Ok(()),
        Some(link) => kernel.delete_link(link.header.index).await,
        None => Ok(()),
    }
}

/// Returns the indexes of the links of all pods.
pub async fn all_links(kernel: &Kernel) -> Result<Vec<u32>, KernelError> {
    let is_of_pod =
        |name: &str| name.starts_with(NODE_LINK_PREFIX) && name.len() == NODE_LINK_PREFIX.len() + 8;
    let links = kernel.links().await?;
    Ok(links
        .iter()
        .filter(|link| kernel::link_name(link).is_some_and(is_of_pod))
        .map(|l| l.header.index)
        .collect())
}

/// Deletes the links of all pods.
pub async fn remove_all(kernel: &Kernel) -> Result<(), KernelError> {
    for index in all_links(kernel).await? {
        kernel.delete_link(index).await?;
    }
    Ok(())
}

fn alias(link: &LinkMessage) -> Option<&String> {
    link.attributes.iter().find_map(|a| match a {
        LinkAttribute::IfAlias(alias) => Some(alias),
        _ => None,
    })
}

/// Returns whether the interface in the namespace is the peer of the node's link `index`.
async fn is_peer_in_namespace(namespace: &File, index: u32) -> Result<bool, KernelError> {
    netns::run(namespace, move || async move {
        let pod = Kernel::open()?;
        let link = pod.link(POD_INTERFACE).await?;
        let is_peer = |a: &LinkAttribute| matches!(a, LinkAttribute::Link(peer) if *peer == index);
        Ok(link.is_some_and(|l| l.attributes.iter().any(is_peer)))
    })
    .await?
}

async fn delete_pod_interface(namespace: &File) -> Result<(), KernelError> {
    netns::run(namespace, || async {
        let pod = Kernel::open()?;
        match pod.link(POD_INTERFACE).await? {
            Some(link) => pod.delete_link(link.header.index).await,
            None => Ok(()),
        }
    })
    .await?
}

async fn create(kernel: &Kernel, namespace: &File, config: &PodLinkConfig) -> Result<(), KernelError> {
    let peer = LinkMessageBuilder::<LinkUnspec>::new()
        .name(POD_INTERFACE)
        .address(pod_mac(config.lease.address).to_vec())
        .mtu(config.mtu)
        .setns_by_fd(namespace.as_raw_fd())
        .build();
    let link = LinkVeth::new(&config.node_interface(), POD_INTERFACE)
        .set_info_data(InfoData::Veth(InfoVeth::Peer(peer)))
        .address(NODE_MAC.to_vec())
        .mtu(config.mtu)
        .build();
    kernel.add_link(link).await
}

async fn configure_pod(namespace: &File, config: &PodLinkConfig) -> Result<(), KernelError> {
    let address = config.lease.address;
    netns::run(namespace, move || async move {
        let pod = Kernel::open()?;
        pod.set_loopback_up().await?;
        let link = pod.link(POD_INTERFACE).await?.ok_or(KernelError::NoInterface(POD_INTERFACE.into()))?;
        let index = link.header.index;
        pod.set_link(LinkUnspec::new_with_index(index).up().build()).await?;
        pod.add_address(index, address, false).await?;
        pod.add_neighbour(index, GATEWAY, NODE_MAC).await?;
        let gateway = RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(GATEWAY, 32)
            .output_interface(index)
            .scope(RouteScope::Link);
        pod.add_route(gateway.build()).await?;
        let default = RouteMessageBuilder::<Ipv4Addr>::new().gateway(GATEWAY).output_interface(index);
        pod.add_route(default.build()).await
    })
    .await?
}

async fn configure_node(kernel: &Kernel, config: &PodLinkConfig) -> Result<(), KernelError> {
    let name = config.node_interface();
    let link = kernel.link(&name).await?.ok_or_else(|| KernelError::NoInterface(name.clone()))?;
    let index = link.header.index;
    // Strict reverse path filtering: a pod may only send from its own address. Local routing of 127.0.0.0/8
    // makes host ports reachable at 127.0.0.1.
    kernel::set_sysctl(&format!("net/ipv4/conf/{name}/rp_filter"), "1")?;
    kernel::set_sysctl(&format!("net/ipv4/conf/{name}/route_localnet"), "1")?;
    kernel::disable_ipv6(&name)?;
    // The kernel does not accept an alias when a link is created. A link without one is incomplete and is
    // created again.
    kernel.set_link(LinkUnspec::new_with_index(index).alias(config.lease.uid.clone()).up().build()).await?;
    kernel.add_neighbour(index, config.lease.address, pod_mac(config.lease.address)).await?;
    let route = RouteMessageBuilder::<Ipv4Addr>::new()
        .destination_prefix(config.lease.address, 32)
        .output_interface(index)
        .pref_source(config.node_ip)
        .scope(RouteScope::Link)
        .protocol(kernel::ROUTE_PROTOCOL);
    kernel.add_route(route.build()).await
}

/// Returns the MAC address for an IP address of a pod or of a node's end of the overlay.
pub fn pod_mac(address: Ipv4Addr) -> [u8; 6] {
    kernel::mac_for(IpAddr::V4(address))
}
