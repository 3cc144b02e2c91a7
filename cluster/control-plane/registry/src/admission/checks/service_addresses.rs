//! External addresses of Services must not be in the range of cluster IPs, where they would intercept the traffic of
//! another Service. External IPs must not be those of pods or of the pool of load balancers either.

use std::collections::HashSet;
use std::net::IpAddr;

use api::json::Value;
use api::{FieldError, Status, field};
use ipnet::IpNet;

use crate::admission::Attributes;
use crate::service_ranges::{SERVICE_CIDRS, service_ranges};

/// Rejects new external addresses within these ranges. Existing ones may stay.
///
/// # Errors
/// 422 with each such address.
pub(crate) fn check(attributes: &Attributes<'_>, service: &Value) -> Result<(), Status> {
    if addresses(service).next().is_none() {
        return Ok(());
    }
    attributes.view.check_keys(SERVICE_CIDRS)?;
    let ranges = service_ranges(&attributes.handles.service_cidrs, attributes.view);
    let mut errors = Vec::new();
    field::extend(&mut errors, ranges.into_iter().flat_map(|range| problems(range, service, attributes.old)));
    let handles = attributes.handles;
    for (ranges, what) in [
        (&handles.pod_cidrs, "the pod network"),
        (
            &handles.load_balancer_pool,
            "the pool of load balancers: request its addresses with loadBalancerIP",
        ),
    ] {
        field::extend(&mut errors, foreign_external_ips(ranges, what, service, attributes.old));
    }
    match errors.is_empty() {
        true => Ok(()),
        false => Err(Status::invalid("", "Service", attributes.name, errors)),
    }
}

fn problems(range: IpNet, service: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let known: HashSet<IpAddr> = old.into_iter().flat_map(addresses).map(|(_, address)| address).collect();
    let is_refused = |address: &IpAddr| range.contains(address) && !known.contains(address);
    let refused = addresses(service).filter(|(_, address)| is_refused(address));
    let why = format!("must not be in the range of cluster IPs ({range})");
    refused.map(|(path, address)| FieldError::invalid(path, address.to_string(), why.clone())).collect()
}

/// Returns an error for each external IP in `ranges` that the Service neither has already, nor was assigned.
fn foreign_external_ips(
    ranges: &[IpNet],
    what: &str,
    service: &Value,
    old: Option<&Value>,
) -> Vec<FieldError> {
    // Anybody can request an address.
    let own = old.into_iter().flat_map(addresses).filter(|(path, _)| path != "spec.loadBalancerIP");
    let own: HashSet<IpAddr> = own.map(|(_, address)| address).collect();
    let external = addresses(service).filter(|(path, _)| path.starts_with("spec.externalIPs"));
    let refused =
        external.filter(|(_, ip)| ranges.iter().any(|range| range.contains(ip)) && !own.contains(ip));
    refused
        .map(|(path, ip)| FieldError::invalid(path, ip.to_string(), format!("must not be in {what}")))
        .collect()
}

/// Returns the addresses of a Service besides its cluster IPs, with their field paths.
fn addresses(service: &Value) -> impl Iterator<Item = (String, IpAddr)> {
    let spec = &service["spec"];
    let balancer = &service["status"]["loadBalancer"]["ingress"];
    let external = numbered(&spec["externalIPs"]).map(|(i, ip)| (format!("spec.externalIPs[{i}]"), ip));
    let balanced =
        numbered(balancer).map(|(i, entry)| (format!("status.loadBalancer.ingress[{i}].ip"), &entry["ip"]));
    let requested = std::iter::once(("spec.loadBalancerIP".to_owned(), &spec["loadBalancerIP"]));
    let texts = external.chain(balanced).chain(requested);
    texts.filter_map(|(path, ip)| Some((path, ip.as_str()?.parse::<IpAddr>().ok()?.to_canonical())))
}

fn numbered(list: &Value) -> impl Iterator<Item = (usize, &Value)> {
    list.as_array().into_iter().flatten().enumerate()
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    #[test]
    fn service_range_addresses_are_only_allowed_as_cluster_ips() {
        let range = "10.96.0.0/16".parse().unwrap();
        let external = |ips: &[&str]| json!({"spec": {"clusterIP": "10.96.0.9", "externalIPs": ips}});
        let table = [
            (external(&["192.0.2.1", "10.97.0.1"]), None, vec![]),
            (external(&["192.0.2.1", "10.96.0.1"]), None, vec!["spec.externalIPs[1]"]),
            (external(&["::ffff:10.96.0.1"]), None, vec!["spec.externalIPs[0]"]),
            (json!({"spec": {"loadBalancerIP": "10.96.0.1"}}), None, vec!["spec.loadBalancerIP"]),
            (
                json!({"status": {"loadBalancer": {"ingress": [{"hostname": "h"}, {"ip": "10.96.0.1"}]}}}),
                None,
                vec!["status.loadBalancer.ingress[1].ip"],
            ),
            // Existing addresses stay; new ones are rejected.
            (external(&["10.96.0.1"]), Some(external(&["10.96.0.1"])), vec![]),
            (
                external(&["10.96.0.2", "10.96.0.1"]),
                Some(external(&["10.96.0.1"])),
                vec!["spec.externalIPs[0]"],
            ),
        ];
        for (service, old, expected) in table {
            let found = problems(range, &service, old.as_ref());
            let paths: Vec<&str> = found.iter().map(|error| error.path.as_str()).collect();
            assert_eq!(paths, expected, "{service}");
        }
    }
}
