//! The rules that pods need in the machine's firewall. Pure.

use std::net::SocketAddr;

use ipnet::IpNet;

use crate::addresses::family::{Address, Family};
use crate::addresses::ports::Protocol;
use crate::kernel::NODE_LINK_PREFIX;
use crate::kernel::nft::{BaseChain, Comparison, Expression as E, Field, Register, Verdict, hook};

/// Start of each comment, before a colon. Releases up to 0.3 write it as the whole comment.
const MARKER: &str = "trireme pods";
const R0: Register = Register(0);

/// The traffic to accept. The default is none.
#[derive(Clone, Default)]
pub struct PodTraffic {
    pub cluster_cidrs: Vec<IpNet>,
    pub dns: Option<SocketAddr>,
    pub api_ports: Vec<u16>,
}

/// A rule that accepts. In its own chains, iptables must be able to decode it, or it refuses to work with the table.
pub struct Opening {
    /// Identifies the content of the rule, also after a program has saved and restored it.
    pub comment: String,
    pub family: Family,
    pub expressions: Vec<E>,
}

pub fn is_own(comment: &str) -> bool {
    comment.split(':').next() == Some(MARKER)
}

impl PodTraffic {
    /// Returns the rules for a chain of the hook `input` or `forward`.
    pub fn openings(&self, chain: &BaseChain) -> Vec<Opening> {
        let mut openings = Vec::new();
        for &pods in self.cluster_cidrs.iter().filter(|pods| chain.filters(pods.family())) {
            let family = pods.family();
            let conditions =
                if chain.hook == hook::FORWARD { forwarded(chain, pods) } else { self.incoming(family) };
            for (what, condition) in conditions {
                let mut expressions = Vec::new();
                if chain.family == "inet" {
                    expressions.extend([E::L3Protocol { into: R0 }, E::equal(R0, [family.number()])]);
                }
                expressions.extend(condition);
                expressions.push(E::Verdict(Verdict::Accept));
                openings.push(Opening { comment: format!("{MARKER}: {what}"), family, expressions });
            }
        }
        openings
    }

    fn incoming(&self, family: Family) -> Vec<(String, Vec<E>)> {
        let mut conditions = Vec::new();
        if let Some(dns) = self.dns.filter(|dns| dns.ip().family() == family) {
            for (name, protocol) in [("udp", Protocol::Udp), ("tcp", Protocol::Tcp)] {
                let mut condition = vec![
                    E::Payload { field: Field::DestinationAddress, into: R0 },
                    E::equal(R0, dns.ip().bytes()),
                ];
                condition.extend(from_pod_to(protocol, dns.port()));
                conditions.push((format!("DNS {dns}/{name}"), condition));
            }
        }
        for &port in &self.api_ports {
            conditions.push((format!("API {port} {}", family.name()), from_pod_to(Protocol::Tcp, port)));
        }
        conditions
    }
}

/// Connections from outside of the pod network are accepted only in iptables, where kube-proxy accepts them, too.
fn forwarded(chain: &BaseChain, pods: IpNet) -> Vec<(String, Vec<E>)> {
    let [from, mut to] = [Field::SourceAddress, Field::DestinationAddress]
        .map(|field| E::within(field, pods, Comparison::Equal).to_vec());
    let side = if chain.is_of_iptables() {
        "to"
    } else {
        to.extend(E::is_established());
        "replies to"
    };
    vec![(format!("from {pods}"), from), (format!("{side} {pods}"), to)]
}

fn from_pod_to(protocol: Protocol, port: u16) -> Vec<E> {
    vec![
        E::InputInterface { into: R0 },
        E::equal(R0, NODE_LINK_PREFIX),
        E::L4Protocol { into: R0 },
        E::equal(R0, [protocol.number()]),
        E::Payload { field: Field::DestinationPort, into: R0 },
        E::equal(R0, port.to_be_bytes()),
    ]
}
