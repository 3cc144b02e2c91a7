//! Allocation of Services' cluster IPs and node ports. They are allocated and released in the transaction that writes
//! the Service, so that two replicas cannot allocate the same one and none leaks.
//!
//! A cluster IP is reserved by an `IPAddress` object of the same name, as in Kubernetes, a node port by an internal
//! key.

mod ip;
mod port;

use std::ops::RangeInclusive;
use std::sync::Arc;

use api::json::{Value, json};
use api::{Ctx, FieldError, Resource, Status};
use ipnet::IpNet;
use kinds::ResourceSet;
use store::Put;

use crate::service_ranges::family;
use crate::storage::View;
use crate::write::{TxnAdditions, Write};

/// Ranges from which addresses and ports are allocated.
pub struct Ranges {
    /// One for each family of the cluster.
    service_cidrs: Vec<IpNet>,
    node_ports: RangeInclusive<u16>,
    /// The resource of the objects that reserve addresses.
    ip_addresses: Arc<Resource>,
}

impl Ranges {
    /// # Panics
    /// Never: IPAddress is a built-in kind.
    pub fn new(service_cidrs: Vec<IpNet>, node_ports: RangeInclusive<u16>) -> Self {
        let builtin = ResourceSet::builtin();
        let ip_addresses = builtin.get("networking.k8s.io", "v1", "ipaddresses").expect("a built-in kind");
        Self { service_cidrs, node_ports, ip_addresses: ip_addresses.clone() }
    }
}

/// Returns the objects that reserve the addresses and the node ports of a Service, as its creation would write them: for
/// Services that were stored by another API server.
///
/// # Errors
/// An object cannot be encoded.
pub fn reservations(ip_addresses: &Arc<Resource>, service: &Value, ctx: &Ctx) -> Result<Vec<Put>, Status> {
    let text = |field: &str| service["metadata"][field].as_str().unwrap_or_default();
    let namespace = text("namespace");
    let name = text("name");
    let addresses = ip::addresses_of(service);
    let addresses =
        addresses.iter().map(|address| ip::reservation(ip_addresses, address, namespace, name, ctx));
    let ports = port::node_ports_of(service);
    let ports = ports.into_iter().map(|port| Ok(port::reservation(port, namespace, &name.into())));
    addresses.chain(ports).collect()
}

fn is_service(resource: &Resource) -> bool {
    resource.group.is_empty() && resource.kind == "Service"
}

/// Allocates missing addresses and ports, reserves those that the Service specifies, and releases those that it no
/// longer needs.
pub fn allocate(
    ranges: &Ranges,
    write: &Write<'_>,
    view: &View,
    service: &mut Value,
    old: Option<&Value>,
    additions: &mut TxnAdditions,
) -> Result<(), Status> {
    if !is_service(write.storage) || write.subresource.is_some() {
        return Ok(());
    }
    let errors_of = |service| match kinds::validate_service_addresses(service) {
        errors if errors.is_empty() => missing_families(ranges, service),
        errors => errors,
    };
    let mut errors = errors_of(&*service);
    // An update may keep what an earlier release accepted.
    let existing = old.map(errors_of).unwrap_or_default();
    errors.retain(|error| !existing.contains(error));
    if !errors.is_empty() {
        let name = service["metadata"]["name"].as_str().unwrap_or_default();
        return Err(Status::invalid(&write.resource.group, &write.resource.kind, name, errors));
    }
    families(ranges, write, service, old)?;
    ip::allocate(ranges, write, view, service, old, additions)?;
    port::allocate(ranges, write, view, service, old, additions)
}

/// Releases the addresses and ports of a deleted Service.
pub fn release(resource: &Resource, view: &View, service: &Value, additions: &mut TxnAdditions) {
    if is_service(resource) {
        ip::release(view, service, additions);
        port::release(view, service, additions);
    }
}

/// Returns errors if a Service requires an IP family that the cluster lacks.
fn missing_families(ranges: &Ranges, service: &Value) -> Vec<FieldError> {
    let spec = &service["spec"];
    // Such a Service may have endpoints of both families in any cluster.
    let is_manual = spec["clusterIP"] == "None" && spec["selector"].as_object().is_none_or(|s| s.is_empty());
    let ([only], false) = (&ranges.service_cidrs[..], is_manual || spec["type"] == "ExternalName") else {
        return Vec::new();
    };
    let mut errors = Vec::new();
    if spec["ipFamilyPolicy"] == "RequireDualStack" {
        let why = "this cluster is not configured for dual-stack services";
        errors.push(FieldError::invalid("spec.ipFamilyPolicy", "RequireDualStack", why));
    }
    let missing = if only.addr().is_ipv4() { "IPv6" } else { "IPv4" };
    if let Some(i) = spec["ipFamilies"].as_array().into_iter().flatten().position(|family| family == missing)
    {
        errors.push(FieldError::invalid(
            format!("spec.ipFamilies[{i}]"),
            missing,
            "not configured on this cluster",
        ));
    }
    errors
}

/// Makes the IP families of a Service match its policy, in a cluster with both.
fn families(
    ranges: &Ranges,
    write: &Write<'_>,
    service: &mut Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let spec = &mut service["spec"];
    if spec["type"] == "ExternalName" {
        return Ok(());
    }
    if spec["ipFamilyPolicy"].is_null() {
        spec["ipFamilyPolicy"] = "SingleStack".into();
    }
    if spec["ipFamilies"].as_array().is_none_or(Vec::is_empty) {
        spec["ipFamilies"] = json!([family(ranges.service_cidrs[0].addr())]);
    }
    if ranges.service_cidrs.len() == 1 {
        return Ok(());
    }
    if spec["ipFamilyPolicy"] != "SingleStack" {
        if spec["ipFamilies"][1].is_null() {
            spec["ipFamilies"] =
                json!([spec["ipFamilies"][0], if spec["ipFamilies"][0] == "IPv4" { "IPv6" } else { "IPv4" }]);
        }
        return Ok(());
    }
    for (field, what) in [("clusterIPs", "cluster IPs"), ("ipFamilies", "IP families")] {
        if spec[field][1].is_null() {
            continue;
        }
        // An update that only changes the policy gives the second family up.
        if old.is_none_or(|old| old["spec"][field] != spec[field]) {
            let why =
                format!("must be 'RequireDualStack' or 'PreferDualStack' when multiple {what} are specified");
            return Err(invalid(write, service, "spec.ipFamilyPolicy", "SingleStack".into(), why));
        }
        spec[field] = json!([spec[field][0]]);
    }
    Ok(())
}

fn invalid(write: &Write<'_>, service: &Value, path: &str, value: Value, why: String) -> Status {
    let name = service["metadata"]["name"].as_str().unwrap_or_default();
    let error = FieldError::invalid(path, value, why);
    Status::invalid(&write.resource.group, &write.resource.kind, name, vec![error])
}
