//! Turns a deleted object into one that can be created.

use api::accessors::Conditions;
use api::json::{Value, flag, get_mut, items, items_mut, remove, text};

use crate::object::ObjectName;

/// Metadata that the server sets, or that is set after all objects exist.
const DROPPED_METADATA: [&str; 9] = [
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "generation",
    "managedFields",
    "ownerReferences",
    "resourceVersion",
    "selfLink",
    "uid",
];
const JOB_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];
const BINDING_ANNOTATIONS: [&str; 3] = [
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
    "volume.kubernetes.io/selected-node",
];

/// Returns whether the object is as the cluster creates it in every namespace.
pub(super) fn is_automatic(name: &ObjectName, object: &Value) -> bool {
    match name.name.as_str() {
        "kube-root-ca.crt" => name.is_core("configmaps"),
        "default" => name.is_core("serviceaccounts") && items(object, "metadata.managedFields").is_empty(),
        _ => false,
    }
}

pub(super) fn controller(object: &Value) -> Option<&Value> {
    items(object, "metadata.ownerReferences").iter().find(|owner| flag(owner, "controller"))
}

/// Returns the reason why creating the object again would do harm.
pub(super) fn reason_to_skip(name: &ObjectName, old: &Value) -> Option<&'static str> {
    // The claim of a StatefulSet can belong to a pod, too, but its name ends with that of the pod.
    let is_ephemeral = |owner: &Value| {
        text(owner, "kind") == "Pod" && name.name.starts_with(&format!("{}-", text(owner, "name")))
    };
    match (name.group.as_str(), name.resource.as_str()) {
        ("", "pods") if matches!(text(old, "status.phase"), "Succeeded" | "Failed") => Some(FINISHED),
        ("batch", "jobs") if is_finished(old) => Some(FINISHED),
        ("trireme.io", _) => Some("it was a request, which would run again"),
        ("", "persistentvolumeclaims") if controller(old).is_some_and(is_ephemeral) => {
            Some("it was an ephemeral volume of a pod")
        }
        _ => None,
    }
}

/// Returns the reason why an object that is created again would not have its old data.
pub(super) fn reason_for_loss(name: &ObjectName, old: &Value) -> Option<String> {
    let is_snapshot =
        (name.group.as_str(), name.resource.as_str()) == ("snapshot.storage.k8s.io", "volumesnapshots");
    let content = text(old, "status.boundVolumeSnapshotContentName");
    (is_snapshot && !content.is_empty()).then(|| format!("it would be a new snapshot. If the VolumeSnapshotContent {content} was retained, bind a snapshot to it by hand"))
}

/// Returns the object to create, with a note if it differs in a way that matters.
pub(super) fn creatable(name: &ObjectName, old: &Value) -> (Value, Option<&'static str>) {
    let mut object = old.clone();
    remove(&mut object, "status");
    drop_keys(&mut object, "metadata", &DROPPED_METADATA);
    let mut note = None;
    match (name.group.as_str(), name.resource.as_str()) {
        ("", "pods") => drop_keys(&mut object, "spec", &["nodeName", "ephemeralContainers"]),
        ("batch", "jobs") => {
            note = Some("it starts from the beginning");
            if !flag(old, "spec.manualSelector") {
                remove(&mut object, "spec.selector");
                drop_keys(&mut object, "metadata.labels", &JOB_LABELS);
                drop_keys(&mut object, "spec.template.metadata.labels", &JOB_LABELS);
            }
        }
        ("", "secrets") if text(old, "type") == "kubernetes.io/service-account-token" => {
            remove(&mut object, "data");
            drop_keys(&mut object, "metadata.annotations", &["kubernetes.io/service-account.uid"]);
            note = Some("it has a new token");
        }
        ("", "persistentvolumeclaims") => {
            drop_keys(&mut object, "metadata.annotations", &BINDING_ANNOTATIONS)
        }
        ("", "persistentvolumes") => {
            drop_keys(&mut object, "spec.claimRef", &["resourceVersion"]);
            // The controller would take away a reservation that it has made itself.
            drop_keys(&mut object, "metadata.annotations", &BINDING_ANNOTATIONS);
        }
        _ => {}
    }
    (object, note)
}

const FINISHED: &str = "it had finished, and would run again";

fn is_finished(job: &Value) -> bool {
    job.is_true("Complete") || job.is_true("Failed")
}

pub(super) fn drop_keys(object: &mut Value, path: &str, keys: &[&str]) {
    if let Some(members) = get_mut(object, path).and_then(Value::as_object_mut) {
        members.retain(|key, _| !keys.contains(&key.as_str()));
    }
}

/// Lets the server choose the address or port of a Service that it has refused in `field`. Returns a note, or `None` if the field
/// is another one.
pub(super) fn release_address(service: &mut Value, field: &str) -> Option<String> {
    let (what, old) = if field.starts_with("spec.clusterIP") {
        remove(service, "spec.clusterIPs");
        ("cluster IP", remove(service, "spec.clusterIP")?)
    } else if field == "spec.healthCheckNodePort" {
        ("health check port", remove(service, field)?)
    } else {
        let at = field.strip_prefix("spec.ports[")?.strip_suffix("].nodePort")?.parse().ok()?;
        ("node port", remove(items_mut(service, "spec.ports").nth(at)?, "nodePort")?)
    };
    Some(format!("its {what} {} is no longer free: it has a new one", api::json::go_text(&old)))
}

/// Removes the addresses and ports of a Service that the server allocates.
pub(super) fn drop_addresses(service: &mut Value) {
    if text(service, "spec.clusterIP") != "None" {
        drop_keys(service, "spec", &["clusterIP", "clusterIPs", "healthCheckNodePort"]);
    }
    items_mut(service, "spec.ports").for_each(|port| drop(remove(port, "nodePort")));
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::json::json;

    fn name(group: &str, resource: &str) -> ObjectName {
        ObjectName { group: group.to_owned(), ..ObjectName::core(resource, "a", "b") }
    }

    #[test]
    fn objects_lose_what_belonged_to_their_earlier_life() {
        let labels = json!({"labels": {"controller-uid": "1", "app": "a"}});
        let table = [
            (
                name("", "pods"),
                json!({"metadata": {"name": "b", "uid": "1"}, "spec": {"nodeName": "n"}, "status": {}}),
                Ok(json!({"metadata": {"name": "b"}, "spec": {}})),
            ),
            (name("", "pods"), json!({"status": {"phase": "Succeeded"}}), Err(FINISHED)),
            (
                name("batch", "jobs"),
                json!({"spec": {"selector": {}, "template": {"metadata": labels}}}),
                Ok(json!({"spec": {"template": {"metadata": {"labels": {"app": "a"}}}}})),
            ),
            (
                name("batch", "jobs"),
                json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}}),
                Err(FINISHED),
            ),
            (
                name("", "persistentvolumes"),
                json!({"spec": {"claimRef": {"name": "c", "uid": "1", "resourceVersion": "2"}}}),
                Ok(json!({"spec": {"claimRef": {"name": "c", "uid": "1"}}})),
            ),
        ];
        for (name, old, expected) in table {
            assert_eq!(
                reason_to_skip(&name, &old).map_or(Ok(creatable(&name, &old).0), Err),
                expected,
                "{old}"
            );
        }
    }

    #[test]
    fn only_the_refused_address_is_released() {
        let mut service =
            json!({"spec": {"clusterIP": "10.0.0.1", "ports": [{"nodePort": 30001}, {"nodePort": 30002}]}});
        assert_eq!(release_address(&mut service, "spec.selector"), None);
        assert!(release_address(&mut service, "spec.ports[1].nodePort").unwrap().contains("30002"));
        assert_eq!(release_address(&mut service, "spec.ports[1].nodePort"), None);
        assert_eq!(service, json!({"spec": {"clusterIP": "10.0.0.1", "ports": [{"nodePort": 30001}, {}]}}));
    }
}
