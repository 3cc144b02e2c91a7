//! Deletes the conntrack entries of flows to endpoints that no longer exist.
//!
//! The kernel translates all packets of a flow like the first one for as long as the flow is active, and UDP
//! connections have no end: without the deletion, a client that keeps its source port would keep sending to
//! the deleted endpoint. The entry of a TCP connection that got no answer stays for two minutes, and sends each new
//! connection from the same port there, too.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use super::service::{Frontend, Target};
use super::state::{Scope, State};
use crate::Protocol;
use crate::addresses::family::{Address, Family};
use crate::addresses::ports::DNS_PORT;
use crate::kernel::netlink::{Attributes, Message, MissingFeature, RequestError, Socket};

const NLM_F_REQUEST: u16 = 0x1;
const NLM_F_ACK: u16 = 0x4;
const NLM_F_DUMP: u16 = 0x300;

/// Bits of a flow's status.
const SEEN_REPLY: u32 = 1 << 1;
const DESTINATION_NAT: u32 = 1 << 5;

/// Constants of `nfnetlink_conntrack.h`.
mod cta {
    pub const GET: u16 = 1 << 8 | 1;
    pub const DELETE: u16 = 1 << 8 | 2;
    pub const TUPLE_ORIGINAL: u16 = 1;
    pub const TUPLE_REPLY: u16 = 2;
    pub const STATUS: u16 = 3;
    pub const ID: u16 = 12;
    pub const STATUS_MASK: u16 = 26;
    pub const TUPLE_IP: u16 = 1;
    pub const TUPLE_PROTOCOL: u16 = 2;
    /// Source and destination.
    pub const IPV4: [u16; 2] = [1, 2];
    pub const IPV6: [u16; 2] = [3, 4];
    pub const PROTOCOL_NUMBER: u16 = 1;
    pub const SOURCE_PORT: u16 = 2;
    pub const DESTINATION_PORT: u16 = 3;
}

/// One direction of a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tuple {
    pub protocol: u8,
    pub source: SocketAddr,
    pub destination: SocketAddr,
}

/// A flow: its original direction, and the reply direction after translation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow {
    pub original: Tuple,
    pub reply: Tuple,
    is_answered: bool,
    id: [u8; 4],
}

/// Kinds of flows that can be stale.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FlowKind {
    Udp,
    UnansweredTcp,
}

impl Flow {
    fn kind(&self) -> Option<FlowKind> {
        match i32::from(self.original.protocol) {
            libc::IPPROTO_UDP => Some(FlowKind::Udp),
            libc::IPPROTO_TCP if !self.is_answered => Some(FlowKind::UnansweredTcp),
            _ => None,
        }
    }
}

/// Input for the decision whether a flow is stale.
pub struct StaleFlowFilter<'a> {
    pub state: &'a State,
    /// Frontends that have just been removed.
    pub removed: &'a BTreeSet<Frontend>,
    pub service_ranges: &'a [IpNet],
    /// Socket address on which the cluster DNS listens.
    pub dns: Option<SocketAddr>,
    /// Addresses at which node ports are reachable.
    pub node_addresses: &'a [IpAddr],
}

/// Lists the flows of a kind that the kernel tracks, and for which `is_wanted` returns true.
pub fn list(
    socket: &Socket,
    family: Family,
    kind: FlowKind,
    is_wanted: impl Fn(&Flow) -> bool,
) -> Result<Vec<Flow>, RequestError> {
    let mut flows = Vec::new();
    let listed = socket.dump(&dump_request(family, kind), |body| {
        flows.extend(decode(body).filter(|flow| flow.kind() == Some(kind) && is_wanted(flow)));
    });
    listed.map(|()| flows).map_err(|error| match error.errno() {
        // This is the kernel's error for an unknown subsystem of netfilter.
        Some(libc::EINVAL) => RequestError::Missing(MissingFeature::new(
            "the netlink interface of connection tracking",
            "NF_CT_NETLINK",
            "nf_conntrack_netlink",
        )),
        _ => error,
    })
}

pub fn delete(socket: &Socket, flows: &[Flow]) -> Result<(), RequestError> {
    for flow in flows {
        match socket.transact(&delete_request(flow)) {
            Ok(()) => {}
            // The flow has expired in the meantime.
            Err(e) if e.errno() == Some(libc::ENOENT) => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

impl StaleFlowFilter<'_> {
    /// Returns whether a new flow with the same first packet would be translated differently. Pure.
    pub fn is_stale(&self, flow: &Flow) -> bool {
        let protocol = match flow.kind() {
            Some(FlowKind::Udp) => Protocol::Udp,
            Some(FlowKind::UnansweredTcp) => Protocol::Tcp,
            None => return false,
        };
        let address = flow.original.destination.ip();
        let port = flow.original.destination.port();
        // With a DNS pod, the address of the cluster DNS is a frontend like any other.
        let is_frontend = || self.state.target(Scope::Inside, Frontend { address, protocol, port }).is_some();
        if let Some(dns) = self.dns.filter(|dns| dns.ip() == address && !is_frontend()) {
            return port == DNS_PORT && flow.reply.source != dns;
        }
        let endpoint = flow.reply.source;
        let is_translated = endpoint != flow.original.destination;
        let is_node_address =
            is_translated || address.is_loopback() || self.node_addresses.contains(&address);
        let addresses = [Some(address), is_node_address.then_some(address.family().unspecified())];
        let frontends: Vec<Frontend> =
            addresses.into_iter().flatten().map(|address| Frontend { address, protocol, port }).collect();
        let scopes = [Some(Scope::Inside), Some(Scope::Outside), is_node_address.then_some(Scope::HostPort)];
        let mut targets = frontends
            .iter()
            .flat_map(|f| scopes.map(|scope| self.state.target(scope?, *f)))
            .flatten()
            .peekable();
        if targets.peek().is_some() {
            return !targets.any(|t| matches!(t, Target::Balance(b) if b.endpoints.contains(&endpoint)));
        }
        // Flows that were translated by another program are ignored.
        is_translated
            && (self.service_ranges.iter().any(|range| range.contains(&address))
                || frontends.iter().any(|f| self.removed.contains(f)))
    }
}

fn dump_request(family: Family, kind: FlowKind) -> Message {
    let mut message = Message::default();
    message.push(cta::GET, NLM_F_REQUEST | NLM_F_DUMP, 1, |m| {
        m.raw(&[family.number(), 0, 0, 0]);
        if kind == FlowKind::UnansweredTcp {
            // Kernels before 5.15 ignore this, and send all flows.
            m.be32(cta::STATUS, DESTINATION_NAT);
            m.be32(cta::STATUS_MASK, DESTINATION_NAT | SEEN_REPLY);
        }
    });
    message
}

fn delete_request(flow: &Flow) -> Message {
    let mut message = Message::default();
    message.push(cta::DELETE, NLM_F_REQUEST | NLM_F_ACK, 1, |m| {
        m.raw(&[flow.original.source.ip().family().number(), 0, 0, 0]);
        m.nested(cta::TUPLE_ORIGINAL, |m| encode(m, &flow.original));
        m.attribute(cta::ID, &flow.id);
    });
    message
}

fn encode(m: &mut Message, tuple: &Tuple) {
    m.nested(cta::TUPLE_IP, |m| {
        let [source, destination] = if tuple.source.is_ipv4() { cta::IPV4 } else { cta::IPV6 };
        m.attribute(source, &tuple.source.ip().bytes());
        m.attribute(destination, &tuple.destination.ip().bytes());
    });
    m.nested(cta::TUPLE_PROTOCOL, |m| {
        m.attribute(cta::PROTOCOL_NUMBER, &[tuple.protocol]);
        m.attribute(cta::SOURCE_PORT, &tuple.source.port().to_be_bytes());
        m.attribute(cta::DESTINATION_PORT, &tuple.destination.port().to_be_bytes());
    });
}

/// Decodes a flow from the body of a message; `None` for flows without ports.
fn decode(body: &[u8]) -> Option<Flow> {
    let attributes = Attributes(body.get(4..)?);
    Some(Flow {
        original: decode_tuple(attributes.nested(cta::TUPLE_ORIGINAL)?)?,
        reply: decode_tuple(attributes.nested(cta::TUPLE_REPLY)?)?,
        is_answered: u32::from_be_bytes(attributes.find(cta::STATUS)?.try_into().ok()?) & SEEN_REPLY != 0,
        id: attributes.find(cta::ID)?.try_into().ok()?,
    })
}

fn decode_tuple(attributes: Attributes) -> Option<Tuple> {
    let ip = attributes.nested(cta::TUPLE_IP)?;
    let protocol = attributes.nested(cta::TUPLE_PROTOCOL)?;
    let address = |side: usize| match ip.find(cta::IPV4[side]) {
        Some(bytes) => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        None => <[u8; 16]>::try_from(ip.find(cta::IPV6[side])?).ok().map(IpAddr::from),
    };
    let port = |kind| Some(u16::from_be_bytes(protocol.find(kind)?.try_into().ok()?));
    Some(Tuple {
        protocol: *protocol.find(cta::PROTOCOL_NUMBER)?.first()?,
        source: SocketAddr::new(address(0)?, port(cta::SOURCE_PORT)?),
        destination: SocketAddr::new(address(1)?, port(cta::DESTINATION_PORT)?),
    })
}

#[cfg(test)]
pub(super) fn flow(original: Tuple, reply: Tuple, is_answered: bool) -> Flow {
    Flow { original, reply, is_answered, id: [0; 4] }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delete_request_identifies_the_flow() {
        let tuple = |s: &str, d: &str| Tuple {
            protocol: 17,
            source: s.parse().unwrap(),
            destination: d.parse().unwrap(),
        };
        let original = tuple("10.244.1.2:4000", "10.96.0.20:53");
        let reply = tuple("10.244.2.3:5353", "10.244.1.2:4000");
        let mut message = Message::default();
        message.nested(cta::TUPLE_ORIGINAL, |m| encode(m, &original));
        message.nested(cta::TUPLE_REPLY, |m| encode(m, &reply));
        message.be32(cta::STATUS, SEEN_REPLY);
        message.attribute(cta::ID, &[1, 2, 3, 4]);
        let body = [&[2, 0, 0, 0], message.as_bytes()].concat();
        let flow = decode(&body).unwrap();
        assert_eq!((flow.original, flow.reply, flow.is_answered), (original, reply, true));
        let request = delete_request(&flow);
        let request = request.as_bytes();
        assert!(
            request.windows(4).any(|w| w == [10, 96, 0, 20]) && request.windows(4).any(|w| w == [1, 2, 3, 4])
        );
        assert_eq!(decode(&[2, 0, 0, 0]), None);
    }
}
