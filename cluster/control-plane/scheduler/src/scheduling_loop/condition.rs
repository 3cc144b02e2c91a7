//! PodScheduled condition of a pod that could not be scheduled, and PodGroupScheduled condition of its group.

use jiff::Timestamp;
use k8s_openapi::{
    api::{
        core::v1::{Pod, PodCondition},
        scheduling::v1alpha2::PodGroup,
    },
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
};

const POD_SCHEDULED: &str = "PodScheduled";

/// Returns the condition with `reason` and `message`; `None` if the pod has it already. The transition time changes only
/// with the status.
pub(crate) fn unscheduled_condition(
    pod: &Pod,
    reason: &str,
    message: String,
    now: Timestamp,
) -> Option<PodCondition> {
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_ref());
    let old = conditions.into_iter().flatten().find(|condition| condition.type_ == POD_SCHEDULED);
    let since = old.filter(|old| old.status == "False").and_then(|old| old.last_transition_time.clone());
    let seconds = Timestamp::from_second(now.as_second()).unwrap_or(now);
    let condition = PodCondition {
        type_: POD_SCHEDULED.to_owned(),
        status: "False".to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        observed_generation: pod.metadata.generation,
        last_transition_time: Some(since.unwrap_or(Time(seconds))),
        last_probe_time: None,
    };
    (old != Some(&condition)).then_some(condition)
}

/// Returns the condition of a group: false with the message of a failure, else true. `None` if the group has it already, or
/// was scheduled before.
pub(crate) fn group_condition(group: &PodGroup, failure: Option<&str>, now: Timestamp) -> Option<Condition> {
    const TYPE: &str = "PodGroupScheduled";
    let old = group
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten())
        .find(|own| own.type_ == TYPE);
    if old.is_some_and(|old| old.status == "True" || Some(old.message.as_str()) == failure) {
        return None;
    }
    let (status, reason) = if failure.is_some() { ("False", "Unschedulable") } else { ("True", "Scheduled") };
    let since = old.filter(|old| old.status == status).map(|old| old.last_transition_time.clone());
    Some(Condition {
        type_: TYPE.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: failure.unwrap_or("").to_owned(),
        observed_generation: group.metadata.generation,
        last_transition_time: since.unwrap_or(Time(Timestamp::from_second(now.as_second()).unwrap_or(now))),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn transition_time_and_generation() {
        let condition = |status: &str, message: &str, generation: i64| {
            json!({ "type": "PodScheduled", "status": status, "reason": "Unschedulable", "message": message,
                "observedGeneration": generation, "lastTransitionTime": "2026-01-01T00:00:00Z" })
        };
        let now = "2026-01-01T00:01:00.5Z".parse().unwrap();
        let old = "2026-01-01T00:00:00Z";
        let new = "2026-01-01T00:01:00Z";
        // Existing condition, and transition time of the one to write.
        for (existing, expected) in [
            (json!([]), Some(new)),
            (json!([condition("False", "m", 2)]), None),
            (json!([condition("False", "other", 2)]), Some(old)),
            (json!([condition("False", "m", 1)]), Some(old)),
            (json!([condition("True", "m", 2)]), Some(new)),
        ] {
            let pod = json!({ "metadata": { "generation": 2 }, "status": { "conditions": existing } });
            let pod: Pod = serde_json::from_value(pod).unwrap();
            let written = unscheduled_condition(&pod, "Unschedulable", "m".to_owned(), now);
            let since = written.as_ref().map(|c| c.last_transition_time.as_ref().unwrap().0.to_string());
            assert_eq!(since.as_deref(), expected, "{existing}");
            assert!(written.is_none_or(|c| c.observed_generation == Some(2)));
        }
    }
}
