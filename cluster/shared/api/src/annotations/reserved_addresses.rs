//! Addresses that only the servers know, and that the external IPs of Services must not take over. The servers publish them
//! for the service proxies.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// Annotation of the EndpointSlice `default/kubernetes` with [`ReservedAddresses`] as JSON.
pub const ANNOTATION: &str = "trireme.io/reserved-addresses";

/// Addresses of the control plane and of load balancers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReservedAddresses {
    /// TCP ports of the store's members, and of the API at the virtual IP.
    pub servers: BTreeSet<SocketAddr>,
    /// Addresses that the servers assign to Services of type LoadBalancer.
    pub pool: BTreeSet<IpNet>,
}
