//! Ranges from which Services get their cluster IPs.

use ipnet::Ipv4Net;
use serde_json::Value;

use crate::storage::View;

const SERVICE_CIDRS: &str = "/networking.k8s.io/servicecidrs/";

/// Returns the range of the cluster, then those of the other ServiceCIDRs that are ready.
pub(crate) fn service_ranges(first: Ipv4Net, view: &View) -> Vec<Ipv4Net> {
    let mut ranges = vec![first];
    for object in view.range(SERVICE_CIDRS, None).filter_map(|object| object.parse().ok()).filter(is_ready) {
        let cidrs = object["spec"]["cidrs"].as_array().into_iter().flatten();
        let parsed = cidrs.filter_map(|cidr| cidr.as_str()?.parse::<Ipv4Net>().ok());
        ranges.extend(parsed.filter(|range| *range != first));
    }
    ranges
}

fn is_ready(range: &Value) -> bool {
    let mut conditions = range["status"]["conditions"].as_array().into_iter().flatten();
    range["metadata"]["deletionTimestamp"].is_null()
        && conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}
