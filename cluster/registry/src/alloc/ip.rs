//! Allocation of cluster IPs.

use std::net::Ipv4Addr;
use std::sync::Arc;

use api::pipeline::{default, prepare_create};
use api::{Ctx, Resource, Status};
use ipnet::Ipv4Net;
use rand::RngExt;
use serde_json::{Value, json};
use store::{Guard, Op, Put};

use super::{Ranges, invalid};
use crate::service_ranges::service_ranges;
use crate::storage::View;
use crate::write::{TxnAdditions, Write, encoded};

const IP_ADDRESSES: &str = "/networking.k8s.io/ipaddresses/";

/// Returns the cluster IP of a Service, or `None` for headless and ExternalName Services.
pub(super) fn address_of(service: &Value) -> Option<&str> {
    let text = service["spec"]["clusterIP"].as_str()?;
    (service["spec"]["type"] != "ExternalName" && !text.is_empty() && text != "None").then_some(text)
}

pub(super) fn allocate(
    ranges: &Ranges,
    write: &Write<'_>,
    view: &View,
    service: &mut Value,
    old: Option<&Value>,
    additions: &mut TxnAdditions,
) -> Result<(), Status> {
    let before = old.and_then(address_of).map(str::to_owned);
    let external = service["spec"]["type"] == "ExternalName";
    if external {
        // Fields that the Service had as another type are removed.
        if let (Some(spec), Some(_)) = (service["spec"].as_object_mut(), &before) {
            const ADDRESSES: [&str; 4] = ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"];
            spec.retain(|field, _| !ADDRESSES.contains(&field.as_str()));
        }
    }
    let spec = &mut service["spec"];
    if spec["clusterIP"].as_str().unwrap_or_default().is_empty() {
        // `clusterIPs` is the newer form of the same field.
        if let Some(first) = spec["clusterIPs"][0].as_str().filter(|f| !f.is_empty()) {
            spec["clusterIP"] = first.into();
        }
    }
    let wanted = spec["clusterIP"].as_str().unwrap_or_default().to_owned();
    let now = match wanted.as_str() {
        _ if external => None,
        "None" => {
            spec["clusterIPs"] = json!(["None"]);
            None
        }
        "" => Some(match &before {
            Some(kept) => kept.clone(),
            None => find_free_address(ranges, view, service)?,
        }),
        named => Some(named.to_owned()),
    };
    if let Some(address) = &now {
        service["spec"]["clusterIP"] = address.as_str().into();
        service["spec"]["clusterIPs"] = json!([address]);
    }
    if now == before {
        return Ok(());
    }
    if let Some(address) = &now {
        reserve_address(ranges, write, view, service, address, additions)?;
    }
    if let (Some(address), None) = (before, now) {
        release_address(view, &address, additions);
    }
    Ok(())
}

/// Returns a free address of the first range that has one.
fn find_free_address(ranges: &Ranges, view: &View, service: &Value) -> Result<String, Status> {
    let further = || {
        service_ranges(ranges.service_cidr, view)
            .into_iter()
            .skip(1)
            .find_map(|range| free_address(range, view))
    };
    free_address(ranges.service_cidr, view).or_else(further).ok_or_else(|| {
        let name = service["metadata"]["name"].as_str().unwrap_or_default();
        Status::internal(format!("failed to allocate a serviceIP: range is full (service {name})"))
    })
}

/// Returns a free address, starting at a random one in the upper part of the range. The lower part is used last,
/// because users choose static addresses there.
fn free_address(range: Ipv4Net, view: &View) -> Option<String> {
    let first = u32::from(range.network());
    let size = 1u32.checked_shl(32 - u32::from(range.prefix_len())).unwrap_or(u32::MAX);
    let static_size = (size / 16).clamp(16.min(size / 2), 256);
    let usable = static_size..size.saturating_sub(1);
    if usable.is_empty() {
        return None;
    }
    let start = rand::rng().random_range(usable.clone());
    let upper = (start..usable.end).chain(usable.start..start);
    let address = |offset: u32| Ipv4Addr::from(first + offset).to_string();
    let is_free = |a: &String| view.get(&format!("{IP_ADDRESSES}{a}")).is_none();
    upper.chain(1..usable.start).map(address).find(is_free)
}

fn reserve_address(
    ranges: &Ranges,
    write: &Write<'_>,
    view: &View,
    service: &Value,
    address: &str,
    additions: &mut TxnAdditions,
) -> Result<(), Status> {
    let refuse = |why: String| invalid(write, service, "spec.clusterIPs", json!([address]), why);
    let is_usable = |ip: Ipv4Addr, range: Ipv4Net| {
        range.contains(&ip) && ip != range.network() && ip != range.broadcast()
    };
    match address.parse::<Ipv4Addr>() {
        Ok(ip) if is_usable(ip, ranges.service_cidr) => {}
        Ok(ip) if service_ranges(ranges.service_cidr, view).into_iter().any(|range| is_usable(ip, range)) => {
        }
        _ => {
            return Err(refuse(format!(
                "failed to allocate IP {address}: the provided network does not match the current range"
            )));
        }
    }
    let key = format!("{IP_ADDRESSES}{address}");
    if view.get(&key).is_some() {
        return Err(refuse(format!("failed to allocate IP {address}: provided IP is already allocated")));
    }
    additions.guards.push(Guard::Absent { key: key.clone() });
    let name = service["metadata"]["name"].as_str().unwrap_or_default();
    let put = reservation(&ranges.ip_addresses, address, write.namespace, name, &write.ctx())?;
    additions.ops.push(Op::Put(put));
    Ok(())
}

/// Returns the IPAddress that reserves an address for a Service.
pub(super) fn reservation(
    ip_addresses: &Arc<Resource>,
    address: &str,
    namespace: &str,
    name: &str,
    ctx: &Ctx,
) -> Result<Put, Status> {
    let mut object = json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IPAddress",
        "metadata": {"name": address, "labels": {
            "ipaddress.kubernetes.io/ip-family": "IPv4",
            "ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io",
        }},
        "spec": {"parentRef": {"group": "", "resource": "services", "namespace": namespace, "name": name}},
    });
    let ctx = Ctx { namespace: None, ..ctx.clone() };
    default(ip_addresses, &mut object);
    prepare_create(ip_addresses, &mut object, &ctx)?;
    encoded(ip_addresses, format!("{IP_ADDRESSES}{address}"), &object)
}

pub(super) fn release(view: &View, service: &Value, additions: &mut TxnAdditions) {
    if let Some(address) = address_of(service) {
        release_address(view, address, additions);
    }
}

fn release_address(view: &View, address: &str, additions: &mut TxnAdditions) {
    let key = format!("{IP_ADDRESSES}{address}");
    if let Some(held) = view.get(&key) {
        additions.guards.push(Guard::AtRevision { key: key.clone(), revision: held.revision });
        additions.ops.push(Op::Delete { key });
    }
}
