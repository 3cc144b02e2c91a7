//! The subresource `resize` of a pod.

use std::collections::BTreeMap;

use crate::definitions::checks::Errors;
use crate::definitions::pod_spec::qos_class;
use api::json::{Value, copy, get, has, items, items_mut, members, same, text};
use api::well_known::MIRROR_ANNOTATION;

const LISTS: [&str; 2] = ["containers", "initContainers"];

/// Copies the resources and resize policies from the spec of a request. Lists with other containers are copied whole, so
/// that validation refuses them.
pub fn take_resources(spec: &mut Value, given: &Value) {
    copy(given, spec, "resources");
    for list in LISTS {
        let stored = items(spec, list);
        let wanted = items(given, list);
        if !stored.iter().map(|c| &c["name"]).eq(wanted.iter().map(|c| &c["name"])) {
            copy(given, spec, list);
        }
        for (container, wanted) in items_mut(spec, list).zip(wanted) {
            copy(wanted, container, "resources");
            copy(wanted, container, "resizePolicy");
        }
    }
}

/// Validates a resize: only CPU and memory may change, and the QoS class must remain the same.
pub fn validate(new: &Value, old: &Value, errors: &mut Errors) {
    let spec = get(new, "spec");
    let before = get(old, "spec");
    if same(spec, before) {
        return;
    }
    let is_static = get(old, "metadata.annotations").get(MIRROR_ANNOTATION).is_some();
    if is_static || text(before, "os.name") == "windows" {
        errors.0.clear();
        return errors.forbidden(
            "[]",
            format!("{} pods cannot be resized", if is_static { "static" } else { "windows" }),
        );
    }
    if qos_class(spec) != qos_class(before) {
        let detail = "Pod QOS Class may not change as a result of resizing";
        errors.invalid("spec", text(old, "status.qosClass"), detail);
    }
    if has(before, "resources") && !has(spec, "resources") {
        errors.forbidden("spec.resources", "pod-level resources cannot be removed");
    } else {
        kept(spec, before, "spec", "pod-level ", errors);
        if fixed_amounts(spec) != fixed_amounts(before) {
            errors.forbidden("spec", "only cpu and memory resources are mutable at pod-level");
        }
    }
    if same_containers(spec, before, errors) {
        LISTS.iter().for_each(|list| containers(spec, before, list, errors));
    }
}

fn same_containers(spec: &Value, before: &Value, errors: &mut Errors) -> bool {
    let count = api::field::count(&errors.0);
    for list in LISTS {
        let new = items(spec, list);
        let old = items(before, list);
        if new.len() != old.len() {
            errors.forbidden(format!("spec.{list}"), format!("{list} may not be added or removed on resize"));
            continue;
        }
        for (i, _) in new.iter().zip(old).enumerate().filter(|(_, (new, old))| new["name"] != old["name"]) {
            let detail = format!("{list} may not be renamed or reordered on resize");
            errors.forbidden(format!("spec.{list}[{i}].name"), detail);
        }
    }
    api::field::count(&errors.0) == count
}

fn containers(spec: &Value, before: &Value, list: &str, errors: &mut Errors) {
    for (i, (new, old)) in items(spec, list).iter().zip(items(before, list)).enumerate() {
        let at = format!("spec.{list}[{i}]");
        let is_init = list == "initContainers";
        kept(new, old, &at, "", errors);
        let same_field = |field| same(get(new, field), get(old, field));
        if fixed_amounts(new) != fixed_amounts(old)
            || !same_field("resizePolicy")
            || !same_field("resources.claims")
        {
            match is_init {
                true => errors.forbidden(
                    &at,
                    "only cpu and memory resources for init or sidecar containers are mutable",
                ),
                false => errors.forbidden("spec", "only cpu and memory resources are mutable"),
            }
        }
        let restarts =
            items(new, "resizePolicy").iter().any(|policy| policy["restartPolicy"] == "RestartContainer");
        if is_init && restarts && text(new, "restartPolicy") != "Always" && !same(new, old) {
            let detail =
                "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
            errors.forbidden(at, detail);
        }
    }
}

/// Returns the requests and limits of a pod or container that cannot change.
fn fixed_amounts(owner: &Value) -> [BTreeMap<&String, &Value>; 2] {
    ["resources.requests", "resources.limits"].map(|list| {
        members(owner, list).filter(|(name, _)| !matches!(name.as_str(), "cpu" | "memory")).collect()
    })
}

/// Checks that existing requests or limits are not removed.
fn kept(new: &Value, old: &Value, path: &str, level: &str, errors: &mut Errors) {
    for kind in ["requests", "limits"] {
        let list = format!("resources.{kind}");
        if members(old, &list).any(|(name, _)| get(new, &list).get(name).is_none()) {
            errors.forbidden(format!("{path}.{list}"), format!("{level}resource {kind} cannot be removed"));
        }
    }
}
