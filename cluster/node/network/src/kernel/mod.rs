//! Links, addresses, neighbours and routes of the network namespace in which a [`Kernel`] was opened, over
//! rtnetlink.
//!
//! Its children are the other interfaces to the kernel: netlink, nftables, sysctls and namespaces. `drift` notices changes by other programs.

pub(crate) mod conntrack_limits;
pub(crate) mod drift;
pub mod link_guard;
pub mod nat;
pub(crate) mod netlink;
pub(crate) mod netns;
pub(crate) mod nft;
pub mod placeholder;
pub(crate) mod sysctl;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use ipnet::IpNet;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{
    AddressAttribute, AddressCacheInfo, AddressHeaderFlags, AddressScope,
};
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkInfo, LinkLayerType, LinkMessage, State};
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use rtnetlink::{Handle, LinkUnspec, MulticastGroup, NeighbourMessageBuilder};
use tokio::sync::{Mutex, Semaphore};

use crate::addresses::family::{Address, Family};
use netlink::{MissingFeature, RequestError};

/// Routing protocol number of the routes added by this crate (unassigned in `/etc/iproute2/rt_protos`).
pub const ROUTE_PROTOCOL: RouteProtocol = RouteProtocol::Other(98);

/// Name prefix of the node's ends of the links of pods.
pub const NODE_LINK_PREFIX: &str = "trp";

/// Timeout for a link's carrier. It usually takes milliseconds; the kernel may delay it by up to a second.
const CARRIER_TIMEOUT: Duration = Duration::from_secs(3);

/// Requests that wait for their reply on one socket, beside one dump. The kernel drops the replies that do not fit into its
/// buffer, which takes about 90, and their requests would wait for ever.
const MAX_REQUESTS: usize = 16;

/// Failure of a request to the kernel.
#[derive(Debug, thiserror::Error)]
pub enum KernelError {
    #[error("cannot {action}: {source}")]
    Request { action: &'static str, source: rtnetlink::Error },
    #[error("interface {0} not found")]
    NoInterface(String),
    #[error("interface {0} has no carrier")]
    NoCarrier(String),
    #[error("no interface has the address {0}")]
    NoInterfaceWith(IpAddr),
    #[error("sysctl {path}: {source}")]
    Sysctl { path: PathBuf, source: io::Error },
    #[error("nftables: {0}")]
    Netfilter(#[from] RequestError),
    #[error(transparent)]
    Missing(MissingFeature),
    #[error("the kernel has no WireGuard: load its module (`modprobe wireguard`), or remove --wireguard")]
    NoWireGuard,
    #[error("WireGuard: {0}")]
    WireGuard(#[source] RequestError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl KernelError {
    /// Returns the feature whose absence has caused the error.
    pub fn missing_feature(&self) -> Option<&MissingFeature> {
        match self {
            KernelError::Missing(missing) | KernelError::Netfilter(RequestError::Missing(missing)) => {
                Some(missing)
            }
            _ => None,
        }
    }

    /// Returns the errno with which the kernel rejected the request.
    pub fn errno(&self) -> Option<i32> {
        match self {
            KernelError::Request { source, .. } => errno(source),
            KernelError::Sysctl { source, .. } | KernelError::Io(source) => source.raw_os_error(),
            KernelError::Netfilter(source) | KernelError::WireGuard(source) => source.errno(),
            KernelError::Missing(_) | KernelError::NoWireGuard => None,
            KernelError::NoInterface(_) | KernelError::NoInterfaceWith(_) | KernelError::NoCarrier(_) => None,
        }
    }
}

/// An address of an Ethernet interface.
#[derive(Clone, Copy, Debug)]
pub struct Interface {
    pub index: u32,
    pub mac: [u8; 6],
    /// The address with the prefix length of its subnet.
    pub address: IpNet,
    pub has_carrier: bool,
    /// False: the address has a lifetime.
    pub is_permanent: bool,
}

/// An rtnetlink connection to one network namespace.
#[derive(Clone)]
pub struct Kernel {
    handle: Handle,
    /// Held while objects are listed: the kernel refuses a second dump on the same socket with EBUSY.
    dump: Arc<Mutex<()>>,
    requests: Arc<Semaphore>,
}

impl Kernel {
    /// Opens a connection to the current network namespace. Its task ends when the last clone is dropped.
    pub fn open() -> io::Result<Self> {
        let (connection, handle, _) = rtnetlink::new_connection()?;
        tokio::spawn(connection);
        Ok(Self { handle, dump: Arc::default(), requests: Arc::new(Semaphore::new(MAX_REQUESTS)) })
    }

    /// Runs a request that is not a dump, within [`MAX_REQUESTS`]. It must not be sent before its first poll.
    async fn in_turn<T>(&self, request: impl Future<Output = T>) -> T {
        // The semaphore is never closed.
        let _permit = self.requests.acquire().await;
        request.await
    }

    /// Waits until a link that is up has a queueing discipline: the kernel attaches it asynchronously, and
    /// drops all packets until then. Must be called in the network namespace of the link.
    pub async fn wait_for_carrier(&self, name: &str) -> Result<(), KernelError> {
        if self.has_carrier(name).await? {
            return Ok(());
        }
        let (connection, _, mut changes) = rtnetlink::new_multicast_connection(&[MulticastGroup::Link])?;
        let listener = tokio::spawn(connection);
        let wait = async {
            while !self.has_carrier(name).await? {
                if changes.next().await.is_none() {
                    break;
                }
            }
            Ok(())
        };
        let result = tokio::time::timeout(CARRIER_TIMEOUT, wait).await;
        listener.abort();
        result.unwrap_or_else(|_| Err(KernelError::NoCarrier(name.to_owned())))
    }

    async fn has_carrier(&self, name: &str) -> Result<bool, KernelError> {
        let link = self.link(name).await?;
        Ok(link.is_some_and(|l| l.attributes.contains(&LinkAttribute::OperState(State::Up))))
    }

    pub async fn link(&self, name: &str) -> Result<Option<LinkMessage>, KernelError> {
        let find = async { self.handle.link().dump().match_name(name).execute().try_next().await };
        match self.in_turn(find).await {
            Ok(link) => Ok(link),
            Err(e) if errno(&e) == Some(libc::ENODEV) => Ok(None),
            Err(e) => Err(request("find a link")(e)),
        }
    }

    pub async fn links(&self) -> Result<Vec<LinkMessage>, KernelError> {
        let _dump = self.dump.lock().await;
        self.handle.link().dump().execute().try_collect().await.map_err(request("list links"))
    }

    /// Returns the link that has the address.
    pub async fn link_with_address(&self, address: IpAddr) -> Result<LinkMessage, KernelError> {
        let _dump = self.dump.lock().await;
        let all = self.handle.address().dump().execute();
        let all: Vec<_> = all.try_collect().await.map_err(request("find an address"))?;
        let attributes = [AddressAttribute::Address(address), AddressAttribute::Local(address)];
        let found = all.iter().find(|one| one.attributes.iter().any(|each| attributes.contains(each)));
        let index = found.map(|a| a.header.index).ok_or(KernelError::NoInterfaceWith(address))?;
        let mut links = self.handle.link().dump().match_ifindex(index).execute();
        links.try_next().await.map_err(request("find a link"))?.ok_or(KernelError::NoInterfaceWith(address))
    }

    /// Returns the addresses of the interfaces that use Ethernet and ARP, without link-local ones of IPv6.
    pub async fn ethernet_interfaces(&self) -> Result<Vec<Interface>, KernelError> {
        let dump = self.dump.lock().await;
        let list = self.handle.address().dump();
        let all: Vec<_> = list.execute().try_collect().await.map_err(request("list addresses"))?;
        drop(dump);
        let mut interfaces = Vec::new();
        for message in all {
            let index = message.header.index;
            let prefix_len = message.header.prefix_len;
            let Some(address) = address_of(&message).and_then(|ip| IpNet::new(ip, prefix_len).ok()) else {
                continue;
            };
            let link = self.handle.link().dump().match_ifindex(index).execute().try_next().await;
            let Some(LinkMessage { header, attributes, .. }) = link.map_err(request("find a link"))? else {
                continue;
            };
            let mac = attributes.into_iter().find_map(|attribute| match attribute {
                LinkAttribute::Address(mac) => mac.try_into().ok(),
                _ => None,
            });
            let uses_arp =
                header.link_layer_type == LinkLayerType::Ether && !header.flags.contains(LinkFlags::NoArp);
            let has_carrier = header.flags.contains(LinkFlags::LowerUp);
            interfaces.extend(mac.filter(|_| uses_arp).map(|mac| Interface {
                index,
                mac,
                address,
                has_carrier,
                is_permanent: message.header.flags.contains(AddressHeaderFlags::Permanent),
            }));
        }
        Ok(interfaces)
    }

    pub async fn add_link(&self, link: LinkMessage) -> Result<(), KernelError> {
        let kind = link_kind(&link);
        self.in_turn(self.handle.link().add(link).execute()).await.map_err(|error| {
            match (errno(&error), kind) {
                (Some(libc::EOPNOTSUPP), Some(kind)) => KernelError::Missing(MissingFeature::of_module(
                    &format!("links of the type {kind}"),
                    &kind,
                )),
                _ => request("create a link")(error),
            }
        })
    }

    pub async fn set_link(&self, link: LinkMessage) -> Result<(), KernelError> {
        self.in_turn(self.handle.link().set(link).execute()).await.map_err(request("change a link"))
    }

    /// Sets the loopback interface up. Returns its index.
    pub async fn set_loopback_up(&self) -> Result<u32, KernelError> {
        let index = self.link("lo").await?.ok_or(KernelError::NoInterface("lo".into()))?.header.index;
        self.set_link(LinkUnspec::new_with_ifindex(index).up().build()).await?;
        Ok(index)
    }

    /// Deletes a link; succeeds if it does not exist.
    pub async fn delete_link(&self, index: u32) -> Result<(), KernelError> {
        match self.in_turn(self.handle.link().del_ifindex(index).execute()).await {
            Err(e) if errno(&e) == Some(libc::ENODEV) => Ok(()),
            result => result.map_err(request("delete a link")),
        }
    }

    /// Adds or replaces an address without a subnet. `host`: it is not chosen as source address for other hosts.
    pub async fn add_address(&self, index: u32, address: IpAddr, host: bool) -> Result<(), KernelError> {
        let mut add = self.handle.address().replace_ip(index, address, 8 * address.family().address_len());
        let message = add.message_mut();
        if address.is_ipv6() {
            // It could not be used during duplicate address detection.
            message.header.flags = AddressHeaderFlags::NoDad;
        }
        if host && address.is_ipv4() {
            message.header.scope = AddressScope::Host;
        } else if host {
            // IPv6 ignores the scope, but avoids addresses whose preferred lifetime is over.
            let mut lifetimes = AddressCacheInfo::default();
            lifetimes.ifa_valid = u32::MAX;
            message.attributes.push(AddressAttribute::CacheInfo(lifetimes));
        }
        self.in_turn(add.execute()).await.map_err(request("add an address"))
    }

    /// Adds or renews an address without a subnet, which the kernel removes after `lifetime`. It is not chosen as source
    /// address for other hosts.
    pub async fn add_expiring_address(
        &self,
        index: u32,
        address: IpAddr,
        lifetime: Duration,
    ) -> Result<(), KernelError> {
        let mut add = self.handle.address().replace_ip(index, address, 8 * address.family().address_len());
        let mut lifetimes = AddressCacheInfo::default();
        lifetimes.ifa_valid = lifetime.as_secs().try_into().unwrap_or(u32::MAX);
        add.message_mut().attributes.push(AddressAttribute::CacheInfo(lifetimes));
        add.message_mut().header.flags = AddressHeaderFlags::NoDad;
        self.in_turn(add.execute()).await.map_err(request("add an address"))
    }

    /// Removes an address from a link; succeeds if it does not exist.
    pub async fn delete_address(&self, index: u32, address: IpAddr) -> Result<(), KernelError> {
        for message in self.addresses(index).await? {
            if address_of(&message) != Some(address) {
                continue;
            }
            match self.in_turn(self.handle.address().del(message).execute()).await {
                Err(e) if errno(&e) != Some(libc::EADDRNOTAVAIL) => {
                    return Err(request("delete an address")(e));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the addresses of a link, without link-local ones of IPv6.
    pub async fn ip_addresses(&self, index: u32) -> Result<Vec<IpAddr>, KernelError> {
        Ok(self.addresses(index).await?.iter().filter_map(address_of).collect())
    }

    async fn addresses(
        &self,
        index: u32,
    ) -> Result<Vec<rtnetlink::packet_route::address::AddressMessage>, KernelError> {
        let _dump = self.dump.lock().await;
        let found = self.handle.address().dump().match_ifindex(index).execute();
        found.try_collect().await.map_err(request("list addresses"))
    }

    /// Adds a permanent neighbour entry, which maps an address to a MAC address.
    pub async fn add_neighbour(&self, index: u32, address: IpAddr, mac: [u8; 6]) -> Result<(), KernelError> {
        self.in_turn(self.handle.neighbour().replace(permanent_entry(index, address, mac).build()).execute())
            .await
            .map_err(request("add a neighbour"))
    }

    /// Adds a forwarding database entry, which maps a MAC address to the node behind the VXLAN link.
    pub async fn add_forwarding(&self, index: u32, mac: [u8; 6], node: IpAddr) -> Result<(), KernelError> {
        let entry =
            permanent_entry(index, node, mac).family(AddressFamily::Bridge).flags(NeighbourFlags::Own);
        self.in_turn(self.handle.neighbour().replace(entry.build()).execute())
            .await
            .map_err(request("add a forwarding entry"))
    }

    /// Returns the permanent neighbour entries of all links.
    pub async fn neighbours(&self) -> Result<Vec<NeighbourMessage>, KernelError> {
        let _dump = self.dump.lock().await;
        let all = self.handle.neighbour().dump().execute();
        let all: Vec<NeighbourMessage> = all.try_collect().await.map_err(request("list neighbours"))?;
        Ok(all.into_iter().filter(|n| n.header.state == NeighbourState::Permanent).collect())
    }

    /// Returns the forwarding database entries of a link.
    pub async fn forwarding(&self, index: u32) -> Result<Vec<NeighbourMessage>, KernelError> {
        let _dump = self.dump.lock().await;
        let mut get = self.handle.neighbour().dump().match_family(AddressFamily::Bridge);
        get.message_mut().header.ifindex = index;
        let all: Vec<NeighbourMessage> =
            get.execute().try_collect().await.map_err(request("list forwarding entries"))?;
        let of_link = all.into_iter().filter(|n| n.header.ifindex == index);
        Ok(of_link
            .filter(|n| n.attributes.iter().any(|a| matches!(a, NeighbourAttribute::Destination(_))))
            .collect())
    }

    /// Deletes a neighbour or forwarding entry; succeeds if it does not exist.
    pub async fn delete_neighbour(&self, neighbour: NeighbourMessage) -> Result<(), KernelError> {
        match self.in_turn(self.handle.neighbour().del(neighbour).execute()).await {
            Err(e) if errno(&e) == Some(libc::ENOENT) => Ok(()),
            result => result.map_err(request("delete a neighbour")),
        }
    }

    /// Adds a route, or replaces the one to the same destination.
    pub async fn add_route(&self, route: RouteMessage) -> Result<(), KernelError> {
        self.in_turn(self.handle.route().replace(route).execute()).await.map_err(request("add a route"))
    }

    /// Deletes a route; succeeds if it does not exist.
    pub async fn delete_route(&self, route: RouteMessage) -> Result<(), KernelError> {
        match self.in_turn(self.handle.route().del(route).execute()).await {
            Err(e) if errno(&e) == Some(libc::ESRCH) => Ok(()),
            result => result.map_err(request("delete a route")),
        }
    }

    /// Returns the routes with [`ROUTE_PROTOCOL`].
    pub async fn routes(&self) -> Result<Vec<RouteMessage>, KernelError> {
        let _dump = self.dump.lock().await;
        let mut own = Vec::new();
        let has_ipv6 = std::path::Path::new("/proc/sys/net/ipv6").exists();
        for family in [AddressFamily::Inet].into_iter().chain(has_ipv6.then_some(AddressFamily::Inet6)) {
            let all = self.handle.route().dump().match_family(family).execute();
            let all: Vec<RouteMessage> = all.try_collect().await.map_err(request("list routes"))?;
            own.extend(all.into_iter().filter(|route| route.header.protocol == ROUTE_PROTOCOL));
        }
        Ok(own)
    }
}

fn permanent_entry(index: u32, address: IpAddr, mac: [u8; 6]) -> NeighbourMessageBuilder {
    let entry = NeighbourMessageBuilder::new().ifindex(index).destination(address);
    entry.link_layer_address(&mac).state(NeighbourState::Permanent)
}

/// Returns the bytes of a `struct sockaddr_in` or `struct sockaddr_in6`.
pub fn socket_address(address: SocketAddr) -> Vec<u8> {
    let ip = address.ip();
    let port = address.port().to_be_bytes();
    let family = u16::from(ip.family().number()).to_ne_bytes();
    match ip.family() {
        Family::V4 => [&family[..], &port, &ip.bytes(), &[0; 8]].concat(),
        Family::V6 => [&family[..], &port, &[0; 4], &ip.bytes(), &[0; 4]].concat(),
    }
}

/// Derives a locally administered MAC address from an IP address. Those of IPv6 are folded into 40 bits, so addresses
/// that differ only within 40 consecutive bits get different ones.
pub fn mac_for(address: IpAddr) -> [u8; 6] {
    let bits = address.bits();
    let [.., a, b, c, d, e] = (bits ^ bits >> 40 ^ bits >> 80 ^ bits >> 120).to_be_bytes();
    if address.is_ipv4() { [0x0a, 0x58, b, c, d, e] } else { [0x0e, a, b, c, d, e] }
}

/// Returns a route with [`ROUTE_PROTOCOL`]. `gateway` is taken to be on the link; `source` is for packets of this host.
pub fn route(to: IpNet, link: u32, gateway: Option<IpAddr>, source: Option<IpAddr>) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = to.family().number().into();
    route.header.destination_prefix_length = to.prefix_len();
    route.header.table = RouteHeader::RT_TABLE_MAIN;
    route.header.protocol = ROUTE_PROTOCOL;
    route.header.scope = if gateway.is_some() { RouteScope::Universe } else { RouteScope::Link };
    route.header.kind = RouteType::Unicast;
    route.header.flags = if gateway.is_some() { RouteFlags::OnLink } else { RouteFlags::empty() };
    route.attributes = vec![RouteAttribute::Destination(to.network().into()), RouteAttribute::Oif(link)];
    route.attributes.extend(gateway.map(|address| RouteAttribute::Gateway(address.into())));
    route.attributes.extend(source.map(|address| RouteAttribute::PrefSource(address.into())));
    route
}

/// Returns the destination of a route.
pub fn destination(route: &RouteMessage) -> Option<IpNet> {
    let address = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(address)) => Some(IpAddr::V4(*address)),
        RouteAttribute::Destination(RouteAddress::Inet6(address)) => Some(IpAddr::V6(*address)),
        _ => None,
    });
    IpNet::new(address?, route.header.destination_prefix_length).ok()
}

pub fn has_gateway(route: &RouteMessage) -> bool {
    route.attributes.iter().any(|attribute| matches!(attribute, RouteAttribute::Gateway(_)))
}

/// Returns the address of a neighbour, or the node behind a forwarding entry.
pub fn neighbour_ip(entry: &NeighbourMessage) -> Option<IpAddr> {
    entry.attributes.iter().find_map(|a| match a {
        NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => Some(IpAddr::V4(*address)),
        NeighbourAttribute::Destination(NeighbourAddress::Inet6(address)) => Some(IpAddr::V6(*address)),
        NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => {
            let v4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()
        }
        _ => None,
    })
}

pub fn neighbour_mac(entry: &NeighbourMessage) -> Option<[u8; 6]> {
    entry.attributes.iter().find_map(|a| match a {
        NeighbourAttribute::LinkLayerAddress(mac) => mac[..].try_into().ok(),
        _ => None,
    })
}

/// Returns the type of a virtual link, which is also the name of its module.
fn link_kind(link: &LinkMessage) -> Option<String> {
    link.attributes.iter().find_map(|attribute| {
        let LinkAttribute::LinkInfo(all) = attribute else { return None };
        all.iter()
            .find_map(|info| if let LinkInfo::Kind(kind) = info { Some(kind.to_string()) } else { None })
    })
}

pub fn link_name(link: &LinkMessage) -> Option<&str> {
    link.attributes.iter().find_map(|a| match a {
        LinkAttribute::IfName(name) => Some(name.as_str()),
        _ => None,
    })
}

pub fn link_mtu(link: &LinkMessage) -> Option<u32> {
    link.attributes.iter().find_map(|a| match a {
        LinkAttribute::Mtu(mtu) => Some(*mtu),
        _ => None,
    })
}

fn address_of(message: &rtnetlink::packet_route::address::AddressMessage) -> Option<IpAddr> {
    message.attributes.iter().find_map(|a| match a {
        AddressAttribute::Address(IpAddr::V6(address)) if address.is_unicast_link_local() => None,
        AddressAttribute::Local(address) | AddressAttribute::Address(address) => Some(*address),
        _ => None,
    })
}

fn request(action: &'static str) -> impl Fn(rtnetlink::Error) -> KernelError {
    move |source| KernelError::Request { action, source }
}

fn errno(error: &rtnetlink::Error) -> Option<i32> {
    match error {
        rtnetlink::Error::NetlinkError(message) => Some(-message.code),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_of_many_requests_gets_its_reply() {
        let kernel = Kernel::open().unwrap();
        let requests = Vec::from_iter((0..2000).map(|_| kernel.link("lo")));
        let all = futures::stream::FuturesUnordered::from_iter(requests).try_collect::<Vec<_>>();
        let links =
            tokio::time::timeout(Duration::from_secs(60), all).await.expect("a reply is lost").unwrap();
        assert_eq!(links.iter().flatten().count(), 2000);
    }

    #[tokio::test]
    async fn tasks_can_list_at_the_same_time() {
        let kernel = Kernel::open().unwrap();
        let list = async |_| futures::try_join!(kernel.routes(), kernel.links(), kernel.ip_addresses(1));
        futures::future::try_join_all((0..8).map(list)).await.unwrap();
    }
}
