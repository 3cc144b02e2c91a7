//! Routes, neighbours and forwarding entries in a form in which the kernel's can be compared with the desired ones.

use std::collections::HashSet;
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage};

use crate::kernel::{self, Kernel, KernelError};

/// One entry of the kernel. Links are given by their index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fact {
    Address { link: u32, address: IpAddr },
    Route { link: u32, to: IpNet, gateway: Option<IpAddr>, source: Option<IpAddr> },
    Neighbour { link: u32, address: IpAddr, mac: [u8; 6] },
    Forwarding { link: u32, mac: [u8; 6], node: IpAddr },
}

impl Fact {
    pub fn from_route(route: &RouteMessage) -> Option<Fact> {
        let ip = |address: &RouteAddress| match address {
            RouteAddress::Inet(address) => Some(IpAddr::V4(*address)),
            RouteAddress::Inet6(address) => Some(IpAddr::V6(*address)),
            _ => None,
        };
        let mut link = None;
        let mut gateway = None;
        let mut source = None;
        for attribute in &route.attributes {
            match attribute {
                RouteAttribute::Oif(index) => link = Some(*index),
                RouteAttribute::Gateway(address) => gateway = ip(address),
                RouteAttribute::PrefSource(address) => source = ip(address),
                _ => {}
            }
        }
        Some(Fact::Route { link: link?, to: kernel::destination(route)?, gateway, source })
    }
}

impl fmt::Display for Fact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fact::Address { address, .. } => write!(f, "the address {address}"),
            Fact::Route { to, .. } => write!(f, "the route to {to}"),
            Fact::Neighbour { address, .. } => write!(f, "the neighbour entry of {address}"),
            Fact::Forwarding { node, .. } => write!(f, "the forwarding entry for {node}"),
        }
    }
}

/// Entries that were read from the kernel.
#[derive(Default)]
pub struct Facts(HashSet<Fact>);

impl Facts {
    /// Reads the routes of this crate.
    pub async fn read_routes(&mut self, kernel: &Kernel) -> Result<(), KernelError> {
        self.0.extend(kernel.routes().await?.iter().filter_map(Fact::from_route));
        Ok(())
    }

    /// Reads all permanent neighbours.
    pub async fn read_neighbours(&mut self, kernel: &Kernel) -> Result<(), KernelError> {
        self.0.extend(kernel.neighbours().await?.iter().filter_map(|entry| {
            let address = kernel::neighbour_ip(entry)?;
            let mac = kernel::neighbour_mac(entry)?;
            Some(Fact::Neighbour { link: entry.header.ifindex, address, mac })
        }));
        Ok(())
    }

    pub async fn read_forwarding(&mut self, kernel: &Kernel, link: u32) -> Result<(), KernelError> {
        self.0.extend(kernel.forwarding(link).await?.iter().filter_map(|entry| {
            Some(Fact::Forwarding {
                link,
                mac: kernel::neighbour_mac(entry)?,
                node: kernel::neighbour_ip(entry)?,
            })
        }));
        Ok(())
    }

    pub async fn read_addresses(&mut self, kernel: &Kernel, link: u32) -> Result<(), KernelError> {
        self.0.extend(
            kernel.ip_addresses(link).await?.into_iter().map(|address| Fact::Address { link, address }),
        );
        Ok(())
    }

    /// Describes the first of `desired` that the kernel lacks.
    pub fn drift(&self, desired: impl IntoIterator<Item = Fact>) -> Option<String> {
        let missing = desired.into_iter().find(|fact| !self.0.contains(fact))?;
        Some(format!("{missing} is missing or changed"))
    }
}

/// Describes how a link differs from one that is up and has these attributes.
pub fn link_drift(name: &str, link: Option<&LinkMessage>, desired: &[LinkAttribute]) -> Option<String> {
    let Some(link) = link else { return Some(format!("the link {name} is missing")) };
    if !link.header.flags.contains(LinkFlags::Up) {
        return Some(format!("the link {name} is down"));
    }
    let changed = desired.iter().find(|attribute| !link.attributes.contains(attribute))?;
    Some(format!("the link {name} does not have {changed:?}"))
}
