//! Updates that lift a protection: a rollback of a Deployment keeps it, and all others get a warning.

use api::annotations::DELETE_PROTECTION;
use api::json::{Value, get, same};
use api::meta::is_deleting;

use super::rules::is_annotated;
use registry::admission::attributes::Attributes;

/// Paths of the templates whose annotations an update can change.
const TEMPLATES: [&str; 3] = ["spec.template", "spec.jobTemplate", "spec.jobTemplate.spec.template"];

/// Keeps the protection of a Deployment in a rollback, which replaces its annotations by those of an old ReplicaSet.
///
/// `kubectl rollout undo` sends a patch of the template without a field manager. Tools that apply manifests name one.
pub fn keep_in_rollback(attributes: &Attributes<'_>, deployment: &mut Value) {
    let (Some(old), Some(request)) = (attributes.old, attributes.write.request) else { return };
    if lifts(old, deployment)
        && request.verb == "patch"
        && matches!(request.field_manager.as_str(), "" | "kubectl-rollout")
        && !same(get(old, "spec.template"), get(deployment, "spec.template"))
    {
        deployment["metadata"]["annotations"][DELETE_PROTECTION] =
            old["metadata"]["annotations"][DELETE_PROTECTION].clone();
        request
            .notes
            .warn(format!("{DELETE_PROTECTION} was kept: to lift the protection, use kubectl annotate"));
    }
}

/// Warns of an update that lifts the protection of the object or of one of its templates.
pub fn warn_if_lifted(attributes: &Attributes<'_>, object: &Value) {
    let (Some(old), Some(notes)) = (attributes.old, attributes.notes()) else { return };
    let warn = |part: &str| {
        let kind = &attributes.resource().kind;
        notes.warn(format!("{part}{kind} {} is no longer protected by {DELETE_PROTECTION}", attributes.name));
    };
    if lifts(old, object) && !is_deleting(old) {
        warn("");
    }
    for path in TEMPLATES.into_iter().filter(|path| lifts(get(old, path), get(object, path))) {
        warn(&format!("{path} of "));
    }
}

fn lifts(old: &Value, new: &Value) -> bool {
    is_annotated(old) && !is_annotated(new)
}
