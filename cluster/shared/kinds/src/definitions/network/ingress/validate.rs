//! Validation of Ingress and IngressClass.

use crate::definitions::checks::Errors;
use api::field::FieldError;
use api::formats::names;
use api::json::{Value, get, has, int, items, text, texts};

const LONGEST_CONTROLLER: usize = 250;

/// Forbidden parts and endings of a path.
const BAD_PARTS: [&str; 5] = ["//", "/./", "/../", "%2f", "%2F"];
const BAD_ENDS: [&str; 2] = ["/..", "/."];

pub fn ingress(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let rules = items(object, "spec.rules");
    let default = get(object, "spec.defaultBackend");
    if rules.is_empty() && default.is_null() {
        let detail = "either `defaultBackend` or `rules` must be specified";
        errors.invalid("spec", rules.to_vec(), detail);
    }
    if !default.is_null() {
        backend(default, "spec.defaultBackend", &mut errors);
    }
    for (i, of) in rules.iter().enumerate() {
        rule(of, &format!("spec.rules[{i}]"), &mut errors);
    }
    for (i, tls) in items(object, "spec.tls").iter().enumerate() {
        let path = format!("spec.tls[{i}]");
        for (j, name) in texts(tls, "hosts").enumerate() {
            host(name, &format!("{path}.hosts[{j}]"), &mut errors);
        }
        let secret = text(tls, "secretName");
        if !secret.is_empty() {
            errors.reasons(&format!("{path}.secretName"), secret, names::subdomain(secret));
        }
    }
    if let Some(class) = get(object, "spec.ingressClassName").as_str() {
        errors.reasons("spec.ingressClassName", class, names::subdomain(class));
    }
    errors.0
}

fn host(host: &str, path: &str, errors: &mut Errors) {
    let reasons = match host.contains('*') {
        true => names::wildcard_subdomain(host),
        false => names::subdomain(host),
    };
    errors.reasons(path, host, reasons);
}

const NO_NAME: &str = "must be a DNS name, not an IP address";

fn is_address(host: &str) -> bool {
    // IPv4 addresses count with leading zeros too.
    let is_octets = host.split('.').count() == 4 && host.split('.').all(|part| part.parse::<u8>().is_ok());
    is_octets || host.parse::<std::net::IpAddr>().is_ok()
}

fn rule(rule: &Value, path: &str, errors: &mut Errors) {
    let name = text(rule, "host");
    if !name.is_empty() {
        if is_address(name) {
            errors.invalid(format!("{path}.host"), name, NO_NAME);
        }
        host(name, &format!("{path}.host"), errors);
    }
    if !has(rule, "http") {
        return;
    }
    let paths = items(rule, "http.paths");
    if paths.is_empty() {
        errors.required(format!("{path}.http.paths"), "");
    }
    for (i, of) in paths.iter().enumerate() {
        http_path(of, &format!("{path}.http.paths[{i}]"), errors);
    }
}

fn http_path(of: &Value, path: &str, errors: &mut Errors) {
    let value = text(of, "path");
    let at = format!("{path}.path");
    let absolute = value.starts_with('/');
    match text(of, "pathType") {
        "" if !has(of, "pathType") => {
            return errors.required(format!("{path}.pathType"), "pathType must be specified");
        }
        "Exact" | "Prefix" => {
            if !absolute {
                errors.invalid(at.as_str(), value, "must be an absolute path");
            }
            for part in BAD_PARTS.iter().filter(|part| value.contains(**part)) {
                errors.invalid(at.as_str(), value, format!("must not contain '{part}'"));
            }
            for end in BAD_ENDS.iter().filter(|end| value.ends_with(**end)) {
                errors.invalid(at.as_str(), value, format!("cannot end with '{end}'"));
            }
        }
        "ImplementationSpecific" if !value.is_empty() && !absolute => {
            errors.invalid(at, value, "must be an absolute path");
        }
        "ImplementationSpecific" => {}
        kind => {
            let kinds = ["Exact", "ImplementationSpecific", "Prefix"];
            errors.push(FieldError::not_supported(format!("{path}.pathType"), kind, kinds));
        }
    }
    backend(get(of, "backend"), &format!("{path}.backend"), errors);
}

fn backend(backend: &Value, path: &str, errors: &mut Errors) {
    let service = get(backend, "service");
    let resource = get(backend, "resource");
    match (service.is_null(), resource.is_null()) {
        (false, false) => errors.invalid(path, "", "cannot set both resource and service backends"),
        (true, true) => errors.invalid(path, "", "resource or service backend is required"),
        (true, false) => reference(resource, &format!("{path}.resource"), errors),
        (false, true) => {
            let name = text(service, "name");
            let at = format!("{path}.service");
            if errors.present(service, &at, "name") {
                errors.reasons(&format!("{at}.name"), name, names::label(name));
            }
            let number = int(service, "port.number").unwrap_or_default();
            let named = text(service, "port.name");
            match (number, named) {
                (0, "") => errors.required(path, "port name or number is required"),
                (0, name) => errors.reasons(&format!("{at}.port.name"), name, names::port_name(name)),
                (_, name) if !name.is_empty() => {
                    errors.invalid(path, "", "cannot set both port name & port number");
                }
                (number, _) => errors.port(&format!("{at}.port.number"), number),
            }
        }
    }
}

/// Validates a reference by group, kind and name.
fn reference(reference: &Value, path: &str, errors: &mut Errors) {
    if let Some(group) = get(reference, "apiGroup").as_str() {
        errors.reasons(&format!("{path}.apiGroup"), group, names::subdomain(group));
    }
    for field in ["kind", "name"] {
        let value = text(reference, field);
        if errors.present(reference, path, field) {
            errors.reasons(&format!("{path}.{field}"), value, names::path_segment(value));
        }
    }
}

/// Validates the addresses of the load balancer.
pub fn status(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    for (i, point) in items(object, "status.loadBalancer.ingress").iter().enumerate() {
        let path = format!("status.loadBalancer.ingress[{i}]");
        let address = text(point, "ip");
        let name = text(point, "hostname");
        if !address.is_empty() {
            errors.ip(&format!("{path}.ip"), address);
        }
        if !name.is_empty() {
            errors.reasons(&format!("{path}.hostname"), name, names::subdomain(name));
            if is_address(name) {
                errors.invalid(format!("{path}.hostname"), name, NO_NAME);
            }
        }
    }
    errors.0
}

/// Validates the spec of an IngressClass.
pub fn class(spec: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    errors.controller_name("spec.controller", text(spec, "controller"), LONGEST_CONTROLLER);
    const PARAMETERS: &str = "spec.parameters";
    let parameters = get(spec, "parameters");
    if parameters.is_null() {
        return errors.0;
    }
    reference(parameters, PARAMETERS, &mut errors);
    let scope = text(parameters, "scope");
    let namespace = get(parameters, "namespace").as_str();
    let at = format!("{PARAMETERS}.namespace");
    match (scope, namespace) {
        ("Namespace", None) => errors.required(at, "`parameters.scope` is set to 'Namespace'"),
        ("Namespace", Some(namespace)) => errors.reasons(&at, namespace, names::label(namespace)),
        ("Cluster", Some(_)) => errors.forbidden(at, "`parameters.scope` is set to 'Cluster'"),
        ("Cluster", None) => {}
        (scope, _) => {
            let scopes = ["Cluster", "Namespace"];
            errors.push(FieldError::not_supported(format!("{PARAMETERS}.scope"), scope, scopes));
        }
    }
    errors.0
}
