//! Validation of a Service's cluster IPs and IP families.

use std::collections::HashSet;

use super::{is_headless, needs_cluster_ip};
use crate::definitions::checks::Errors;
use api::field::FieldError;
use api::json::{Value, get, json, text, texts};

const PATH: &str = "spec.clusterIPs";

/// Validates the fields from which addresses are allocated.
pub fn validate_service_addresses(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    if !needs_cluster_ip(object) {
        return errors.0;
    }
    let list: Vec<&str> = texts(object, PATH).collect();
    match (text(object, "spec.clusterIP"), list.first()) {
        ("", Some(_)) => errors.invalid(PATH, json!(list), "must be empty when `clusterIP` is not specified"),
        ("", None) => {}
        (_, None) => errors.required(PATH, ""),
        (one, Some(first)) if one != *first => {
            errors.invalid(PATH, json!(list), "first value must match `clusterIP`");
        }
        _ => {}
    }
    let families: Vec<&str> = texts(object, "spec.ipFamilies").collect();
    let mut seen = HashSet::new();
    for (i, family) in families.iter().enumerate() {
        let path = format!("spec.ipFamilies[{i}]");
        errors.supported(&path, family, &["IPv4", "IPv6"]);
        if !seen.insert(family) {
            errors.duplicate(path, *family);
        }
    }
    let policies = ["PreferDualStack", "RequireDualStack", "SingleStack"];
    errors.supported_if_set(object, "", "spec.ipFamilyPolicy", &policies);
    if list.len() > 2 {
        errors.invalid(PATH, json!(list), "may only hold up to 2 values");
    }
    let is_none = list.first() == Some(&"None");
    if is_none && list.len() > 1 {
        errors.invalid(PATH, json!(list), "'None' must be the first and only value");
    }
    let addresses = list.iter().enumerate().skip(is_none.into());
    let are_ipv6: Vec<bool> =
        addresses.filter_map(|(i, ip)| Some(errors.ip(&format!("{PATH}[{i}]"), ip)?.is_ipv6())).collect();
    if are_ipv6.len() < list.len() {
        return errors.0;
    }
    if list.len() > 1 && are_ipv6.iter().all(|is_ipv6| *is_ipv6 == are_ipv6[0]) {
        errors.invalid(PATH, json!(list), "may specify no more than one IP for each IP family");
    }
    for (i, (is_ipv6, family)) in are_ipv6.into_iter().zip(families).enumerate() {
        if family == if is_ipv6 { "IPv4" } else { "IPv6" } {
            let detail = format!("expected an {family} value as indicated by `ipFamilies[{i}]`");
            errors.invalid(format!("{PATH}[{i}]"), list[i], detail);
        }
    }
    errors.0
}

/// Checks that a service keeps its cluster IPs and families. It may gain or release the second ones.
pub fn update(new: &Value, old: &Value, errors: &mut Errors) {
    if !needs_cluster_ip(new) || !needs_cluster_ip(old) {
        return;
    }
    let has_addresses = !is_headless(new) && !is_headless(old);
    for path in [PATH, "spec.ipFamilies"].into_iter().filter(|path| *path == PATH || has_addresses) {
        for (i, (now, before)) in texts(new, path).zip(texts(old, path)).enumerate() {
            if now != before {
                errors.invalid(format!("{path}[{i}]"), get(new, path).clone(), "may not change once set");
            }
        }
    }
}
