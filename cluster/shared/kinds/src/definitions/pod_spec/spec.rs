//! Validation of a pod spec.

use std::collections::HashSet;

use super::container_list::with_paths;
use super::containers::{self, PodFacts};
use super::security::pod_security_context;
use super::{Holder, placement, profiles, volumes, windows};
use crate::definitions::checks::{Errors, NameCheck};
use crate::definitions::resources::{self, Claims};
use api::field::FieldError;
use api::formats::names;
use api::json::{Value, flag, get, has, int, items, text, texts};
use api::well_known::MIRROR_ANNOTATION;

/// Validates the pod template at `path` (`spec.template`).
pub fn validate_template(object: &Value, path: &str, errors: &mut Errors) {
    validate_template_value(get(object, path), path, errors);
}

/// Like [`validate_template`], for the template itself.
pub fn validate_template_value(template: &Value, path: &str, errors: &mut Errors) {
    // Kubernetes' messages have these paths, without `metadata`.
    errors.labels(get(template, "metadata.labels"), &format!("{path}.labels"));
    let at = format!("{path}.annotations");
    api::meta::validate_annotations(get(template, "metadata.annotations"), &at, &mut errors.0);
    annotations(template, &at, errors);
    let at = format!("{path}.spec");
    validate_spec(get(template, "spec"), &at, Holder { name: "", is_pod: false }, errors);
    profiles::validate_agreement(template, &at, errors);
    if !items(template, "spec.ephemeralContainers").is_empty() {
        let detail = "ephemeral containers not allowed in pod template";
        errors.forbidden(format!("{path}.spec.ephemeralContainers"), detail);
    }
}

/// Validates a pod. Some rules do not apply to templates, because admission may still change their pods.
pub fn validate_pod(pod: &Value, errors: &mut Errors) {
    let spec = get(pod, "spec");
    annotations(pod, "metadata.annotations", errors);
    validate_spec(spec, "spec", Holder { name: api::meta::name(pod), is_pod: true }, errors);
    if get(pod, "metadata.annotations").get(MIRROR_ANNOTATION).is_some()
        && !items(spec, "resourceClaims").is_empty()
    {
        errors.forbidden("[]", "static pods do not support resource claims");
    }
    for (i, volume) in items(spec, "volumes").iter().enumerate().filter(|_| !has(spec, "serviceAccountName"))
    {
        for (j, source) in items(volume, "projected.sources").iter().enumerate() {
            if has(source, "serviceAccountToken") {
                let at = format!("spec.volumes[{i}].projected.sources[{j}].serviceAccountToken");
                errors.forbidden(at, "must not be specified when serviceAccountName is not set");
            }
        }
    }
    for (container, at) in with_paths(spec, "spec") {
        let image = text(container, "image");
        if image.trim() != image {
            errors.invalid(format!("{at}.image"), image, "must not have leading or trailing whitespace");
        }
    }
}

/// Validates the annotations that have a meaning for pods. They are at `path`.
fn annotations(pod: &Value, path: &str, errors: &mut Errors) {
    const COST: &str = "controller.kubernetes.io/pod-deletion-cost";
    const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/tolerations";
    let value = |key: &str| get(pod, "metadata.annotations").get(key).and_then(Value::as_str);
    if let Some(hash) = value(MIRROR_ANNOTATION).filter(|_| text(pod, "spec.nodeName").is_empty()) {
        errors.invalid(
            format!("{path}[{MIRROR_ANNOTATION}]"),
            hash,
            "must set spec.nodeName if mirror pod annotation is set",
        );
    }
    match value(TOLERATIONS).filter(|list| !list.is_empty()).map(serde_json::from_str::<Option<Vec<Value>>>) {
        Some(Err(error)) => errors.invalid(path, TOLERATIONS, error.to_string()),
        Some(Ok(list)) => {
            for (i, toleration) in list.iter().flatten().enumerate() {
                placement::toleration(toleration, &format!("{path}.{TOLERATIONS}[{i}]"), errors);
            }
        }
        None => {}
    }
    let is_padded = |cost: &str| cost.starts_with('+') || cost.starts_with('0') && cost != "0";
    if let Some(cost) = value(COST).filter(|cost| cost.parse::<i32>().is_err() || is_padded(cost)) {
        errors.invalid(format!("{path}[{COST}]"), cost, "must be a 32bit integer");
    }
    profiles::validate_annotations(pod, path, errors);
}

/// Validates `resourceClaims`, and returns their names.
fn resource_claims<'a>(spec: &'a Value, path: &str, errors: &mut Errors) -> Claims<'a> {
    const FIELDS: [&str; 2] = ["resourceClaimName", "resourceClaimTemplateName"];
    let mut known = Claims::new();
    for (i, claim) in items(spec, "resourceClaims").iter().enumerate() {
        let at = format!("{path}.resourceClaims[{i}]");
        let name = text(claim, "name");
        match name.is_empty() || known.insert(name) {
            true => errors.required_name(claim, &at, "name", names::label),
            false => errors.duplicate(format!("{at}.name"), name),
        }
        match FIELDS.map(|field| has(claim, field)) {
            [true, true] => {
                let detail =
                    "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified";
                errors.invalid(&at, claim.clone(), detail);
            }
            [false, false] => {
                let detail = "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`";
                errors.invalid(&at, claim.clone(), detail);
            }
            _ => {}
        }
        for field in FIELDS {
            errors.name_if_set(claim, &at, field, names::subdomain);
        }
    }
    known
}

fn validate_spec(spec: &Value, path: &str, holder: Holder<'_>, errors: &mut Errors) {
    let volumes = volumes::validate(items(spec, "volumes"), &format!("{path}.volumes"), holder, errors);
    let pod = PodFacts { spec, volumes, claims: resource_claims(spec, path, errors) };
    containers::validate(&pod, path, errors);
    resources::of_pod(spec, path, &pod.claims, errors);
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
    resources::overhead(get(spec, "overhead"), &format!("{path}.overhead"), errors);
    windows::validate_os(spec, path, errors);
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
        let search = search.strip_suffix('.').unwrap_or(search);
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
    let checks: [(&str, NameCheck); 6] = [
        ("serviceAccountName", names::subdomain),
        ("nodeName", names::subdomain),
        ("hostname", names::label),
        ("subdomain", names::label),
        ("priorityClassName", names::subdomain),
        ("runtimeClassName", names::subdomain),
    ];
    for (field, check) in checks {
        errors.name_if_set(spec, path, field, check);
    }
    hostname_override(spec, path, errors);
    errors.in_range(spec, path, "activeDeadlineSeconds", 1, i64::from(i32::MAX));
    if let Some(policy) = get(spec, "preemptionPolicy").as_str() {
        errors.one_of(&format!("{path}.preemptionPolicy"), policy, &["PreemptLowerPriority", "Never"]);
    }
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
