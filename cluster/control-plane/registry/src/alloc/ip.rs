//! Allocation of cluster IPs.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use api::json::{Value, json};
use api::writes::steps::{default, prepare_create};
use api::{Ctx, Resource, Status};
use ipnet::IpNet;
use rand::RngExt;
use store::{Op, Precondition, Put};

use super::{Ranges, invalid};
use crate::service_ranges::{family, service_ranges};
use crate::storage::View;
use crate::write::{TxnAdditions, Write, encoded};

const IP_ADDRESSES: &str = "/networking.k8s.io/ipaddresses/";

/// Returns the cluster IPs of a Service; none for headless and ExternalName Services.
pub(super) fn addresses_of(service: &Value) -> Vec<String> {
    let spec = &service["spec"];
    let texts = [&spec["clusterIP"], &spec["clusterIPs"][1]].into_iter().map_while(Value::as_str);
    texts
        .take_while(|text| spec["type"] != "ExternalName" && !matches!(*text, "" | "None"))
        .map(canonical)
        .collect()
}

/// Returns the one spelling of an address that names its IPAddress.
fn canonical(text: &str) -> String {
    text.parse::<IpAddr>().map_or_else(|_| text.to_owned(), |address| address.to_string())
}

pub(super) fn allocate(
    ranges: &Ranges,
    write: &Write<'_>,
    view: &View,
    service: &mut Value,
    old: Option<&Value>,
    additions: &mut TxnAdditions,
) -> Result<(), Status> {
    let before = old.map(addresses_of).unwrap_or_default();
    let external = service["spec"]["type"] == "ExternalName";
    if external {
        // Fields that the Service had as another type are removed.
        if let (Some(spec), Some(_)) = (service["spec"].as_object_mut(), before.first()) {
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
    let now = match spec["clusterIP"].as_str() {
        _ if external => Vec::new(),
        Some("None") => {
            spec["clusterIPs"] = json!(["None"]);
            Vec::new()
        }
        _ => choose_addresses(ranges, write, view, service, &before)?,
    };
    if let Some(first) = now.first() {
        service["spec"]["clusterIP"] = first.as_str().into();
        service["spec"]["clusterIPs"] = json!(now);
    }
    for address in now.iter().filter(|address| !before.contains(address)) {
        reserve_address(ranges, write, view, service, address, additions)?;
    }
    // Validation rejects a change of the first address.
    for address in before.iter().skip(now.len()) {
        release_address(view, address, additions);
    }
    Ok(())
}

/// Returns an address for each family that both the Service and the cluster have: the requested one, that from `before`,
/// or a free one.
fn choose_addresses(
    ranges: &Ranges,
    write: &Write<'_>,
    view: &View,
    service: &Value,
    before: &[String],
) -> Result<Vec<String>, Status> {
    let requested = addresses_of(service);
    let families = &service["spec"]["ipFamilies"];
    let mut chosen = Vec::new();
    for index in (0..ranges.service_cidrs.len()).filter(|index| families[*index].is_string()) {
        let address = match (requested.get(index), before.get(index)) {
            (Some(new), Some(old)) if index > 0 && new != old => {
                let why = "may not change once set".to_owned();
                return Err(invalid(write, service, "spec.clusterIPs[1]", json!(requested), why));
            }
            (Some(address), _) | (None, Some(address)) => address.clone(),
            (None, None) => {
                let is_of_family = |range: &IpNet| families[index] == family(range.addr());
                let Some(first) = ranges.service_cidrs.iter().find(|range| is_of_family(range)) else {
                    let path = format!("spec.ipFamilies[{index}]");
                    let why = "not configured on this cluster";
                    return Err(invalid(write, service, &path, families[index].clone(), why.to_owned()));
                };
                let further =
                    || service_ranges(&ranges.service_cidrs, view).into_iter().filter(is_of_family).skip(1);
                let found = free_address(*first, view)
                    .or_else(|| further().find_map(|range| free_address(range, view)));
                found.ok_or_else(|| {
                    let name = service["metadata"]["name"].as_str().unwrap_or_default();
                    Status::internal(format!(
                        "failed to allocate a serviceIP: range is full (service {name})"
                    ))
                })?
            }
        };
        chosen.push(address);
    }
    Ok(chosen)
}

/// Returns a free address, starting at a random one in the upper part of the range. The lower part is used last,
/// because users choose static addresses there.
fn free_address(range: IpNet, view: &View) -> Option<String> {
    let size = 1u32.checked_shl((range.max_prefix_len() - range.prefix_len()).into()).unwrap_or(u32::MAX);
    let static_size = (size / 16).clamp(16.min(size / 2), 256);
    let usable = static_size..size.saturating_sub(1);
    if usable.is_empty() {
        return None;
    }
    let start = rand::rng().random_range(usable.clone());
    let upper = (start..usable.end).chain(usable.start..start);
    let address = |offset: u32| match range.network() {
        IpAddr::V4(first) => Ipv4Addr::from(first.to_bits() + offset).to_string(),
        IpAddr::V6(first) => Ipv6Addr::from(first.to_bits() + u128::from(offset)).to_string(),
    };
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
    let is_usable = |ip: IpAddr, range: &IpNet| {
        range.contains(&ip) && ip != range.network() && (ip.is_ipv6() || ip != range.broadcast())
    };
    match address.parse() {
        Ok(ip) if ranges.service_cidrs.iter().any(|range| is_usable(ip, range)) => {}
        Ok(ip) if service_ranges(&ranges.service_cidrs, view).iter().any(|range| is_usable(ip, range)) => {}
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
    additions.preconditions.push(Precondition::Absent { key: key.clone() });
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
            "ipaddress.kubernetes.io/ip-family": if address.contains(':') { "IPv6" } else { "IPv4" },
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
    for address in addresses_of(service) {
        release_address(view, &address, additions);
    }
}

fn release_address(view: &View, address: &str, additions: &mut TxnAdditions) {
    let key = format!("{IP_ADDRESSES}{address}");
    if let Some(held) = view.get(&key) {
        additions.preconditions.push(Precondition::AtRevision { key: key.clone(), revision: held.revision });
        additions.ops.push(Op::Delete { key });
    }
}
