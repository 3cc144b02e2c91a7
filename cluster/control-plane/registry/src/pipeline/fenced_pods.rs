//! The deletion of a fenced pod whose grace period is 0.
//!
//! Such a pod would be removed at once, and replaced while it still runs on an isolated node.

use api::json::Value;
use api::well_known::FENCED_CONDITION;
use api::writes::delete::DeleteOptions;

/// Returns options that leave the removal to the pod's agent or its release; `None` if `options` need no change.
/// A client that names a grace period of 0 still forces the deletion.
pub(super) fn graceful_options(pod: &Value, options: &DeleteOptions) -> Option<DeleteOptions> {
    let is_immediate = options.grace_period_seconds.is_none()
        && pod["spec"]["terminationGracePeriodSeconds"].as_i64() == Some(0);
    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    let is_declaration =
        |condition: &Value| condition["type"] == FENCED_CONDITION && condition["status"] == "True";
    (is_immediate && conditions.any(is_declaration))
        .then(|| DeleteOptions { grace_period_seconds: Some(1), ..options.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_that_asks_for_it_removes_a_fenced_pod_at_once() {
        for (status, in_spec, requested, expected) in [
            ("True", 0, None, Some(1)),
            ("True", 0, Some(0), None),
            ("True", 30, None, None),
            ("False", 0, None, None),
        ] {
            let pod = api::json::json!({"spec": {"terminationGracePeriodSeconds": in_spec},
                "status": {"conditions": [{"type": FENCED_CONDITION, "status": status}]}});
            let options = DeleteOptions { grace_period_seconds: requested, ..DeleteOptions::default() };
            assert_eq!(
                graceful_options(&pod, &options).and_then(|new| new.grace_period_seconds),
                expected,
                "{pod}"
            );
        }
    }
}
