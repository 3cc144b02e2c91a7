//! Resource usage of a pod: its requests and limits, as the scheduler counts them.

use api::formats::amounts::Amounts;
use api::formats::quantity::Quantity;
use api::json::{Value, has, items, text};
use api::pods::resources::{PodResources, QosClass};

/// Resources that a quota may name with and without the prefix `requests.`.
const NATIVE: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];

/// Returns whether this is a compute resource of pods.
pub(super) fn is_compute(name: &str) -> bool {
    NATIVE.contains(&name)
        || name.starts_with("hugepages-")
        || (name.starts_with("requests.") && name != "requests.storage")
        || name.starts_with("limits.")
}

/// Returns `pods` and the compute resources; nothing for a finished pod.
pub(super) fn usage(pod: &Value) -> Amounts {
    if matches!(text(pod, "status.phase"), "Succeeded" | "Failed") {
        return Amounts::new();
    }
    let resources = PodResources::from(pod).with_status();
    let mut used = Amounts::from([("pods".to_owned(), Quantity::from(1))]);
    for (name, amount) in resources.requests() {
        if NATIVE.contains(&name.as_str()) || name.starts_with("hugepages-") {
            used.insert(name.clone(), amount);
        }
        used.insert(format!("requests.{name}"), amount);
    }
    for (name, amount) in resources.limits() {
        if NATIVE.contains(&name.as_str()) {
            used.insert(format!("limits.{name}"), amount);
        }
    }
    used
}

/// Returns the limited compute resources that containers do not specify, with the containers: `cpu for: a,b; memory
/// for: b`.
pub(super) fn unspecified(limited: &[&str], pod: &Value) -> Option<String> {
    // Pod-level resources replace those of the containers.
    if has(pod, "spec.resources.requests") || has(pod, "spec.resources.limits") {
        return None;
    }
    let mut missing: Vec<String> = Vec::new();
    for name in limited {
        let (kind, resource) = match (name.strip_prefix("limits."), name.strip_prefix("requests.")) {
            (Some(resource), _) => ("limits", resource),
            (_, Some(resource)) => ("requests", resource),
            _ => ("requests", *name),
        };
        // For other resources an absent value means 0.
        if !matches!(resource, "cpu" | "memory") {
            continue;
        }
        let mut containers: Vec<&str> = items(pod, "spec.containers")
            .iter()
            .chain(items(pod, "spec.initContainers"))
            .filter(|container| container["resources"][kind][resource].is_null())
            .map(|container| text(container, "name"))
            .collect();
        containers.sort_unstable();
        if !containers.is_empty() {
            missing.push(format!("{name} for: {}", containers.join(",")));
        }
    }
    (!missing.is_empty()).then(|| missing.join("; "))
}

/// Returns whether the pod requests no CPU and no memory.
pub(super) fn is_best_effort(pod: &Value) -> bool {
    PodResources::from(pod).qos_class() == QosClass::BestEffort
}
