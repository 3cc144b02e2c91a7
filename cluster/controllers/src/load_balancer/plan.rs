//! Decides the address of one LoadBalancer Service.

use super::pool::AddressRange;
use k8s_openapi::{api::core::v1::Service, apimachinery::pkg::apis::meta::v1::Condition};
use std::net::Ipv4Addr;

/// Type of the condition of a Service that this controller handles. Nodes announce its address if it is true.
pub(super) const CONDITION: &str = "trireme.io/AddressAssigned";
/// `loadBalancerClass` of this controller. It also handles Services without a class.
const CLASS: &str = "trireme.io/layer2";

/// Desired status of a Service.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The Service is not one of this controller, and has no condition of it.
    Foreign,
    Assigned(Ipv4Addr),
    /// It has no address: the reason and the message.
    Pending(&'static str, String),
}

/// Returns the outcome for a Service. `user_of` names the other user of an address, if it has one.
///
/// A Service keeps its address, also outside the pool, unless it requests another one that is available.
pub(super) fn plan(
    service: &Service,
    pool: &[AddressRange],
    user_of: &dyn Fn(Ipv4Addr) -> Option<&'static str>,
) -> Outcome {
    let Some(spec) = service.spec.as_ref().filter(|spec| spec.type_.as_deref() == Some("LoadBalancer"))
    else {
        return Outcome::Foreign;
    };
    let ingress =
        service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref()?.first());
    let current = ingress.and_then(|ingress| ingress.ip.as_ref()?.parse().ok());
    let current =
        current.filter(|address| condition(service).is_some_and(|c| c.message == assigned_message(*address)));
    let is_requested = match spec.load_balancer_class.as_deref() {
        Some(class) => class == CLASS,
        None => !pool.is_empty() || current.is_some(),
    };
    // An address without this condition is that of another controller.
    if !is_requested || (ingress.is_some() && current.is_none()) {
        return Outcome::Foreign;
    }
    let chosen = match spec.load_balancer_ip.as_deref().filter(|text| !text.is_empty()) {
        Some(text) if text.parse().ok() != current || current.is_none() => requested(text, pool, user_of),
        _ => current.map_or_else(|| first_free(pool, user_of), Outcome::Assigned),
    };
    match (chosen, current) {
        (Outcome::Pending(..), Some(address)) => Outcome::Assigned(address),
        (chosen, _) => chosen,
    }
}

/// Returns the message of the condition for an address. It identifies the addresses that this controller has assigned.
pub(super) fn assigned_message(address: Ipv4Addr) -> String {
    format!("Assigned the address {address}")
}

/// Returns the condition of this controller.
pub(super) fn condition(service: &Service) -> Option<&Condition> {
    service.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == CONDITION)
}

fn requested(
    text: &str,
    pool: &[AddressRange],
    user_of: &dyn Fn(Ipv4Addr) -> Option<&'static str>,
) -> Outcome {
    let Some(address) = text.parse().ok().filter(|address| pool.iter().any(|range| range.contains(*address)))
    else {
        let message =
            format!("spec.loadBalancerIP {text} is not among the servers' --load-balancer-addresses");
        return Outcome::Pending("AddressNotInPool", message);
    };
    match user_of(address) {
        Some(user) => Outcome::Pending("AddressInUse", format!("spec.loadBalancerIP {text} is {user}")),
        None => Outcome::Assigned(address),
    }
}

fn first_free(pool: &[AddressRange], user_of: &dyn Fn(Ipv4Addr) -> Option<&'static str>) -> Outcome {
    match pool.iter().flat_map(AddressRange::addresses).find(|address| user_of(*address).is_none()) {
        Some(address) => Outcome::Assigned(address),
        None => {
            let message = "No address is free: add a range to the servers' --load-balancer-addresses";
            Outcome::Pending("PoolExhausted", message.to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, object};
    use serde_json::json;

    #[test]
    fn services_get_and_keep_addresses() {
        let (full, class) = ("192.0.2.1", json!({ "loadBalancerClass": CLASS }));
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
            let address = |last: u8| Ipv4Addr::new(192, 0, 2, last);
            let ingress = status.map(|last| [json!({ "ip": address(last).to_string() })]);
            let conditions = condition.map(|last| {
                [json!({ "type": CONDITION, "status": "True", "reason": "Assigned", "lastTransitionTime": START,
                    "message": assigned_message(address(last)) })]
            });
            let service = json!({ "spec": spec, "status": { "loadBalancer": { "ingress": ingress }, "conditions": conditions } });
            let pool = Vec::from_iter(pool.parse().ok());
            let found =
                match plan(&object(service.clone()), &pool, &|ip| (ip == address(1)).then_some("taken")) {
                    Outcome::Foreign => "foreign".to_owned(),
                    Outcome::Assigned(address) => address.to_string(),
                    Outcome::Pending(reason, _) => reason.to_owned(),
                };
            assert_eq!(found, expected, "{service}");
        }
    }
}
