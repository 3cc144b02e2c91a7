//! Kernel features and firewall settings that the network of a node needs.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::IpNet;
use rtnetlink::{LinkVeth, LinkVxlan};

pub use crate::host_firewall::{ClosedChain, Opener, closed_chains};
use crate::kernel::{Kernel, KernelError, link_name};
use crate::netns;
pub use crate::nft::{BaseChain, hook};
pub use crate::overlay::{VXLAN_PORT, WIREGUARD_PORT};
use crate::proxy::{self, RulesetConfig};

/// Result of a trial of one kernel feature.
#[derive(Debug)]
pub struct Trial {
    pub feature: &'static str,
    /// Kernel modules that implement it, separated by spaces.
    pub modules: &'static str,
    pub result: Result<(), KernelError>,
}

/// Creates links and the service proxy's table in a temporary network namespace. The kernel loads the modules.
pub async fn try_kernel(cluster_cidr: IpNet) -> io::Result<Vec<Trial>> {
    netns::run_in_new(move || async move {
        let kernel = Kernel::open()?;
        let veth = kernel.add_link(LinkVeth::new("one", "two").build()).await;
        let vxlan = kernel.add_link(LinkVxlan::new("vxlan", 1).build()).await;
        let dns = cluster_cidr.addr().is_ipv4().then_some(SocketAddr::from((Ipv4Addr::LOCALHOST, 53)));
        let config = RulesetConfig { cluster_cidr, dns, has_services: true, has_pods: true };
        let table = proxy::try_table(&config).map_err(KernelError::from);
        let netfilter = "nf_tables nft_chain_nat nft_nat nft_masq nft_ct nft_fib_ipv4 nft_reject_ipv4";
        Ok(vec![
            Trial { feature: "veth", modules: "veth", result: veth },
            Trial { feature: "VXLAN", modules: "vxlan", result: vxlan },
            Trial { feature: "nftables", modules: netfilter, result: table },
        ])
    })
    .await?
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
