//! Ranges from which Services get their cluster IPs.

use std::net::IpAddr;

use api::accessors::Conditions;
use api::json::Value;
use ipnet::IpNet;

use crate::storage::View;

pub(crate) const SERVICE_CIDRS: &str = "/networking.k8s.io/servicecidrs/";

/// Returns the ranges of the cluster, then those of the same families in the other ServiceCIDRs that are ready.
/// Omits those that cannot be read.
pub(crate) fn service_ranges(first: &[IpNet], view: &View) -> Vec<IpNet> {
    let mut ranges = first.to_vec();
    for object in view.range(SERVICE_CIDRS, None).filter_map(|object| object.parse().ok()).filter(is_ready) {
        let cidrs = object["spec"]["cidrs"].as_array().into_iter().flatten();
        let parsed = cidrs.filter_map(|cidr| cidr.as_str()?.parse::<IpNet>().ok());
        ranges.extend(parsed.filter(|range| {
            !first.contains(range) && first.iter().any(|own| family(own.addr()) == family(range.addr()))
        }));
    }
    ranges
}

/// Returns the name of an address's family in the API.
pub(crate) fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

fn is_ready(range: &Value) -> bool {
    range["metadata"]["deletionTimestamp"].is_null() && range.is_true("Ready")
}
