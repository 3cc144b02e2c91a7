//! Compares a deleted object with the one that has its name now.

use api::annotations::{CONFIGURATION_DIGESTS, ROLL_LABEL, ROLLED_FOR};
use api::json::{Value, get_mut, items_mut, remove_empty, same, text};

use super::prepare::{creatable, drop_addresses, drop_keys};
use crate::object::ObjectName;

/// Annotations that record the past of an object.
const RECORDS: [&str; 8] = [
    CONFIGURATION_DIGESTS,
    ROLLED_FOR,
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
    "kubectl.kubernetes.io/last-applied-configuration",
    "kubectl.kubernetes.io/restartedAt",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/storage-provisioner",
];
/// Number of differing fields that a message names.
const NAMED_FIELDS: usize = 3;

/// Returns an object without the values that the cluster chooses. Two objects from one manifest have the same content.
pub(super) fn content(name: &ObjectName, object: &Value) -> Value {
    let (mut object, _) = creatable(name, object);
    drop_keys(&mut object, "metadata", &["finalizers"]);
    for path in ["metadata.annotations", "spec.template.metadata.annotations"] {
        drop_keys(&mut object, path, &RECORDS);
        remove_empty(&mut object, path);
    }
    drop_keys(&mut object, "spec.template.metadata.labels", &[ROLL_LABEL]);
    match (name.group.as_str(), name.resource.as_str()) {
        ("", "services") => drop_addresses(&mut object),
        ("", "persistentvolumeclaims") => drop_keys(&mut object, "spec", &["volumeName"]),
        ("", "pods") => {
            drop_token_volume(&mut object, "spec.volumes");
            for path in ["spec.containers", "spec.initContainers"] {
                items_mut(&mut object, path)
                    .for_each(|container| drop_token_volume(container, "volumeMounts"));
            }
        }
        _ => {}
    }
    object
}

fn drop_token_volume(parent: &mut Value, path: &str) {
    if let Some(list) = get_mut(parent, path).and_then(Value::as_array_mut) {
        list.retain(|item| !text(item, "name").starts_with("kube-api-access-"));
    }
}

/// Names the fields in which the contents of two objects differ, without their values.
pub(super) fn difference(name: &ObjectName, a: &Value, b: &Value) -> Option<String> {
    let mut paths = Vec::new();
    collect("", &content(name, a), &content(name, b), &mut paths);
    let more = paths.len().saturating_sub(NAMED_FIELDS);
    paths.truncate(NAMED_FIELDS);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    (!paths.is_empty()).then(|| paths.join(", ") + &more)
}

fn collect(path: &str, a: &Value, b: &Value, paths: &mut Vec<String>) {
    if let (Some(left), Some(right)) = (a.as_object(), b.as_object()) {
        for key in left.keys().chain(right.keys().filter(|key| !left.contains_key(*key))) {
            collect(&format!("{path}.{key}"), &a[key.as_str()], &b[key.as_str()], paths);
        }
    } else if !same(a, b) {
        paths.push(path.trim_start_matches('.').to_owned());
    }
}
