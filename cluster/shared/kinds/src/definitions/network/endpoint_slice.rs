//! EndpointSlice.

use std::collections::HashSet;

use jiff::Timestamp;

use crate::definitions::checks::Errors;
use api::context::Ctx;
use api::field::FieldError;
use api::json::{Value, get, int, items, items_mut, remove, same, set_default, text, texts};
use api::resource::{Resource, Strategy};

use super::endpoints::{endpoint_ip, listed};
use crate::definitions::builtin::{Builtin, Col};
use crate::definitions::warn;
use api::formats::names;
use api::resource::columns::{age_cell, name_cell, text_cell};

pub const ENDPOINT_SLICE: Builtin =
    Builtin::new("discovery.k8s.io", "v1", "EndpointSlice", "endpointslices", "qgS0xkrxYAI=")
        .namespaced()
        .columns(ENDPOINT_SLICE_COLUMNS)
        .generation()
        .strategy(&EndpointSlice);

const ENDPOINT_SLICE_COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("AddressType", "string", "", 0),
    ("Ports", "string", "", 0),
    ("Endpoints", "string", "", 0),
    ("Age", "string", "", 0),
];

const MAX_ENDPOINTS: usize = 1000;
const MAX_PORTS: usize = 20000;
const MAX_ADDRESSES: usize = 100;
const MAX_HINTS: usize = 8;

struct EndpointSlice;

impl Strategy for EndpointSlice {
    fn default(&self, _r: &Resource, object: &mut Value) {
        for port in items_mut(object, "ports") {
            set_default(port, "name", "");
            set_default(port, "protocol", "TCP");
        }
    }

    fn prepare_create(&self, _r: &Resource, object: &mut Value, _ctx: &Ctx) {
        for endpoint in items_mut(object, "endpoints") {
            remove(endpoint, "deprecatedTopology");
        }
    }

    fn prepare_update(&self, r: &Resource, new: &mut Value, old: &Value, ctx: &Ctx) {
        let [labels, endpoints] =
            ["metadata.labels", "endpoints"].map(|path| !same(get(new, path), get(old, path)));
        // Labels determine the slice's Service, so that changing them increments the generation.
        if labels || endpoints {
            api::meta::raise_generation(new, old);
        }
        if endpoints {
            self.prepare_create(r, new, ctx);
        }
    }

    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        errors.one_of("addressType", text(object, "addressType"), &["FQDN", "IPv4", "IPv6"]);
        validate_ports(items(object, "ports"), &mut errors);
        errors.0
    }

    fn validate_create(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let kind = text(object, "addressType");
        let endpoints = items(object, "endpoints");
        if endpoints.len() > MAX_ENDPOINTS {
            errors.push(FieldError::too_many("endpoints", endpoints.len(), MAX_ENDPOINTS));
            return errors.0;
        }
        for (i, endpoint) in endpoints.iter().enumerate() {
            validate_endpoint(endpoint, kind, &format!("endpoints[{i}]"), &mut errors);
        }
        errors.0
    }

    fn validate_update(&self, r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        if items(new, "endpoints") != items(old, "endpoints") {
            errors.extend(self.validate_create(r, new));
        }
        errors.immutable(new, old, "addressType");
        errors.0
    }

    fn warnings(&self, _r: &Resource, object: &Value, old: Option<&Value>) -> Vec<String> {
        let mut found = Vec::new();
        if old.is_none() && text(object, "addressType") == "FQDN" {
            found.push("spec.addressType: FQDN endpoints are deprecated".into());
        }
        for (i, endpoint) in items(object, "endpoints").iter().enumerate() {
            for (j, address) in texts(endpoint, "addresses").enumerate() {
                warn::ip(&format!("endpoints[{i}].addresses[{j}]"), address, &mut found);
            }
        }
        found
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        let port = |port: &Value| {
            let name = text(port, "name");
            match int(port, "port") {
                Some(number) => number.to_string(),
                None if name.is_empty() => "*".into(),
                None => name.to_owned(),
            }
        };
        let ports: Vec<String> = items(object, "ports").iter().map(port).collect();
        let endpoints = items(object, "endpoints").iter();
        let addresses: Vec<String> =
            endpoints.flat_map(|e| texts(e, "addresses")).map(str::to_owned).collect();
        vec![
            name_cell(object),
            text_cell(object, "addressType"),
            listed(&ports, 3, "<unset>").into(),
            listed(&addresses, 3, "<unset>").into(),
            age_cell(object, now),
        ]
    }
}

fn validate_endpoint(endpoint: &Value, kind: &str, path: &str, errors: &mut Errors) {
    let addresses: Vec<&str> = texts(endpoint, "addresses").collect();
    if addresses.is_empty() {
        errors.required(format!("{path}.addresses"), "must contain at least 1 address");
    } else if addresses.len() > MAX_ADDRESSES {
        let path = format!("{path}.addresses");
        errors.push(FieldError::too_many(path, addresses.len(), MAX_ADDRESSES));
    }
    for (i, address) in addresses.iter().enumerate() {
        let at = format!("{path}.addresses[{i}]");
        match kind {
            "FQDN" => domain_name(address, &at, errors),
            "IPv4" | "IPv6" => {
                let Some(ip) = errors.ip(&at, address) else { continue };
                if kind == "IPv6" && !errors.canonical(&at, address, ip) {
                    continue;
                }
                if ip.is_ipv6() != (kind == "IPv6") {
                    errors.invalid(
                        format!("{path}.addresses"),
                        *address,
                        format!("must be an {kind} address"),
                    );
                }
                endpoint_ip(address, &at, errors);
            }
            _ => {}
        }
    }
    errors.name_if_set(endpoint, path, "nodeName", names::subdomain);
    errors.name_if_set(endpoint, path, "hostname", names::label);
    hints(endpoint, "forZones", names::label_value, &format!("{path}.hints"), errors);
    hints(endpoint, "forNodes", names::subdomain, &format!("{path}.hints"), errors);
}

/// Validates a fully qualified domain name, which may end with a dot.
fn domain_name(name: &str, path: &str, errors: &mut Errors) {
    let name = name.strip_suffix('.').filter(|name| !name.is_empty()).unwrap_or(name);
    if errors.domain(path, name, 2) {
        name.split('.').for_each(|label| errors.reasons(path, label, names::label(label)));
    }
}

/// Validates topology hints: the zones or nodes that should use the endpoint.
fn hints(
    endpoint: &Value,
    field: &str,
    reasons: impl Fn(&str) -> Vec<String>,
    path: &str,
    errors: &mut Errors,
) {
    let list = items(get(endpoint, "hints"), field);
    let path = format!("{path}.{field}");
    if list.len() > MAX_HINTS {
        return errors.push(FieldError::too_many(path, list.len(), MAX_HINTS));
    }
    for (i, hint) in list.iter().enumerate() {
        let at = format!("{path}[{i}].name");
        let name = text(hint, "name");
        if list[..i].iter().any(|other| text(other, "name") == name) {
            errors.duplicate(at.as_str(), name);
        }
        errors.reasons(&at, name, reasons(name));
    }
}

fn validate_ports(ports: &[Value], errors: &mut Errors) {
    if ports.len() > MAX_PORTS {
        errors.push(FieldError::too_many("ports", ports.len(), MAX_PORTS));
        return;
    }
    let mut seen: HashSet<&str> = HashSet::new();
    for (i, port) in ports.iter().enumerate() {
        let path = format!("ports[{i}]");
        let name = text(port, "name");
        if !name.is_empty() {
            errors.reasons(&format!("{path}.name"), name, names::label(name));
        }
        if !seen.insert(name) {
            errors.duplicate(format!("{path}.name"), name);
        }
        errors.supported_if_set(port, &path, "protocol", &["SCTP", "TCP", "UDP"]);
        errors.name_if_set(port, &path, "appProtocol", names::qualified);
    }
}
