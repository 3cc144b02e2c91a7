//! Validation of a pod spec.

use std::collections::HashSet;

use serde_json::Value;

use super::security::pod_security_context;
use super::{containers, placement, volumes};
use crate::field::FieldError;
use crate::kinds::checks::Errors;
use crate::names;
use crate::value::{flag, get, int, items, members, text, texts};

/// The object that contains the pod spec.
#[derive(Clone, Copy)]
pub struct Holder<'a> {
    /// Name of the pod; "" in a template.
    pub name: &'a str,
    /// Pod if true, pod template if false.
    pub is_pod: bool,
}

/// Validates the pod template at `path` (`spec.template`).
pub fn validate_template(object: &Value, path: &str, errors: &mut Errors) {
    validate_template_value(get(object, path), path, errors);
}

/// Like [`validate_template`], for the template itself.
pub fn validate_template_value(template: &Value, path: &str, errors: &mut Errors) {
    errors.labels(get(template, "metadata.labels"), &format!("{path}.metadata.labels"));
    let annotations = get(template, "metadata.annotations");
    let at = format!("{path}.metadata.annotations");
    crate::meta::validate_annotations(annotations, &at, &mut errors.0);
    let holder = Holder { name: "", is_pod: false };
    validate_spec(get(template, "spec"), &format!("{path}.spec"), holder, errors);
    if !items(template, "spec.ephemeralContainers").is_empty() {
        let detail = "ephemeral containers not allowed in pod template";
        errors.forbidden(format!("{path}.spec.ephemeralContainers"), detail);
    }
}

/// Validates the pod spec at `path`.
pub fn validate_spec(spec: &Value, path: &str, holder: Holder<'_>, errors: &mut Errors) {
    let volumes = volumes::validate(items(spec, "volumes"), &format!("{path}.volumes"), holder.name, errors);
    containers::validate(spec, path, &volumes, errors);
    host_network(spec, path, holder, errors);
    let restart = text(spec, "restartPolicy");
    errors.one_of(&format!("{path}.restartPolicy"), restart, &["Always", "OnFailure", "Never"]);
    let dns = ["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"];
    errors.one_of(&format!("{path}.dnsPolicy"), text(spec, "dnsPolicy"), &dns);
    errors.labels(get(spec, "nodeSelector"), &format!("{path}.nodeSelector"));
    pod_security_context(spec, path, errors);
    placement::validate(spec, path, errors);
    dns_config(spec, &format!("{path}.dnsConfig"), errors);
    gates(spec, path, errors);
    identity(spec, path, errors);
    host_aliases(spec, path, errors);
    overhead_and_os(spec, path, errors);
}

fn host_network(spec: &Value, path: &str, holder: Holder<'_>, errors: &mut Errors) {
    if !flag(spec, "hostNetwork") {
        return;
    }
    for (i, container) in items(spec, "containers").iter().enumerate() {
        for (j, port) in items(container, "ports").iter().enumerate() {
            let host = int(port, "hostPort").unwrap_or_default();
            let inner = int(port, "containerPort").unwrap_or_default();
            if (holder.is_pod || host != 0) && host != inner {
                let detail = "must match `containerPort` when `hostNetwork` is true";
                errors.invalid(format!("{path}.containers[{i}].ports[{j}].hostPort"), host, detail);
            }
        }
    }
}

const MAX_NAMESERVERS: usize = 3;
const MAX_SEARCHES: usize = 32;
const MAX_SEARCH_CHARS: usize = 2048;

fn dns_config(spec: &Value, path: &str, errors: &mut Errors) {
    let config = get(spec, "dnsConfig");
    let servers = items(config, "nameservers");
    if text(spec, "dnsPolicy") == "None" {
        if config.is_null() {
            errors.required(path, "must provide `dnsConfig` when `dnsPolicy` is None");
            return;
        }
        if servers.is_empty() {
            let detail = "must provide at least one DNS nameserver when `dnsPolicy` is None";
            errors.required(format!("{path}.nameservers"), detail);
            return;
        }
    }
    if servers.len() > MAX_NAMESERVERS {
        let detail = format!("must not have more than {MAX_NAMESERVERS} nameservers");
        errors.invalid(format!("{path}.nameservers"), servers.to_vec(), detail);
    }
    for (i, server) in texts(config, "nameservers").enumerate() {
        errors.ip(&format!("{path}.nameservers[{i}]"), server);
    }
    let searches: Vec<&str> = texts(config, "searches").collect();
    if searches.len() > MAX_SEARCHES {
        let detail = format!("must not have more than {MAX_SEARCHES} search paths");
        errors.invalid(format!("{path}.searches"), get(config, "searches").clone(), detail);
    }
    if searches.join(" ").len() > MAX_SEARCH_CHARS {
        let detail = format!(
            "must not have more than {MAX_SEARCH_CHARS} characters (including spaces) in the search list"
        );
        errors.invalid(format!("{path}.searches"), get(config, "searches").clone(), detail);
    }
    for (i, search) in searches.iter().enumerate().filter(|(_, s)| **s != ".") {
        let search = search.trim_end_matches('.');
        let reasons = names::subdomain_with_underscore(search);
        errors.reasons(&format!("{path}.searches[{i}]"), search, reasons);
    }
    for (i, option) in items(config, "options").iter().enumerate() {
        if text(option, "name").is_empty() {
            errors.required(format!("{path}.options[{i}]"), "must not be empty");
        }
    }
}

fn gates(spec: &Value, path: &str, errors: &mut Errors) {
    for (i, gate) in items(spec, "readinessGates").iter().enumerate() {
        let kind = text(gate, "conditionType");
        let at = format!("{path}.readinessGates[{i}].conditionType");
        errors.reasons(&at, kind, names::qualified(kind));
    }
    let mut seen: HashSet<&str> = HashSet::new();
    for (i, gate) in items(spec, "schedulingGates").iter().enumerate() {
        let name = text(gate, "name");
        let at = format!("{path}.schedulingGates[{i}]");
        errors.reasons(&at, name, names::qualified(name));
        if !seen.insert(name) {
            errors.duplicate(at, name);
        }
    }
}

/// Validates the names in the spec: service account, node, host, priority class and others.
fn identity(spec: &Value, path: &str, errors: &mut Errors) {
    type Check = fn(&str) -> Vec<String>;
    let checks: [(&str, Check); 6] = [
        ("serviceAccountName", names::subdomain),
        ("nodeName", names::subdomain),
        ("hostname", names::label),
        ("subdomain", names::label),
        ("priorityClassName", names::subdomain),
        ("runtimeClassName", names::subdomain),
    ];
    for (field, check) in checks {
        let value = text(spec, field);
        if !value.is_empty() {
            errors.reasons(&format!("{path}.{field}"), value, check(value));
        }
    }
    hostname_override(spec, path, errors);
    errors.in_range(spec, path, "activeDeadlineSeconds", 1, i64::from(i32::MAX));
    let policy = text(spec, "preemptionPolicy");
    let policies = ["PreemptLowerPriority", "Never"];
    errors.one_of_or_empty(&format!("{path}.preemptionPolicy"), policy, &policies);
}

fn hostname_override(spec: &Value, path: &str, errors: &mut Errors) {
    /// The kernel's limit.
    const MAX_LENGTH: usize = 64;
    let Some(name) = get(spec, "hostnameOverride").as_str() else { return };
    let at = format!("{path}.hostnameOverride");
    for other in ["setHostnameAsFQDN", "hostNetwork"].into_iter().filter(|other| flag(spec, other)) {
        errors.forbidden(&at, format!("may not be specified when {other} is true"));
    }
    if name.len() > MAX_LENGTH {
        errors.push(FieldError::too_long(&at, MAX_LENGTH));
    }
    errors.reasons(&at, name, names::subdomain(name));
}

fn host_aliases(spec: &Value, path: &str, errors: &mut Errors) {
    for (i, alias) in items(spec, "hostAliases").iter().enumerate() {
        let at = format!("{path}.hostAliases[{i}]");
        errors.ip(&format!("{at}.ip"), text(alias, "ip"));
        for (j, name) in texts(alias, "hostnames").enumerate() {
            errors.reasons(&format!("{at}.hostnames[{j}]"), name, names::subdomain(name));
        }
    }
}

fn overhead_and_os(spec: &Value, path: &str, errors: &mut Errors) {
    for (name, value) in members(spec, "overhead") {
        errors.quantity(value, &format!("{path}.overhead[{name}]"));
    }
    let os = get(spec, "os");
    if !os.is_null() {
        errors.one_of(&format!("{path}.os.name"), text(os, "name"), &["linux", "windows"]);
    }
}
