//! The link of a pod: a veth pair, one end `eth0` in the pod's namespace, the other on the node.
//!
//! The pod has a /32 address and a default route through 169.254.1.1, an address that no interface has; a
//! permanent neighbour entry maps it to the node's end. The node has a /32 route to the pod, also with a
//! permanent neighbour entry. There is no bridge and no ARP: every packet passes routing and nftables.
//! IPv6 is the same with /128 and fe80::1.

use std::fs::File;
use std::net::IpAddr;
use std::os::fd::AsRawFd;

use ipnet::IpNet;
use rtnetlink::packet_route::link::{InfoData, InfoVeth, LinkAttribute, LinkMessage};
use rtnetlink::packet_route::route::{RouteFlags, RouteMessage, RouteProtocol};
use rtnetlink::{LinkMessageBuilder, LinkUnspec, LinkVeth};

use super::Lease;
use crate::addresses::family::{Address, Family};
use crate::kernel::drift::{Fact, Facts, link_drift};
use crate::kernel::sysctl::{LinkSysctls, Sysctls};
use crate::kernel::{self, Kernel, KernelError, NODE_LINK_PREFIX, netns};

/// MAC address of the node's end of every pair. It only needs to be unique within the pair.
const NODE_MAC: [u8; 6] = [0x02, 0x74, 0x72, 0x69, 0x72, 0x65];
/// Name of the interface in a pod.
const POD_INTERFACE: &str = "eth0";
/// Stands for the uid of the probe endpoint. It is not a valid uid of a pod.
pub const PROBE_UID: &str = "trireme.probe";

/// Configuration of a pod's link.
#[derive(Clone, Debug)]
pub struct PodLinkConfig {
    pub lease: Lease,
    /// Source addresses of packets that the node itself sends to the pod.
    pub node_ips: Vec<IpAddr>,
    pub mtu: u32,
}

impl PodLinkConfig {
    /// Returns the name of the node's end, which is unique because it is derived from the pod's address.
    pub fn node_interface(&self) -> String {
        match self.lease.uid.as_str() {
            // Rules treat it as the link of a pod, but `all_links` does not count it.
            PROBE_UID => format!("{NODE_LINK_PREFIX}probe"),
            _ => interface_name(self.lease.address),
        }
    }

    /// Describes how the node's end differs from this configuration.
    pub(super) fn drift(
        &self,
        link: Option<&LinkMessage>,
        facts: &Facts,
        sysctls: &LinkSysctls,
    ) -> Option<String> {
        let entries = |link: u32| {
            let mac = kernel::mac_for(self.lease.address);
            let neighbours = self.lease.addresses().map(|address| Fact::Neighbour { link, address, mac });
            facts.drift(neighbours.chain(self.routes(link).filter_map(|route| Fact::from_route(&route))))
        };
        link_drift(&self.node_interface(), link, &[LinkAttribute::Address(NODE_MAC.to_vec())])
            .or_else(|| entries(link?.header.index))
            .or_else(|| self.sysctls().drift(sysctls))
    }

    /// Returns the node's routes to the pod.
    fn routes(&self, link: u32) -> impl Iterator<Item = RouteMessage> {
        self.lease.addresses().map(move |address| {
            let source = self.node_ips.iter().copied().find(|ip| ip.family() == address.family());
            kernel::route(address.into(), link, None, source)
        })
    }

    pub(super) fn sysctls(&self) -> Sysctls {
        Sysctls::pod_link(&self.node_interface(), self.lease.address_in(Family::V6).is_some())
    }
}

fn interface_name(address: IpAddr) -> String {
    format!("{NODE_LINK_PREFIX}{:08x}", address.bits() as u32)
}

/// Returns the default gateway of pods: a link-local address that no interface has.
fn gateway(family: Family) -> IpAddr {
    match family {
        Family::V4 => [169, 254, 1, 1].into(),
        Family::V6 => [0xfe80, 0, 0, 0, 0, 0, 0, 1].into(),
    }
}

/// Creates the pod's link, or repairs it.
pub async fn attach(kernel: &Kernel, namespace: &File, config: &PodLinkConfig) -> Result<(), KernelError> {
    let name = config.node_interface();
    let existing = kernel.link(&name).await?;
    let is_intact = match &existing {
        Some(link) if is_of(link, &config.lease) => {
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
    Ok(link.is_some_and(|link| is_of(&link, lease)))
}

/// Deletes the pod's link; deleting one end deletes both.
pub async fn detach(kernel: &Kernel, lease: &Lease) -> Result<(), KernelError> {
    match kernel.link(&interface_name(lease.address)).await? {
        // The address, and so the name, belongs to another pod by now.
        Some(link) if !is_of(&link, lease) => Ok(()),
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

pub(super) fn is_of(link: &LinkMessage, lease: &Lease) -> bool {
    link.attributes.iter().any(|a| matches!(a, LinkAttribute::IfAlias(alias) if *alias == lease.uid))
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
        .address(kernel::mac_for(config.lease.address).to_vec())
        .mtu(config.mtu)
        .setns_by_fd(namespace.as_raw_fd())
        .build();
    let link = LinkVeth::new(config.node_interface(), POD_INTERFACE)
        .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(peer)]))
        .address(NODE_MAC.to_vec())
        .mtu(config.mtu)
        .build();
    kernel.add_link(link).await
}

async fn configure_pod(namespace: &File, config: &PodLinkConfig) -> Result<(), KernelError> {
    let addresses = config.lease.addresses();
    netns::run(namespace, move || async move {
        let pod = Kernel::open()?;
        pod.set_loopback_up().await?;
        let link = pod.link(POD_INTERFACE).await?.ok_or(KernelError::NoInterface(POD_INTERFACE.into()))?;
        let index = link.header.index;
        pod.set_link(LinkUnspec::new_with_ifindex(index).up().build()).await?;
        for address in addresses {
            let gateway = gateway(address.family());
            let all = IpNet::new_assert(address.family().unspecified(), 0);
            pod.add_address(index, address, false).await?;
            pod.add_neighbour(index, gateway, NODE_MAC).await?;
            for mut route in [
                kernel::route(gateway.into(), index, None, None),
                kernel::route(all, index, Some(gateway), None),
            ] {
                (route.header.protocol, route.header.flags) = (RouteProtocol::Static, RouteFlags::empty());
                pod.add_route(route).await?;
            }
        }
        Ok(())
    })
    .await?
}

pub(super) async fn configure_node(kernel: &Kernel, config: &PodLinkConfig) -> Result<(), KernelError> {
    let name = config.node_interface();
    let link = kernel.link(&name).await?.ok_or_else(|| KernelError::NoInterface(name.clone()))?;
    let index = link.header.index;
    config.sysctls().write()?;
    if !link.attributes.contains(&LinkAttribute::Address(NODE_MAC.to_vec())) {
        kernel.set_link(LinkUnspec::new_with_ifindex(index).address(NODE_MAC.to_vec()).build()).await?;
    }
    // The kernel does not accept an alias when a link is created. A link without one is incomplete and is
    // created again.
    kernel.set_link(LinkUnspec::new_with_ifindex(index).alias(config.lease.uid.clone()).up().build()).await?;
    for address in config.lease.addresses() {
        kernel.add_neighbour(index, address, kernel::mac_for(config.lease.address)).await?;
    }
    for route in config.routes(index) {
        kernel.add_route(route).await?;
    }
    Ok(())
}
