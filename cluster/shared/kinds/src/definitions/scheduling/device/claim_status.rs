//! The status of a ResourceClaim: allocation, reservations and the state of its devices.

use std::collections::HashSet;

use super::claim::{
    MAX_CONFIGS, any_object, bounded, configuration, distinct, pool_name, reference, references,
};
use super::slice::binding;
use crate::definitions::checks::Errors;
use crate::definitions::pod_spec::node_selector;
use api::field::FieldError;
use api::formats::names;
use api::json::{Value, get, get_mut, has, items, remove, same, text};
use api::meta::IMMUTABLE;

const MAX_RESULTS: usize = 32;
const MAX_CONSUMERS: usize = 256;
const MAX_CONDITIONS: usize = 8;
const MAX_ADDRESSES: usize = 16;

/// Drops the status of the devices that an update deallocates.
pub fn drop_deallocated(new: &mut Value, old: &Value) {
    let released = &allocated_devices(old) - &allocated_devices(new);
    if let Some(Value::Array(devices)) = get_mut(new, "status.devices") {
        devices.retain(|device| !released.contains(&device_key(device)));
        if devices.is_empty() {
            remove(new, "status.devices");
        }
    }
}

fn allocated_devices(claim: &Value) -> HashSet<String> {
    items(claim, "status.allocation.devices.results").iter().map(device_key).collect()
}

/// Validates the status. The allocation is immutable, and must exist before the claim is reserved.
pub fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let requests = items(new, "spec.devices.requests");
    let is = get(new, "status");
    let was = get(old, "status");
    let consumers = bounded(is, "status", "reservedFor", MAX_CONSUMERS, &mut errors);
    for (i, consumer) in consumers.iter().enumerate() {
        for field in ["resource", "name", "uid"] {
            errors.present(consumer, &format!("status.reservedFor[{i}]"), field);
        }
    }
    distinct(consumers, |c| text(c, "uid"), "status.reservedFor", &mut errors);
    let allocation = get(is, "allocation");
    let known = allocated_devices(new);
    let mut seen = HashSet::new();
    for (i, device) in items(is, "devices").iter().enumerate() {
        let at = format!("status.devices[{i}]");
        let key = device_key(device);
        device_status(device, &at, &mut errors);
        if !known.contains(&key) {
            errors.invalid(&at, key.as_str(), "must be an allocated device in the claim");
        }
        if let Some(key) = seen.replace(key) {
            errors.duplicate(at, key);
        }
    }
    let added = || consumers.iter().any(|c| !items(was, "reservedFor").contains(c));
    if !items(is, "reservedFor").is_empty() && allocation.is_null() {
        let detail = "may not be specified when `allocated` is not set";
        errors.forbidden("status.reservedFor", detail);
    } else if api::meta::is_deleting(new) && added() {
        let detail =
            "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set";
        errors.forbidden("status.reservedFor", detail);
    }
    match (has(was, "allocation"), allocation.is_null()) {
        (true, false) if !same(allocation, get(was, "allocation")) => {
            errors.invalid("status.allocation", allocation.clone(), IMMUTABLE);
        }
        (false, false) => allocated(allocation, requests, &mut errors),
        _ => {}
    }
    errors.0
}

fn allocated(allocation: &Value, requests: &[Value], errors: &mut Errors) {
    const PATH: &str = "status.allocation.devices";
    let devices = get(allocation, "devices");
    for (i, result) in bounded(devices, PATH, "results", MAX_RESULTS, errors).iter().enumerate() {
        let at = format!("{PATH}.results[{i}]");
        reference(text(result, "request"), requests, &format!("{at}.request"), errors);
        device_id(result, &at, errors);
        binding(result, &at, errors);
    }
    for (i, config) in bounded(devices, PATH, "config", 2 * MAX_CONFIGS, errors).iter().enumerate() {
        let at = format!("{PATH}.config[{i}]");
        let source = text(config, "source");
        errors.one_of(&format!("{at}.source"), source, &["FromClaim", "FromClass"]);
        references(config, requests, &at, errors);
        configuration(config, &at, errors);
    }
    let selector = get(allocation, "nodeSelector");
    if !selector.is_null() {
        node_selector(selector, "status.allocation.nodeSelector", errors);
    }
}

fn device_id(of: &Value, path: &str, errors: &mut Errors) {
    errors.driver_name(text(of, "driver"), &format!("{path}.driver"));
    pool_name(text(of, "pool"), &format!("{path}.pool"), errors);
    let device = text(of, "device");
    errors.reasons(&format!("{path}.device"), device, names::label(device));
    errors.name_if_set(of, path, "shareID", uuid);
}

fn uuid(value: &str) -> Vec<String> {
    let is_hex = value.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-'));
    match is_hex && value.split('-').map(str::len).eq([8, 4, 4, 4, 12]) {
        true => Vec::new(),
        false => vec!["uid must be in RFC 4122 normalized form, `xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx` with lowercase hexadecimal characters".into()],
    }
}

/// Returns `DRIVER/POOL/DEVICE`, followed by the ID of the share if the device is shared.
fn device_key(of: &Value) -> String {
    let key = ["driver", "pool", "device"].map(|field| text(of, field)).join("/");
    match text(of, "shareID") {
        "" => key,
        share => format!("{key}:{share}"),
    }
}

fn device_status(device: &Value, path: &str, errors: &mut Errors) {
    device_id(device, path, errors);
    errors.at_most(device, path, "conditions", MAX_CONDITIONS);
    errors.standard_conditions(items(device, "conditions"), &format!("{path}.conditions"));
    if has(device, "data") {
        any_object(get(device, "data"), &format!("{path}.data"), errors);
    }
    let network = get(device, "networkData");
    let at = format!("{path}.networkData");
    for (field, longest) in [("interfaceName", 256), ("hardwareAddress", 128)] {
        if text(network, field).len() > longest {
            errors.push(FieldError::too_long(format!("{at}.{field}"), longest));
        }
    }
    let addresses = bounded(network, &at, "ips", MAX_ADDRESSES, errors);
    for (i, address) in addresses.iter().filter_map(Value::as_str).enumerate() {
        let at = format!("{at}.ips[{i}]");
        match address.parse::<ipnet::IpNet>() {
            Ok(parsed) => _ = errors.canonical(&at, address, parsed),
            Err(_) => errors.invalid(
                at,
                address,
                "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)",
            ),
        }
    }
    distinct(addresses, |address| address.as_str().unwrap_or_default(), &format!("{at}.ips"), errors);
}
