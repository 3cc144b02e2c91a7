//! The subresource `status` of a pod.

use std::collections::{HashMap, HashSet};

use crate::definitions::checks::Errors;
use api::field::FieldError;
use api::formats::names;
use api::json::{Value, copy, get, has, int, items, items_mut, json, set, set_text, text};
use api::meta::IMMUTABLE;

/// Lists of container statuses, with those of their containers.
const LISTS: [(&str, &str); 3] = [
    ("status.containerStatuses", "spec.containers"),
    ("status.initContainerStatuses", "spec.initContainers"),
    ("status.ephemeralContainerStatuses", "spec.ephemeralContainers"),
];

/// Makes `podIP` the first item of `podIPs`. If they differ, `podIP` takes precedence.
pub fn default_pod_ips(pod: &mut Value) {
    let first = items(pod, "status.podIPs").first().map(|item| text(item, "ip").to_owned());
    match (text(pod, "status.podIP").to_owned(), first) {
        (one, Some(first)) if one.is_empty() && !first.is_empty() => set(pod, "status.podIP", first),
        (one, first) if !one.is_empty() && first.as_ref() != Some(&one) => {
            set(pod, "status.podIPs", json!([{"ip": one}]))
        }
        _ => {}
    }
}

/// Keeps the fields that older clients omit.
pub fn prepare(new: &mut Value, old: &Value) {
    const GENERATION: &str = "observedGeneration";
    copy(old, new, "metadata.ownerReferences");
    set_text(new, "status.qosClass", text(old, "status.qosClass"));
    if !has(get(new, "status"), GENERATION) {
        copy(old, new, "status.observedGeneration");
    }
    let before: HashMap<&str, &Value> =
        items(old, "status.conditions").iter().map(|c| (text(c, "type"), c)).collect();
    for condition in items_mut(new, "status.conditions").filter(|condition| !has(condition, GENERATION)) {
        if let Some(before) = before.get(text(condition, "type")).copied() {
            copy(before, condition, GENERATION);
        }
    }
}

/// Validates a status update.
pub fn validate(new: &Value, old: &Value, errors: &mut Errors) {
    let generation = |owner: &Value, path: &str, errors: &mut Errors| {
        if let Some(number) = int(owner, "observedGeneration").filter(|number| *number < 0) {
            errors.invalid(format!("{path}.observedGeneration"), number, "must be a non-negative integer");
        }
    };
    for (i, condition) in items(new, "status.conditions").iter().enumerate() {
        let at = format!("status.conditions[{i}]");
        let kind = text(condition, "type");
        generation(condition, &at, errors);
        errors.reasons(&format!("{at}.Type"), kind, names::qualified(kind));
    }
    generation(get(new, "status"), "status", errors);
    const NOMINATED: &str = "status.nominatedNodeName";
    let nominated = text(new, NOMINATED);
    if !nominated.is_empty() && nominated != text(old, NOMINATED) {
        errors.reasons(NOMINATED, nominated, names::subdomain(nominated));
        if !text(old, "spec.nodeName").is_empty() {
            errors.forbidden(NOMINATED, "may not be set on pods that are already bound to a node");
        }
    }
    const QOS: &str = "status.qosClass";
    if text(new, QOS) != text(old, QOS) && !text(old, QOS).is_empty() {
        errors.invalid(QOS, text(new, QOS), IMMUTABLE);
    }
    addresses(new, errors);
    claims(new, errors);
    extended_resources(new, errors);
    for (statuses, containers) in LISTS {
        terminated_containers(new, old, statuses, containers, errors);
        for (i, status) in items(new, statuses).iter().enumerate() {
            let at = format!("{statuses}[{i}]");
            user(status, &at, text(new, "spec.os.name"), errors);
            device_health(status, &at, new, containers, errors);
        }
    }
}

fn addresses(pod: &Value, errors: &mut Errors) {
    for path in ["status.podIPs", "status.hostIPs"] {
        let list = items(pod, path);
        let parse = |(i, item)| errors.ip(&format!("{path}[{i}]"), text(item, "ip"));
        let parsed: Vec<_> = list.iter().enumerate().map(parse).collect();
        if list.len() > 1 && !matches!(parsed[..], [Some(a), Some(b)] if a.is_ipv4() != b.is_ipv4()) {
            errors.invalid(path, list.to_vec(), "may specify no more than one IP for each IP family");
        }
    }
    if let Some(first) = items(pod, "status.hostIPs").first().map(|item| text(item, "ip"))
        && first != text(pod, "status.hostIP")
    {
        errors.invalid("status.hostIPs[0].ip", first, "must be equal to `hostIP`");
    }
}

fn by_name<'p>(pod: &'p Value, list: &str) -> HashMap<&'p str, &'p Value> {
    items(pod, list).iter().map(|item| (text(item, "name"), item)).collect()
}

fn claims(pod: &Value, errors: &mut Errors) {
    let declared = by_name(pod, "spec.resourceClaims");
    let mut seen = HashSet::new();
    for (i, status) in items(pod, "status.resourceClaimStatuses").iter().enumerate() {
        let at = format!("status.resourceClaimStatuses[{i}]");
        let name = text(status, "name");
        if !declared.contains_key(name) {
            errors.invalid(
                format!("{at}.name"),
                name,
                "must match the name of an entry in `spec.resourceClaims`",
            );
        }
        if !seen.insert(name) {
            errors.duplicate(format!("{at}.name"), name);
        }
        errors.name_if_set(status, &at, "resourceClaimName", names::subdomain);
    }
}

fn extended_resources(pod: &Value, errors: &mut Errors) {
    const PATH: &str = "status.extendedResourceClaimStatus";
    let status = get(pod, PATH);
    if status.is_null() {
        return;
    }
    if items(status, "requestMappings").is_empty() {
        errors.required(format!("{PATH}.requestMappings"), "at least one request mapping is required");
    }
    let mut containers = by_name(pod, "spec.initContainers");
    containers.extend(by_name(pod, "spec.containers"));
    let mut seen = HashSet::new();
    for (i, mapping) in items(status, "requestMappings").iter().enumerate() {
        const FIELDS: [&str; 3] = ["containerName", "resourceName", "requestName"];
        let at = format!("{PATH}.requestMappings[{i}]");
        let key @ [container, resource, request] = FIELDS.map(|field| text(mapping, field));
        match containers.get(container).map(|container| get(container, "resources.requests").get(resource)) {
            None => {
                let detail =
                    "must match the name of an entry in spec.initContainers.name or spec.containers.name";
                errors.invalid(format!("{at}.containerName"), container, detail);
            }
            Some(None) => {
                let detail = "must match the extended resource name of an entry in spec.initContainers.resources.requests or spec.containers.resources.requests";
                errors.invalid(format!("{at}.resourceName"), resource, detail);
            }
            Some(Some(_)) => {}
        }
        errors.reasons(&format!("{PATH}.requestName"), request, names::label(request));
        if !seen.insert(key) {
            FIELDS
                .iter()
                .zip(key)
                .for_each(|(field, value)| errors.duplicate(format!("{at}.{field}"), value));
        }
    }
    errors.required_name(status, PATH, "resourceClaimName", names::subdomain);
}

/// A container that terminated permanently cannot run again.
fn terminated_containers(new: &Value, old: &Value, statuses: &str, list: &str, errors: &mut Errors) {
    let is_ephemeral = list == "spec.ephemeralContainers";
    // A single container's rule can restart all containers, regardless of their restart policies.
    let all = items(old, "spec.containers").iter().chain(items(old, "spec.initContainers"));
    let mut rules = all.flat_map(|container| items(container, "restartPolicyRules"));
    if !is_ephemeral && rules.any(|rule| text(rule, "action") == "RestartAllContainers") {
        return;
    }
    let containers = by_name(old, list);
    let now = by_name(new, statuses);
    for (i, before) in
        items(old, statuses).iter().enumerate().filter(|(_, status)| has(status, "state.terminated"))
    {
        let name = text(before, "name");
        let code = int(before, "state.terminated.exitCode").unwrap_or_default();
        let may_restart =
            !is_ephemeral && containers.get(name).is_some_and(|container| restarts(container, old, code));
        if !may_restart && now.get(name).is_some_and(|now| !has(now, "state.terminated")) {
            errors.forbidden(
                format!("{statuses}[{i}].state"),
                "may not be transitioned to non-terminated state",
            );
        }
    }
}

/// Returns whether a container starts again after it has exited with `code`.
fn restarts(container: &Value, pod: &Value, code: i64) -> bool {
    let applies = |rule: &Value| {
        let is_listed = items(rule, "exitCodes.values").iter().any(|value| value == code);
        is_listed == (text(rule, "exitCodes.operator") == "In")
    };
    let policy = get(container, "restartPolicy").as_str().unwrap_or(text(pod, "spec.restartPolicy"));
    items(container, "restartPolicyRules").iter().any(applies)
        || policy == "Always"
        || policy == "OnFailure" && code != 0
}

fn user(status: &Value, path: &str, os: &str, errors: &mut Errors) {
    const MAX_ID: i64 = i32::MAX as i64;
    let user = get(status, "user.linux");
    if user.is_null() {
        return;
    }
    let path = &format!("{path}.user.linux");
    if os == "windows" {
        return errors.forbidden(path, "cannot be set for a windows pod");
    }
    errors.in_range(user, path, "uid", 0, MAX_ID);
    errors.in_range(user, path, "gid", 0, MAX_ID);
    for (i, group) in items(user, "supplementalGroups").iter().filter_map(Value::as_i64).enumerate() {
        if !(0..=MAX_ID).contains(&group) {
            errors.invalid(format!("{path}.supplementalGroups[{i}]"), group, names::range(0, MAX_ID));
        }
    }
}

/// Validates `allocatedResourcesStatus` of a container in the pod's `list`.
fn device_health(status: &Value, path: &str, pod: &Value, list: &str, errors: &mut Errors) {
    const LONGEST_MESSAGE: usize = 1024;
    let allocated = items(status, "allocatedResourcesStatus");
    if allocated.is_empty() {
        return;
    }
    let path = format!("{path}.allocatedResourcesStatus");
    if list == "spec.ephemeralContainers" {
        return errors.forbidden(path, "must not be specified in container status");
    }
    let container = items(pod, list).iter().find(|container| container["name"] == status["name"]);
    for (i, resource) in allocated.iter().enumerate() {
        let name = text(resource, "name");
        if let Some(detail) = container.and_then(|container| unknown_resource(container, name)) {
            errors.invalid(format!("{path}[{i}].name"), name, detail);
        }
        let mut seen = HashSet::new();
        for (j, device) in items(resource, "resources").iter().enumerate() {
            let at = format!("{path}[{i}].resources[{j}]");
            errors.supported(
                &format!("{at}.health"),
                text(device, "health"),
                &["Healthy", "Unhealthy", "Unknown"],
            );
            if get(device, "message") == "" {
                errors.required(format!("{at}.message"), "must be non-empty if specified");
            } else if text(device, "message").len() > LONGEST_MESSAGE {
                errors.push(FieldError::too_long(format!("{at}.message"), LONGEST_MESSAGE));
            }
            if !seen.insert(text(device, "resourceID")) {
                errors.duplicate(format!("{at}.resourceID"), text(device, "resourceID"));
            }
        }
    }
}

/// Returns the error if a container has no request or claim of this name.
fn unknown_resource(container: &Value, name: &str) -> Option<&'static str> {
    let Some(claim) = name.strip_prefix("claim:") else {
        let is_unknown = get(container, "resources.requests").get(name).is_none();
        return is_unknown.then_some("must match one of the container's resource requests");
    };
    let wanted = claim.split_once('/').unwrap_or((claim, ""));
    let is_known =
        items(container, "resources.claims").iter().any(|c| (text(c, "name"), text(c, "request")) == wanted);
    (!is_known).then_some("must match one of the container's resource claims in a format 'claim:<claimName>/<request>' or 'claim:<claimName>' if request is empty")
}
