//! The annotation of `kube-system` that says whether the cluster fences pods by default.
//!
//! Clusters from before release 0.4 lack it, and fence. So its loss would turn fencing on, and it cannot be removed.

use api::json::Value;
use api::{FieldError, Status};

use super::Attributes;

/// The controllers read it as `rules::fencing::FENCE_BY_DEFAULT`.
const ANNOTATION: &str = "trireme.io/fence-by-default";
const NAMESPACE: &str = "kube-system";
const VALUES: [&str; 2] = ["false", "true"];

/// Turns fencing off by default, if this namespace of a new cluster is `kube-system` and has no valid choice.
pub fn initialize_fencing_default(namespace: &mut Value) {
    let has_choice = choice(namespace).is_some_and(|value| VALUES.contains(&value));
    if api::meta::name(namespace) == NAMESPACE && !has_choice {
        namespace["metadata"]["annotations"][ANNOTATION] = "false".into();
    }
}

/// Includes the subresources, which can change annotations, too.
pub(super) fn is_target(attributes: &Attributes<'_>) -> bool {
    attributes.is_namespaces() && attributes.name == NAMESPACE
}

/// Restores the stored value in an update that lacks it.
pub(super) fn keep(attributes: &Attributes<'_>, namespace: &mut Value) {
    let Some(stored) = attributes.old.and_then(choice) else { return };
    if choice(namespace).is_some() {
        return;
    }
    namespace["metadata"]["annotations"][ANNOTATION] = stored.into();
    if let Some(notes) = attributes.notes() {
        notes.warn(format!("the annotation {ANNOTATION} cannot be removed, and keeps the value {stored}"));
    }
}

/// Refuses a new value other than `true` and `false`.
pub(super) fn check(attributes: &Attributes<'_>, namespace: &Value) -> Result<(), Status> {
    let Some(value) = choice(namespace) else { return Ok(()) };
    if VALUES.contains(&value) || attributes.old.and_then(choice) == Some(value) {
        return Ok(());
    }
    let error = FieldError::not_supported(format!("metadata.annotations[{ANNOTATION}]"), value, VALUES);
    Err(Status::invalid("", "Namespace", NAMESPACE, vec![error]))
}

fn choice(namespace: &Value) -> Option<&str> {
    namespace["metadata"]["annotations"][ANNOTATION].as_str()
}
