//! Rolls for changes of configuration, as the annotations of workloads and pods record them.

use api::annotations::{ROLL_LABEL, ROLLED_FOR};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// Prefix of the value that replaces the digest of a ConfigMap or Secret while its change waits for a roll.
pub const WAITING: &str = "waiting-";

/// Returns the stamp of the roll that a pod or pod template belongs to. It has both parts, because release 0.4 changes only the annotation.
pub fn stamp(meta: &ObjectMeta) -> Option<String> {
    let label = meta.labels.as_ref().and_then(|labels| labels.get(ROLL_LABEL));
    let annotation = meta.annotations.as_ref().and_then(|annotations| annotations.get(ROLLED_FOR));
    match (label, annotation) {
        (Some(label), Some(annotation)) => Some(format!("{label} {annotation}")),
        _ => label.or(annotation).cloned(),
    }
}

/// Removes the stamp.
pub fn remove_stamp(meta: &mut ObjectMeta) {
    meta.labels.get_or_insert_default().remove(ROLL_LABEL);
    meta.annotations.get_or_insert_default().remove(ROLLED_FOR);
}
