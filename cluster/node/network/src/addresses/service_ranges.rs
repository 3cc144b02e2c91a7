//! Address ranges of Services: that of the cluster, and those of further ServiceCIDRs. Pure.

use std::sync::Arc;

use crate::addresses::family::Address;
use ipnet::IpNet;
use k8s_openapi::api::networking::v1::ServiceCIDR;

/// Returns `first`, and the ranges of the same families in which Services may have addresses: those that are ready, or that are kept after their
/// deletion because Services use them.
pub fn service_ranges(first: &[IpNet], objects: &[Arc<ServiceCIDR>]) -> Vec<IpNet> {
    let is_in_use = |object: &&Arc<ServiceCIDR>| {
        let mut conditions = object.status.iter().flat_map(|status| status.conditions.iter().flatten());
        conditions.any(|c| c.type_ == "Ready" && (c.status == "True" || c.reason == "Terminating"))
    };
    let cidrs = objects.iter().filter(is_in_use).filter_map(|object| object.spec.as_ref()?.cidrs.as_ref());
    let further = cidrs.flatten().filter_map(|cidr| cidr.parse().ok()).map(|range: IpNet| range.trunc());
    let further = further.filter(|range| first.iter().any(|own| own.family() == range.family()));
    let mut ranges: Vec<IpNet> = further.chain(first.iter().copied()).collect();
    ranges.sort_unstable();
    ranges.dedup();
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn ranges_count_while_services_can_use_them() {
        let first: IpNet = "10.96.0.0/16".parse().unwrap();
        for (cidr, status, reason, count) in [
            ("10.97.0.0/24", "True", "", 2),
            ("10.97.0.0/24", "False", "Terminating", 2),
            ("10.97.0.0/24", "False", "Conflict", 1),
            ("10.96.0.0/16", "True", "", 1),
            ("fd00::/112", "True", "", 1),
        ] {
            let ready = json!({"type": "Ready", "status": status, "reason": reason, "message": "",
                "lastTransitionTime": "2026-01-01T00:00:00Z"});
            let object = json!({"spec": {"cidrs": [cidr]}, "status": {"conditions": [ready]}});
            let found = service_ranges(&[first], &[Arc::new(serde_json::from_value(object).unwrap())]);
            assert_eq!((found[0], found.len()), (first, count), "{cidr} {status} {reason}");
        }
    }
}
