//! Ports of pods and Services.

use std::net::IpAddr;

/// Port at which pods query the cluster DNS.
pub const DNS_PORT: u16 = 53;
/// Port on which the cluster DNS listens. The service proxy redirects port 53 to it, so that other programs can listen on port 53
/// of all addresses.
pub const REDIRECTED_DNS_PORT: u16 = 10053;
/// Default port at which load balancers check the service proxy of a node.
pub const HEALTHZ_PORT: u16 = 10256;
/// Port of the probe endpoint, inside of the pod network.
pub const PROBE_PORT: u16 = 9;

/// The transport protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub enum Protocol {
    #[serde(rename = "TCP")]
    Tcp,
    #[serde(rename = "UDP")]
    Udp,
    #[serde(rename = "SCTP")]
    Sctp,
}

impl Protocol {
    /// Parses the `protocol` of a port in the API, whose default is TCP.
    pub(crate) fn from_api(name: Option<&str>) -> Option<Self> {
        match name {
            None | Some("TCP") => Some(Protocol::Tcp),
            Some("UDP") => Some(Protocol::Udp),
            Some("SCTP") => Some(Protocol::Sctp),
            Some(_) => None,
        }
    }

    /// Returns the protocol number of the IP header.
    pub(crate) fn number(self) -> u8 {
        match self {
            Protocol::Tcp => libc::IPPROTO_TCP as u8,
            Protocol::Udp => libc::IPPROTO_UDP as u8,
            Protocol::Sctp => libc::IPPROTO_SCTP as u8,
        }
    }
}

/// A port of the node that is forwarded to a port of the pod (`ports[].hostPort` of a container).
#[derive(Clone, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub struct HostPort {
    pub protocol: Protocol,
    /// `None`: all addresses of the node.
    pub host_ip: Option<IpAddr>,
    pub host_port: u16,
    pub container_port: u16,
}
