//! Validation of the transfers of local volumes, whose records `rules::volume_transfer` defines.
//!
//! Invariant: only the commit of a transfer changes a volume's path and node affinity, and an earlier version of the object,
//! as an undo or an old manifest writes it, cannot take back a phase.

use crate::definitions::checks::Errors;
use api::json::{Value, copy, get, text};
use api::meta;
use api::well_known::TRANSFER_ANNOTATION;

const PHASES: [&str; 8] =
    ["Placing", "Copying", "Stopping", "Finishing", "Prepared", "Committed", "Done", "Failed"];

/// Checks the change of the record. Returns the spec whose immutable fields the new one must have.
pub(super) fn validate_update(new: &Value, old: &Value, errors: &mut Errors) -> Value {
    let [next, last] = [new, old].map(record);
    let [to, from] = [&next, &last].map(|own| text(own, "phase"));
    let rank = |phase: &str| PHASES.iter().position(|own| *own == phase);
    let is_same = next["id"] == last["id"];
    let directory = format!("/{}--{}", meta::name(old), text(&last, "id"));
    let is_allowed = match (from, to) {
        _ if is_same && from == to => true,
        ("" | "Done" | "Failed", "") => true,
        ("" | "Done" | "Failed", "Finishing") => text(&next, "source") == "found",
        ("" | "Done" | "Failed", _) => !is_same && matches!(to, "Placing" | "Copying"),
        ("Prepared", "Committed") => is_same && text(new, "spec.local.path").ends_with(&directory),
        ("Committed", _) => is_same && to == "Done",
        (_, "Committed" | "Done") => false,
        _ => is_same && rank(to) > rank(from),
    };
    let mut spec = get(old, "spec").clone();
    if !is_allowed {
        let detail = "a move or restore cannot be taken back or skipped: use `trireme volume cancel` or `trireme volume move`";
        errors.forbidden(format!("metadata.annotations[{TRANSFER_ANNOTATION}]"), detail);
    } else if (from, to) == ("Prepared", "Committed") {
        copy(get(new, "spec"), &mut spec, "local.path");
        copy(get(new, "spec"), &mut spec, "nodeAffinity");
    }
    spec
}

/// Returns the record of a volume of the built-in provisioner, or null.
fn record(volume: &Value) -> Value {
    let annotations = get(volume, "metadata.annotations");
    let is_local = annotations["pv.kubernetes.io/provisioned-by"].as_str() == Some("trireme.io/local-path");
    let record =
        annotations[TRANSFER_ANNOTATION].as_str().and_then(|json| serde_json::from_str::<Value>(json).ok());
    record.filter(|record| is_local && text(record, "volume") == meta::name(volume)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn volume((id, phase, path): (&str, &str, &str)) -> Value {
        let record = json!({"id": id, "volume": "v", "phase": phase}).to_string();
        let annotations =
            json!({TRANSFER_ANNOTATION: record, "pv.kubernetes.io/provisioned-by": "trireme.io/local-path"});
        let spec = json!({"local": {"path": path}, "nodeAffinity": {"required": path}});
        json!({"metadata": {"name": "v", "annotations": annotations}, "spec": spec}).into()
    }

    #[test]
    fn only_a_commit_changes_the_directory_and_no_phase_is_undone() {
        for (before, after, is_valid) in [
            (("1", "Prepared", "/v"), ("1", "Committed", "/v--1"), true),
            (("1", "Prepared", "/v"), ("1", "Committed", "/etc"), false),
            (("1", "Prepared", "/v"), ("1", "Failed", "/v"), true),
            (("1", "Copying", "/v"), ("1", "Committed", "/v--1"), false),
            (("1", "Copying", "/v"), ("1", "Stopping", "/v--1"), false),
            (("1", "Copying", "/v"), ("2", "Placing", "/v"), false),
            (("1", "Finishing", "/v"), ("", "", "/v"), false),
            (("1", "Committed", "/v--1"), ("1", "Failed", "/v--1"), false),
            (("1", "Done", "/v--1"), ("1", "Prepared", "/v"), false),
            (("1", "Done", "/v--1"), ("", "", "/v"), false),
            (("1", "Failed", "/v"), ("1", "Prepared", "/v"), false),
            (("1", "Failed", "/v"), ("2", "Placing", "/v"), true),
        ] {
            let new = volume(after);
            let mut errors = Errors::default();
            let spec = validate_update(&new, &volume(before), &mut errors);
            assert_eq!(errors.0.is_empty() && spec == new["spec"], is_valid, "{before:?} {after:?}");
        }
    }
}
