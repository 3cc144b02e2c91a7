//! Validation of pod updates, directly and through subresources.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use crate::kinds::checks::Errors;
use crate::kinds::pod_spec::{default_spec, qos_class, validate_update_of_containers};
use crate::meta::IMMUTABLE;
use crate::names;
use crate::value::{copy, get, has, int, items, items_mut, members, same, text};

const UPDATABLE: &str = "`spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

/// Validates an update of the main resource.
pub fn validate(new: &Value, old: &Value, errors: &mut Errors) {
    for list in ["containers", "initContainers"] {
        if !validate_update_of_containers(new, old, list, errors) {
            return;
        }
    }
    deadline(new, old, errors);
    tolerations(new, old, errors);
    scheduling_gates(new, old, errors);
    if same(get(new, "spec"), get(old, "spec")) {
        return;
    }
    // The old pod may have been stored before a field got its default.
    let mut defaulted = old.clone();
    default_spec(&mut defaulted, "spec");
    let old = &defaulted;
    let mut munged = new.clone();
    for list in ["spec.containers", "spec.initContainers"] {
        for (container, before) in items_mut(&mut munged, list).zip(items(old, list)) {
            copy(before, container, "image");
        }
    }
    for path in ["spec.activeDeadlineSeconds", "spec.tolerations", "spec.schedulingGates"] {
        copy(old, &mut munged, path);
    }
    const GRACE: &str = "spec.terminationGracePeriodSeconds";
    if int(old, GRACE).is_some_and(|s| s < 0) && int(new, GRACE) == Some(1) {
        copy(old, &mut munged, GRACE);
    }
    if !items(old, "spec.schedulingGates").is_empty() {
        gated_placement(new, old, &mut munged, errors);
    }
    if !same(get(&munged, "spec"), get(old, "spec")) {
        let detail = format!("pod updates may not change fields other than {UPDATABLE}\n");
        errors.forbidden("spec", detail + &difference(get(old, "spec"), get(&munged, "spec")));
    }
}

/// Formats the differing fields of two specs, one per line.
fn difference(old: &Value, new: &Value) -> String {
    let keys =
        |v: &Value| -> Vec<String> { v.as_object().map(|m| m.keys().cloned().collect()).unwrap_or_default() };
    let mut all = keys(old);
    all.extend(keys(new));
    all.sort_unstable();
    all.dedup();
    let mut text = String::new();
    for key in all.iter().filter(|key| !same(get(old, key), get(new, key))) {
        text.push_str(&format!("-\t{key}: {}\n+\t{key}: {}\n", get(old, key), get(new, key)));
    }
    text
}

fn deadline(new: &Value, old: &Value, errors: &mut Errors) {
    const PATH: &str = "spec.activeDeadlineSeconds";
    match (int(new, PATH), int(old, PATH)) {
        (Some(seconds), _) if !(0..=i64::from(i32::MAX)).contains(&seconds) => {
            errors.invalid(PATH, seconds, names::range(0, i64::from(i32::MAX)));
        }
        (Some(seconds), Some(before)) if seconds > before => {
            errors.invalid(PATH, seconds, "must be less than or equal to previous value");
        }
        (None, Some(_)) => {
            let detail = "must not update from a positive integer to nil value";
            errors.invalid(PATH, Value::Null, detail);
        }
        _ => {}
    }
}

/// Tolerations may only be added; of existing ones, only `tolerationSeconds` may change.
fn tolerations(new: &Value, old: &Value, errors: &mut Errors) {
    const PATH: &str = "spec.tolerations";
    let list = |object| {
        let bare = |t| ["key", "operator", "value", "effect"].map(|field| text(t, field));
        items(object, PATH).iter().map(bare).collect::<HashSet<_>>()
    };
    if !list(old).is_subset(&list(new)) {
        let detail = "existing toleration can not be modified except its tolerationSeconds";
        errors.forbidden(PATH, detail);
    }
}

fn scheduling_gates(new: &Value, old: &Value, errors: &mut Errors) {
    const PATH: &str = "spec.schedulingGates";
    let known: HashSet<&str> = items(old, PATH).iter().map(|g| text(g, "name")).collect();
    let mut added: Vec<&str> = items(new, PATH).iter().map(|g| text(g, "name")).collect();
    added.retain(|name| !known.contains(name));
    if !added.is_empty() {
        let list: Vec<String> = added.iter().map(|n| format!("{n:?}")).collect();
        let detail =
            format!("only deletion is allowed, but found new scheduling gates '{}'", list.join(", "));
        errors.forbidden(PATH, detail);
    }
}

/// Node selector and node affinity of a gated pod may only become more restrictive.
fn gated_placement(new: &Value, old: &Value, munged: &mut Value, errors: &mut Errors) {
    const SELECTOR: &str = "spec.nodeSelector";
    for (key, value) in members(old, SELECTOR) {
        if get(new, SELECTOR).get(key) != Some(value) {
            let detail = "only additions to spec.nodeSelector are allowed (no deletions or mutations)";
            errors.invalid(SELECTOR, get(new, SELECTOR).clone(), detail);
            break;
        }
    }
    copy(old, munged, SELECTOR);
    copy(old, munged, "spec.affinity.nodeAffinity");
}

/// Validates a status update.
pub fn validate_status(new: &Value, old: &Value, errors: &mut Errors) {
    let node = text(old, "spec.nodeName");
    let nominated = text(new, "status.nominatedNodeName");
    if !nominated.is_empty() {
        let path = "status.nominatedNodeName";
        errors.reasons(path, nominated, names::subdomain(nominated));
        if !node.is_empty() && nominated != text(old, path) {
            errors.forbidden(path, "may not be set on pods that are already bound to a node");
        }
    }
    const QOS: &str = "status.qosClass";
    if text(new, QOS) != text(old, QOS) && !text(old, QOS).is_empty() {
        errors.invalid(QOS, text(new, QOS), IMMUTABLE);
    }
    for (i, ip) in items(new, "status.podIPs").iter().enumerate() {
        errors.ip(&format!("status.podIPs[{i}]"), text(ip, "ip"));
    }
    let policy = text(old, "spec.restartPolicy");
    if policy != "Always" {
        terminated_containers(new, old, policy, errors);
    }
}

/// A container that terminated permanently cannot run again.
fn terminated_containers(new: &Value, old: &Value, policy: &str, errors: &mut Errors) {
    const PATH: &str = "status.containerStatuses";
    // A single container's rule can restart all containers, regardless of their restart policies.
    let containers = items(old, "spec.containers").iter().chain(items(old, "spec.initContainers"));
    let mut rules = containers.flat_map(|c| items(c, "restartPolicyRules"));
    if rules.any(|rule| text(rule, "action") == "RestartAllContainers") {
        return;
    }
    let own_policy: HashSet<&str> = items(old, "spec.containers")
        .iter()
        .filter(|c| has(c, "restartPolicy"))
        .map(|c| text(c, "name"))
        .collect();
    let now = items(new, PATH).iter().enumerate().rev();
    let now: HashMap<&str, (usize, &Value)> = now.map(|(i, c)| (text(c, "name"), (i, c))).collect();
    for before in items(old, PATH) {
        let ended = get(before, "state.terminated");
        let again = policy == "OnFailure" && int(ended, "exitCode").unwrap_or_default() != 0;
        if ended.is_null() || again {
            continue;
        }
        if own_policy.contains(text(before, "name")) {
            continue;
        }
        if let Some((i, now)) = now.get(text(before, "name"))
            && !has(now, "state.terminated")
        {
            let detail = "may not be transitioned to non-terminated state";
            errors.forbidden(format!("{PATH}[{i}].state"), detail);
        }
    }
}

/// Validates added ephemeral containers. Existing ones are immutable.
pub fn validate_ephemeral(new: &Value, old: &Value, errors: &mut Errors) {
    const PATH: &str = "spec.ephemeralContainers";
    let now = by_name(items(new, PATH));
    for before in items(old, PATH) {
        let name = text(before, "name");
        match now.get(name).copied() {
            None => {
                let detail = format!("existing ephemeral containers {name:?} may not be removed\n");
                errors.forbidden(PATH, detail);
            }
            Some(now) if !same(now, before) => {
                let detail = format!("existing ephemeral containers {name:?} may not be changed\n");
                errors.forbidden(PATH, detail);
            }
            Some(_) => {}
        }
    }
}

/// Returns the containers by name; of duplicates, the first one.
fn by_name(containers: &[Value]) -> HashMap<&str, &Value> {
    containers.iter().rev().map(|container| (text(container, "name"), container)).collect()
}

/// Keeps all fields of the old pod but its resources, and the resources and resize policies of containers.
pub fn keep_for_resize(new: &mut Value, old: &Value) {
    let given = new.clone();
    super::keep_all_but_managed(new, old);
    copy(&given, new, "spec.resources");
    for list in ["spec.containers", "spec.initContainers"] {
        let given = by_name(items(&given, list));
        for container in items_mut(new, list) {
            if let Some(wanted) = given.get(text(container, "name")) {
                for field in ["resources", "resizePolicy"] {
                    copy(wanted, container, field);
                }
            }
        }
    }
}

/// Validates a resize: only CPU and memory may change, and the QoS class must remain the same.
pub fn validate_resize(new: &Value, old: &Value, errors: &mut Errors) {
    if qos_class(get(new, "spec")) != qos_class(get(old, "spec")) {
        let detail = "Pod QOS Class may not change as a result of resizing";
        errors.invalid("spec", text(old, "status.qosClass"), detail);
    }
    let mut munged = new.clone();
    resize_of_pod_resources(get(new, "spec"), get(old, "spec"), errors);
    copy(old, &mut munged, "spec.resources");
    for list in ["containers", "initContainers"] {
        let path = format!("spec.{list}");
        for (i, (container, before)) in items_mut(&mut munged, &path).zip(items(old, &path)).enumerate() {
            let at = format!("{path}[{i}].resources");
            for kind in ["requests", "limits"] {
                kept(container, before, kind, &at, errors);
            }
            let changed = !same(container, before);
            let sidecar = text(before, "restartPolicy") == "Always";
            for kind in ["requests", "limits"] {
                for name in ["cpu", "memory"] {
                    copy(before, container, &format!("resources.{kind}.{name}"));
                }
            }
            let restarts =
                items(before, "resizePolicy").iter().any(|p| text(p, "restartPolicy") == "RestartContainer");
            if list == "initContainers" && changed && !sidecar && restarts {
                let detail =
                    "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
                errors.forbidden(format!("{path}[{i}]"), detail);
            }
        }
    }
    if !same(get(&munged, "spec"), get(old, "spec")) {
        errors.forbidden("spec", "only cpu and memory resources are mutable");
    }
}

/// Validates a change of the pod-level resources of a spec.
fn resize_of_pod_resources(new: &Value, old: &Value, errors: &mut Errors) {
    const PATH: &str = "spec.resources";
    if has(old, "resources") && !has(new, "resources") {
        return errors.forbidden(PATH, "pod-level resources cannot be removed");
    }
    for kind in ["requests", "limits"] {
        let list = format!("resources.{kind}");
        if members(old, &list).any(|(name, _)| get(new, &list).get(name).is_none()) {
            errors
                .forbidden(format!("{PATH}.{kind}"), format!("pod-level resource {kind} cannot be removed"));
        }
        let mut immutable =
            members(new, &list).filter(|(name, _)| !matches!(name.as_str(), "cpu" | "memory"));
        if immutable.any(|(name, amount)| get(old, &list).get(name) != Some(amount)) {
            errors.forbidden(
                format!("{PATH}.{kind}"),
                "only cpu and memory resources are mutable at pod-level",
            );
        }
    }
}

/// Checks that existing requests or limits are not removed.
fn kept(new: &Value, old: &Value, kind: &str, path: &str, errors: &mut Errors) {
    let list = format!("resources.{kind}");
    for (name, _) in members(old, &list) {
        if matches!(name.as_str(), "cpu" | "memory") && get(new, &list).get(name).is_none() {
            errors.forbidden(format!("{path}.{kind}"), format!("resource {kind} cannot be removed"));
        }
    }
}
