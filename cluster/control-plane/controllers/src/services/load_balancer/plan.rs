//! Decides the addresses of one LoadBalancer Service.

use super::pool::AddressRange;
use api::accessors::{Annotated, Conditions};
use api::well_known::ADDRESS_ASSIGNED_CONDITION;
use k8s_openapi::{api::core::v1::Service, apimachinery::pkg::apis::meta::v1::Condition};
use std::net::IpAddr;

/// `loadBalancerClass` of this controller. It also handles Services without a class.
const CLASS: &str = "trireme.io/layer2";
/// Annotations with requested addresses, separated by commas: those of MetalLB, kube-vip and Cilium.
const REQUESTS: [&str; 4] = [
    "metallb.io/loadBalancerIPs",
    "metallb.universe.tf/loadBalancerIPs",
    "kube-vip.io/loadbalancerIPs",
    "lbipam.cilium.io/ips",
];

/// Desired status of a Service.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The Service is not one of this controller, and has no condition of it.
    Foreign,
    /// At most one for each family of the Service; not empty.
    Assigned(Vec<IpAddr>),
    /// It has no address: the reason and the message.
    Pending(&'static str, String),
}

/// Returns the outcome for a Service. `user_of` names the other user of an address, if it has one.
///
/// A Service keeps its address, also outside the pool, unless it requests another one that is available.
pub(super) fn plan(
    service: &Service,
    pool: &[AddressRange],
    user_of: &dyn Fn(IpAddr) -> Option<&'static str>,
) -> Outcome {
    let Some(spec) = service.spec.as_ref().filter(|spec| spec.type_.as_deref() == Some("LoadBalancer"))
    else {
        return Outcome::Foreign;
    };
    let ingress =
        service.status.iter().filter_map(|status| status.load_balancer.as_ref()?.ingress.as_ref()).flatten();
    let mut current: Vec<IpAddr> =
        ingress.clone().filter_map(|ingress| ingress.ip.as_ref()?.parse().ok()).collect();
    if condition(service).is_none_or(|condition| condition.message != assigned_message(&current)) {
        current.clear();
    }
    let is_requested = match spec.load_balancer_class.as_deref() {
        Some(class) => class == CLASS,
        None => !pool.is_empty() || !current.is_empty(),
    };
    // An address without this condition is that of another controller.
    if !is_requested || (ingress.count() > 0 && current.is_empty()) {
        return Outcome::Foreign;
    }
    // A cluster with one family accepts Services that ask for both.
    let served = spec.cluster_ips.as_ref().map_or(1, Vec::len);
    let mut families: Vec<bool> =
        spec.ip_families.iter().flatten().take(served).map(|name| name == "IPv4").collect();
    families.extend(families.is_empty().then_some(true));
    let (field, requests) = requests(service);
    let choose = |is_ipv4: bool| {
        let current = current.iter().copied().find(|address| address.is_ipv4() == is_ipv4);
        let pool: Vec<_> = pool.iter().copied().filter(|range| range.is_ipv4() == is_ipv4).collect();
        let of_family = requests.iter().find(|text| text.contains(':') != is_ipv4);
        let chosen = match of_family.or(requests.first().filter(|_| families.len() == 1)) {
            Some(text) if text.parse().ok() != current || current.is_none() => {
                requested((field, text), &pool, user_of)
            }
            _ => current.map_or_else(|| first_free(&pool, user_of), Ok),
        };
        chosen.or_else(|pending| current.ok_or(pending))
    };
    let mut chosen: Vec<_> = families.iter().map(|is_ipv4| choose(*is_ipv4)).collect();
    let addresses: Vec<IpAddr> = chosen.iter().flatten().copied().collect();
    match chosen.swap_remove(0) {
        Err(pending) if addresses.is_empty() => pending,
        _ => Outcome::Assigned(addresses),
    }
}

/// Returns the message of the condition for addresses. It identifies those that this controller has assigned.
pub(super) fn assigned_message(addresses: &[IpAddr]) -> String {
    let list: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    format!("Assigned the address{} {}", if list.len() > 1 { "es" } else { "" }, list.join(" and "))
}

/// Returns the condition of this controller.
pub(super) fn condition(service: &Service) -> Option<&Condition> {
    service.condition(ADDRESS_ASSIGNED_CONDITION)
}

/// Returns the addresses that a Service requests, and the field or annotation with them.
fn requests(service: &Service) -> (&'static str, Vec<&str>) {
    let annotated = REQUESTS.iter().filter_map(|name| Some((*name, service.metadata.annotation(name)?)));
    let in_spec = service
        .spec
        .iter()
        .filter_map(|spec| Some(("spec.loadBalancerIP", spec.load_balancer_ip.as_deref()?)));
    let found = in_spec.chain(annotated).find(|(_, list)| !list.trim().is_empty());
    found.map_or(("", Vec::new()), |(field, list)| (field, list.split(',').map(str::trim).collect()))
}

fn requested(
    (field, text): (&str, &str),
    pool: &[AddressRange],
    user_of: &dyn Fn(IpAddr) -> Option<&'static str>,
) -> Result<IpAddr, Outcome> {
    let Some(address) = text.parse().ok().filter(|address| pool.iter().any(|range| range.contains(*address)))
    else {
        let message = format!("{field} {text} is not among the servers' --load-balancer-addresses");
        return Err(Outcome::Pending("AddressNotInPool", message));
    };
    match user_of(address) {
        Some(user) => Err(Outcome::Pending("AddressInUse", format!("{field} {text} is {user}"))),
        None => Ok(address),
    }
}

fn first_free(
    pool: &[AddressRange],
    user_of: &dyn Fn(IpAddr) -> Option<&'static str>,
) -> Result<IpAddr, Outcome> {
    match pool.iter().flat_map(AddressRange::addresses).find(|address| user_of(*address).is_none()) {
        Some(address) => Ok(address),
        None => {
            let message = "No address is free: add a range to the servers' --load-balancer-addresses";
            Err(Outcome::Pending("PoolExhausted", message.to_owned()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, object};
    use serde_json::json;

    #[test]
    fn a_service_gets_an_address_for_each_of_its_families() {
        let pool = ["192.0.2.1", "fd00::/126"].map(|range| range.parse().unwrap());
        for (pool, families, request, expected) in [
            (&pool[..], &["IPv6", "IPv4"][..], "", &["fd00::1", "192.0.2.1"][..]),
            (&pool, &["IPv4", "IPv6"], "fd00::3", &["192.0.2.1", "fd00::3"]),
            (&pool, &["IPv6"], "", &["fd00::1"]),
            (&pool[..1], &["IPv6", "IPv4"], "", &["192.0.2.1"]),
        ] {
            let spec = json!({ "type": "LoadBalancer", "ipFamilies": families, "clusterIPs": families, "loadBalancerIP": request });
            let expected = Outcome::Assigned(expected.iter().map(|text| text.parse().unwrap()).collect());
            assert_eq!(plan(&object(json!({ "spec": spec })), pool, &|_| None), expected, "{spec}");
        }
    }

    #[test]
    fn annotations_of_other_load_balancers_request_addresses() {
        let pool = ["192.0.2.0/29", "fd00::/126"].map(|range| range.parse().unwrap());
        let families = ["IPv4", "IPv6"];
        for name in REQUESTS {
            let outcome = |request: &str| {
                let spec = json!({ "type": "LoadBalancer", "ipFamilies": families, "clusterIPs": families });
                plan(
                    &object(json!({ "metadata": { "annotations": { name: request } }, "spec": spec })),
                    &pool,
                    &|_| None,
                )
            };
            let requested = ["192.0.2.5", "fd00::3"].map(|text| text.parse().unwrap());
            assert_eq!(outcome("fd00::3, 192.0.2.5"), Outcome::Assigned(requested.into()));
            assert!(
                matches!(outcome("192.0.2.99,fd00::99"), Outcome::Pending("AddressNotInPool", why) if why.starts_with(name))
            );
        }
    }

    #[test]
    fn services_get_and_keep_addresses() {
        let full = "192.0.2.1";
        let class = json!({ "loadBalancerClass": CLASS });
        let pool = "192.0.2.0/30";
        let request = |ip: &str| json!({ "loadBalancerIP": ip });
        // Pool, in which 192.0.2.1 is taken; spec; last part of the address in the status and in the condition; outcome.
        for (pool, mut spec, status, condition, expected) in [
            (pool, json!({}), None, None, "192.0.2.2"),
            (pool, class.clone(), None, None, "192.0.2.2"),
            (pool, json!({}), Some(3), Some(3), "192.0.2.3"),
            (pool, json!({}), Some(99), Some(99), "192.0.2.99"),
            (pool, json!({}), None, Some(3), "192.0.2.2"),
            (pool, request("192.0.2.3"), None, None, "192.0.2.3"),
            (pool, request("192.0.2.3"), Some(2), Some(2), "192.0.2.3"),
            (pool, request("192.0.2.1"), Some(2), Some(2), "192.0.2.2"),
            (pool, request("192.0.2.1"), None, None, "AddressInUse"),
            (pool, request("192.0.2.9"), None, None, "AddressNotInPool"),
            (pool, request("invalid"), None, None, "AddressNotInPool"),
            (full, json!({}), None, None, "PoolExhausted"),
            (pool, json!({}), Some(3), None, "foreign"),
            (pool, json!({}), Some(3), Some(2), "foreign"),
            (pool, json!({ "loadBalancerClass": "example.com/other" }), None, None, "foreign"),
            (pool, json!({ "type": "ClusterIP" }), None, Some(2), "foreign"),
            ("", json!({}), None, None, "foreign"),
            ("", json!({}), Some(2), Some(2), "192.0.2.2"),
            ("", class, None, None, "PoolExhausted"),
        ] {
            spec.as_object_mut().unwrap().entry("type").or_insert("LoadBalancer".into());
            let address = |last: u8| IpAddr::from([192, 0, 2, last]);
            let ingress = status.map(|last| [json!({ "ip": address(last).to_string() })]);
            let conditions = condition.map(|last| {
                [json!({ "type": ADDRESS_ASSIGNED_CONDITION, "status": "True", "reason": "Assigned", "lastTransitionTime": START,
                    "message": assigned_message(&[address(last)]) })]
            });
            let service = json!({ "spec": spec, "status": { "loadBalancer": { "ingress": ingress }, "conditions": conditions } });
            let pool = Vec::from_iter(pool.parse().ok());
            let found =
                match plan(&object(service.clone()), &pool, &|ip| (ip == address(1)).then_some("taken")) {
                    Outcome::Foreign => "foreign".to_owned(),
                    Outcome::Assigned(addresses) => addresses[0].to_string(),
                    Outcome::Pending(reason, _) => reason.to_owned(),
                };
            assert_eq!(found, expected, "{service}");
        }
    }
}
