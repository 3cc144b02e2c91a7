//! IPAddress and ServiceCIDR.

use jiff::Timestamp;

use crate::definitions::checks::Errors;
use api::field::FieldError;
use api::json::{Value, get, items, text, texts};
use api::resource::{Resource, Strategy};

use crate::definitions::builtin::{Builtin, Col, GET_PATCH_UPDATE};
use api::formats::names;
use api::meta::{IMMUTABLE, NameRule};
use api::resource::columns::{age_cell, name_cell};

pub const IP_ADDRESS: Builtin =
    Builtin::new("networking.k8s.io", "v1", "IPAddress", "ipaddresses", "3f/plJFChNE=")
        .short(&["ip"])
        .columns(IP_ADDRESS_COLUMNS)
        .names(NameRule::PathSegment)
        .strategy(&Address);

pub const SERVICE_CIDR: Builtin =
    Builtin::new("networking.k8s.io", "v1", "ServiceCIDR", "servicecidrs", "gNLvruQhW2g=")
        .subresources(&[("status", "ServiceCIDR", GET_PATCH_UPDATE)])
        .columns(SERVICE_CIDR_COLUMNS)
        .status_keeps_metadata()
        .strategy(&Cidr);

const IP_ADDRESS_COLUMNS: &[Col] = &[("Name", "string", "name", 0), ("ParentRef", "string", "", 0)];

const SERVICE_CIDR_COLUMNS: &[Col] =
    &[("Name", "string", "name", 0), ("CIDRs", "string", "", 0), ("Age", "string", "", 0)];

struct Address;

impl Strategy for Address {
    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let name = api::meta::name(object);
        if !name.is_empty()
            && let Some(ip) = errors.ip("metadata.name", name)
        {
            errors.canonical("metadata.name", name, ip);
        }
        let parent = get(object, "spec.parentRef");
        if parent.is_null() {
            errors.required("spec.parentRef", "");
            return errors.0;
        }
        let group = text(parent, "group");
        if !group.is_empty() {
            errors.reasons("spec.parentRef.group", group, names::subdomain(group));
        }
        errors.present(parent, "spec.parentRef", "resource");
        errors.present(parent, "spec.parentRef", "name");
        for field in ["resource", "name", "namespace"] {
            let value = text(parent, field);
            errors.reasons(&format!("spec.parentRef.{field}"), value, names::path_segment(value));
        }
        errors.0
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        errors.immutable(new, old, "spec.parentRef");
        errors.0
    }

    fn row(&self, _r: &Resource, object: &Value, _now: Timestamp) -> Vec<Value> {
        let parent = get(object, "spec.parentRef");
        let shown = match parent.is_null() {
            true => "<none>".into(),
            false => {
                let kind = api::status::qualified(text(parent, "resource"), text(parent, "group"));
                let parts = [kind.as_str(), text(parent, "namespace"), text(parent, "name")];
                let parts: Vec<&str> = parts.into_iter().filter(|p| !p.is_empty()).collect();
                parts.join("/").to_lowercase()
            }
        };
        vec![name_cell(object), shown.into()]
    }
}

struct Cidr;

impl Strategy for Cidr {
    fn validate_create(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        cidrs(object, &mut errors);
        errors.0
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let is = items(new, "spec.cidrs");
        let was = items(old, "spec.cidrs");
        // The only allowed change is adding a second address family.
        if is.len() != was.len() && (was.len(), is.len()) != (1, 2) {
            errors.invalid("spec.cidrs", is.to_vec(), IMMUTABLE);
            return errors.0;
        }
        if is.len() > was.len() {
            cidrs(new, &mut errors);
        }
        let changed = is.iter().zip(was).enumerate().filter(|(_, (is, was))| is != was);
        for (i, (is, _)) in changed {
            errors.invalid(format!("spec.cidrs[{i}]"), is.clone(), IMMUTABLE);
        }
        errors.0
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        let cidrs: Vec<&str> = texts(object, "spec.cidrs").collect();
        vec![name_cell(object), cidrs.join(",").into(), age_cell(object, now)]
    }
}

/// Validates the networks: one, or one per address family.
fn cidrs(object: &Value, errors: &mut Errors) {
    const PATH: &str = "spec.cidrs";
    let cidrs: Vec<&str> = texts(object, PATH).collect();
    if cidrs.is_empty() {
        return errors.required(PATH, "at least one CIDR required");
    }
    if cidrs.len() > 2 {
        return errors.invalid(PATH, get(object, "spec").clone(), "may only hold up to 2 values");
    }
    for (i, cidr) in cidrs.iter().enumerate() {
        let at = format!("{PATH}[{i}]");
        if let Some(network) = errors.cidr(&at, cidr) {
            errors.canonical(&at, cidr, network);
        }
    }
    let parsed: Vec<Option<ipnet::IpNet>> = cidrs.iter().map(|cidr| cidr.parse().ok()).collect();
    if let [Some(first), Some(second)] = parsed.as_slice()
        && matches!(first, ipnet::IpNet::V4(_)) == matches!(second, ipnet::IpNet::V4(_))
    {
        let detail =
            "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
        errors.invalid(PATH, get(object, PATH).clone(), detail);
    }
}
