//! Validation of resource names and of the requests and limits of containers and pods.

use std::collections::{BTreeSet, HashSet};

use super::checks::Errors;
use api::field::{FieldError, FieldErrorKind};
use api::formats::names;
use api::formats::quantity::Quantity;
use api::json::{Value, get, has, items, members, text};
use api::pods::resources::PodResources;

/// Objects whose number a quota can limit.
const COUNTED: [&str; 9] = [
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];

const HUGE_PAGES: &str = "hugepages-";

fn is_of_containers(name: &str) -> bool {
    matches!(name, "cpu" | "memory" | "ephemeral-storage") || name.starts_with(HUGE_PAGES)
}

/// Returns whether a quota can have this name without a domain.
pub fn is_for_quota(name: &str) -> bool {
    let plain = name.strip_prefix("requests.").or_else(|| name.strip_prefix("limits.")).unwrap_or(name);
    COUNTED.contains(&name)
        || name == "requests.storage"
        || is_of_containers(plain) && !name.starts_with("limits.hugepages-")
}

fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Returns whether this is the name of an extended resource, such as a vendor's devices.
pub fn is_extended(name: &str) -> bool {
    !is_native(name)
        && !name.starts_with("requests.")
        && names::qualified(&format!("requests.{name}")).is_empty()
}

/// Returns whether a request may be lower than the limit.
pub fn allows_overcommit(name: &str) -> bool {
    is_native(name) && !name.starts_with(HUGE_PAGES)
}

/// Validates a resource name: without a domain it must be a standard one. Returns whether it is valid.
pub fn validate_name(name: &str, path: &str, errors: &mut Errors) -> bool {
    let mut reasons = names::qualified(name);
    if reasons.is_empty() && !name.contains('/') && !is_for_quota(name) && name != "storage" {
        reasons.push("must be a standard resource type or fully qualified".into());
    }
    let is_valid = reasons.is_empty();
    errors.reasons(path, name, reasons);
    is_valid
}

/// Validates the name of a container's resource.
pub fn container_name(name: &str, path: &str, errors: &mut Errors) {
    validate_name(name, path, errors);
    if !name.contains('/') && !is_of_containers(name) {
        errors.invalid(path, name, "must be a standard resource for containers");
    } else if !is_native(name) && !is_extended(name) {
        errors.invalid(path, name, "doesn't follow extended resource name standard");
    }
}

fn pod_name(name: &str, path: &str, errors: &mut Errors) {
    if validate_name(name, path, errors) && !name.starts_with(HUGE_PAGES) && !matches!(name, "cpu" | "memory")
    {
        errors.push(FieldError::not_supported(path, name, ["cpu", HUGE_PAGES, "memory"]));
    }
}

/// Parses the amount of a resource: not negative, and an integer if the resource is counted.
pub fn amount(name: &str, value: &Value, path: &str, errors: &mut Errors) -> Option<Quantity> {
    let quantity = errors.quantity(value, path)?;
    if !quantity.is_whole() && (COUNTED.contains(&name) || is_extended(name)) {
        errors.invalid(path, value.clone(), "must be an integer");
    }
    Some(quantity)
}

/// Names of the `resourceClaims` of a pod.
pub type Claims<'a> = BTreeSet<&'a str>;

/// Validates the `resources` of a container.
pub fn of_container(resources: &Value, path: &str, claims: &Claims<'_>, errors: &mut Errors) {
    requirements(resources, path, container_name, errors);
    claim_references(items(resources, "claims"), path, claims, errors);
}

/// Validates the overhead of a pod or RuntimeClass; errors have the form of those for limits.
pub fn overhead(amounts: &Value, path: &str, errors: &mut Errors) {
    if !amounts.is_null() {
        requirements(&api::json::json!({"limits": amounts}), path, container_name, errors);
    }
}

fn requirements(resources: &Value, path: &str, name_rule: fn(&str, &str, &mut Errors), errors: &mut Errors) {
    let mut has_huge_pages = false;
    let mut has_cpu_or_memory = false;
    for list in ["limits", "requests"] {
        for (name, value) in members(resources, list) {
            let at = format!("{path}.{list}[{name}]");
            name_rule(name, &at, errors);
            let Some(quantity) = amount(name, value, &at, errors) else { continue };
            has_cpu_or_memory |= matches!(name.as_str(), "cpu" | "memory");
            if let Some(size) = name.strip_prefix(HUGE_PAGES) {
                has_huge_pages = true;
                let size = Quantity::parse(size).ok().filter(|size| size.is_whole() && size.value() > 0);
                if size.is_none_or(|size| quantity.value() % size.value() != 0) {
                    errors.invalid(
                        at,
                        value.clone(),
                        format!("{quantity} is not positive integer multiple of {name}"),
                    );
                }
            }
            if list == "requests" {
                within_limit(name, &quantity, resources, path, errors);
            }
        }
    }
    if has_huge_pages && !has_cpu_or_memory {
        errors.forbidden(path, "HugePages require cpu or memory");
    }
}

fn quantity_of(resources: &Value, list: &str, name: &str) -> Option<Quantity> {
    Quantity::from_json(get(resources, list).get(name)?).ok()
}

fn within_limit(name: &str, request: &Quantity, resources: &Value, path: &str, errors: &mut Errors) {
    let detail = match quantity_of(resources, "limits", name) {
        Some(limit) if !allows_overcommit(name) && *request != limit => {
            format!("must be equal to {name} limit of {limit}")
        }
        Some(limit) if *request > limit => format!("must be less than or equal to {name} limit of {limit}"),
        None if !allows_overcommit(name) => {
            return errors
                .required(format!("{path}.limits"), "Limit must be set for non overcommitable resources");
        }
        _ => return,
    };
    errors.invalid(format!("{path}.requests"), request.to_string(), detail);
}

/// Validates references to the pod's claims: each to a whole claim, or to one of its requests.
fn claim_references(references: &[Value], path: &str, claims: &Claims<'_>, errors: &mut Errors) {
    /// Maximum names in a message.
    const SHOWN: usize = 32;
    let mut seen = HashSet::new();
    let mut used = HashSet::new();
    for (i, reference) in references.iter().enumerate() {
        let at = format!("{path}.claims[{i}]");
        let name = text(reference, "name");
        let request = text(reference, "request");
        if name.is_empty() {
            errors.required(at, "");
            continue;
        }
        if seen.contains(&(name, "")) || request.is_empty() && used.contains(name) {
            errors.duplicate(&at, name);
        } else if !request.is_empty() {
            errors.name_if_set(reference, &at, "request", names::label);
            if seen.contains(&(name, request)) {
                errors.duplicate(&at, format!("{name}/{request}"));
            }
        }
        seen.insert((name, request));
        used.insert(name);
        if !claims.contains(name) {
            let known = match claims.is_empty() {
                true => " which is empty".to_owned(),
                false => format!(": {}", claims.iter().copied().take(SHOWN).collect::<Vec<_>>().join(", ")),
            };
            let detail = format!("must be one of the names in pod.spec.resourceClaims{known}");
            errors.push(FieldError::new(FieldErrorKind::NotFound, at, name, detail));
        }
    }
}

/// Validates the pod-level `resources` of the pod spec at `path`, which must cover those of the containers.
pub fn of_pod(spec: &Value, path: &str, claims: &Claims<'_>, errors: &mut Errors) {
    let resources = get(spec, "resources");
    let path = &format!("{path}.resources");
    if resources.is_null() {
        return;
    }
    if text(spec, "os.name") == "windows" {
        return errors.forbidden(path, "may not be set for a windows pod");
    }
    if has(resources, "claims") {
        errors.forbidden(format!("{path}.claims"), "claims may not be set for Resources at pod-level");
    }
    requirements(resources, path, pod_name, errors);
    claim_references(items(resources, "claims"), path, claims, errors);
    let totals = PodResources::from_spec(spec);
    let mut huge_pages = totals.container_limits();
    huge_pages.retain(|name, _| name.starts_with(HUGE_PAGES));
    for (list, totals) in [("requests", totals.container_requests()), ("limits", huge_pages)] {
        for (name, total) in totals {
            if let Some(own) = quantity_of(resources, list, &name).filter(|own| *own < total) {
                let detail =
                    format!("must be greater than or equal to aggregate container {list} of {total}");
                errors.invalid(format!("{path}.{list}[{name}]"), own.to_string(), detail);
            }
        }
    }
    for (i, container) in items(spec, "containers").iter().enumerate() {
        for (name, value) in members(container, "resources.limits") {
            let own = Quantity::from_json(value).ok();
            if let Some(limit) =
                quantity_of(resources, "limits", name).filter(|limit| own.as_ref() > Some(limit))
            {
                let detail = format!("must be less than or equal to pod limits of {limit}");
                errors.invalid(format!("{path}.containers[{i}][{name}].limits"), value.clone(), detail);
            }
        }
    }
}
