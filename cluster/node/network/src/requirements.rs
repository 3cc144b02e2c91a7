//! Kernel features and firewall settings that the network of a node needs.

use std::io;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use rtnetlink::{LinkBridge, LinkVeth, LinkVxlan};

use crate::addresses::family::Address;
pub use crate::host_firewall::{ClosedChain, Opener, closed_chains};
pub use crate::kernel::netlink::MissingFeature;
pub use crate::kernel::nft::{BaseChain, hook};
use crate::kernel::{Kernel, KernelError, link_name, netns};
pub use crate::overlay::{VXLAN_PORT, WIREGUARD_PORT};
use crate::proxy::{self, RulesetConfig};

/// Result of a trial of one kernel feature.
#[derive(Debug)]
pub struct Trial {
    pub feature: &'static str,
    pub result: Result<(), KernelError>,
}

/// Type of a virtual link.
#[derive(Clone, Copy)]
pub enum Link {
    Veth,
    Vxlan,
    Bridge,
}

/// The links of the built-in pod network.
pub const POD_LINKS: [Link; 2] = [Link::Veth, Link::Vxlan];

/// Creates links, and the service proxy's table for each of the cluster's ranges, in a temporary network namespace. The kernel
/// loads the modules.
pub async fn try_kernel(links: Vec<Link>, cluster_cidrs: Vec<IpNet>) -> io::Result<Vec<Trial>> {
    netns::run_in_new(move || async move {
        let kernel = Kernel::open()?;
        let mut trials = Vec::new();
        for link in links {
            let (feature, message) = match link {
                Link::Veth => ("veth", LinkVeth::new("one", "two").build()),
                Link::Vxlan => ("VXLAN", LinkVxlan::new("vxlan", 1).build()),
                Link::Bridge => ("bridge", LinkBridge::new("bridge").build()),
            };
            trials.push(Trial { feature, result: kernel.add_link(message).await });
        }
        let tables = cluster_cidrs.iter().try_for_each(|&cluster_cidr| {
            let dns = Some(SocketAddr::new(cluster_cidr.addr(), 53));
            proxy::try_table(&RulesetConfig {
                cluster_cidr,
                dns,
                has_services: true,
                has_pods: true,
                has_dns_pod: false,
            })
        });
        trials.push(Trial { feature: "nftables", result: tables.map_err(Into::into) });
        Ok(trials)
    })
    .await?
}

/// Fails if [`try_kernel`] shows that the kernel lacks a feature. Other failures are left to the real work, which
/// reports them with their context. Blocking.
pub fn check_kernel(links: Vec<Link>, cluster_cidrs: Vec<IpNet>) -> Result<(), MissingFeature> {
    let trials = futures::executor::block_on(try_kernel(links, cluster_cidrs)).unwrap_or_default();
    trials
        .iter()
        .find_map(|trial| trial.result.as_ref().err()?.missing_feature().cloned())
        .map_or(Ok(()), Err)
}

/// Tries the interface through which the service proxy deletes UDP flows. Pods also run without it.
pub async fn try_conntrack(cluster_cidr: IpNet) -> Trial {
    let listed = netns::run_in_new(move || async move { proxy::try_conntrack(cluster_cidr.family()) }).await;
    Trial { feature: "conntrack", result: listed.map_err(KernelError::from).and_then(|listed| Ok(listed?)) }
}

/// Returns the subnets of the machine's Ethernet interfaces.
pub async fn subnets() -> Result<Vec<IpNet>, KernelError> {
    Ok(Kernel::open()?.ethernet_interfaces().await?.into_iter().map(|interface| interface.address).collect())
}

/// Returns the name of the interface that has this address.
pub async fn interface_with(address: IpAddr) -> Result<String, KernelError> {
    let link = Kernel::open()?.link_with_address(address).await?;
    Ok(link_name(&link).unwrap_or_default().to_owned())
}
