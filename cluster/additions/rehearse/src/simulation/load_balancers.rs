//! Gives Services of type LoadBalancer an address, for which Helm waits.

use api::json::{Value, items, json};

use super::write::Write;
use crate::objects::is_present;

/// An address for documentation (RFC 5737).
const ADDRESS: &str = "192.0.2.1";

pub fn step(service: &Value) -> Option<Write> {
    let lacks_address =
        service["spec"]["type"] == "LoadBalancer" && items(service, "status.loadBalancer.ingress").is_empty();
    if lacks_address && is_present(service) {
        return Some(Write::status(service, json!({"loadBalancer": {"ingress": [{"ip": ADDRESS}]}})));
    }
    Write::remove_finalizers(service, |name| name == "service.kubernetes.io/load-balancer-cleanup")
}
