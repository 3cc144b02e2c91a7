//! Status of a PodDisruptionBudget.

use super::GRANTED_LIMIT;
use crate::common::{
    objects::{labels, remaining, scaled_value, selector, time},
    pods::{is_active, is_deleting, is_ready},
};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        core::v1::Pod,
        policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus},
    },
    apimachinery::pkg::{apis::meta::v1::Condition, util::intstr::IntOrString},
};
use std::{collections::BTreeMap, sync::Arc};

/// Returns the pods that the budget protects, from `pods` of its namespace.
pub(super) fn selected_pods(budget: &PodDisruptionBudget, pods: &[Arc<Pod>]) -> Vec<Arc<Pod>> {
    let selector = budget.spec.as_ref().and_then(|spec| selector(spec.selector.as_ref()?));
    let Some(selector) = selector else { return Vec::new() };
    let is_selected = |pod: &&Arc<Pod>| selector.matches_labels(labels(&pod.metadata));
    pods.iter().filter(is_selected).cloned().collect()
}

/// Returns whether the budget refers to the number of replicas that the pods' controllers should have.
pub(super) fn depends_on_replicas(budget: &PodDisruptionBudget) -> bool {
    let spec = budget.spec.as_ref();
    spec.is_some_and(|spec| {
        spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)))
    })
}

/// Returns the status to write; `None` if it is up to date. `replicas`: see [`depends_on_replicas`].
pub(super) fn plan(
    budget: &PodDisruptionBudget,
    selected: &[Arc<Pod>],
    replicas: i32,
    now: Timestamp,
) -> Option<PodDisruptionBudgetStatus> {
    let spec = budget.spec.clone().unwrap_or_default();
    let (expected, desired) = match (&spec.max_unavailable, &spec.min_available) {
        (Some(limit), _) => (replicas, (replicas - scaled_value(limit, replicas, true)).max(0)),
        (None, Some(IntOrString::Int(least))) => (selected.len() as i32, *least),
        (None, Some(percent)) => (replicas, scaled_value(percent, replicas, true)),
        (None, None) => (0, 0),
    };
    let old = budget.status.clone().unwrap_or_default();
    let still = |name: &String, at: &Timestamp| {
        let pod = selected.iter().find(|pod| pod.metadata.name.as_ref() == Some(name));
        pod.is_some_and(|pod| !is_deleting(pod)) && remaining(*at, GRANTED_LIMIT, now).is_some()
    };
    let disrupted: BTreeMap<_, _> = old
        .disrupted_pods
        .clone()
        .unwrap_or_default()
        .into_iter()
        .filter(|(name, at)| still(name, &at.0))
        .collect();
    let granted = |pod: &Pod| pod.metadata.name.as_ref().is_some_and(|name| disrupted.contains_key(name));
    let healthy =
        selected.iter().filter(|pod| is_ready(pod) && is_active(pod) && !granted(pod)).count() as i32;
    let allowed = rules::eviction::disruptions_allowed(expected, healthy, desired);
    let mut status = PodDisruptionBudgetStatus {
        current_healthy: Some(healthy),
        desired_healthy: Some(desired),
        expected_pods: Some(expected),
        disruptions_allowed: Some(allowed),
        disrupted_pods: Some(disrupted).filter(|d| !d.is_empty()),
        observed_generation: budget.metadata.generation,
        conditions: old.conditions.clone(),
    };
    let reason = if allowed > 0 { "SufficientPods" } else { "InsufficientPods" };
    set_condition(&mut status, allowed > 0, (reason, ""), now);
    (budget.status.as_ref() != Some(&status)).then_some(status)
}

/// Returns whether the budget has granted an eviction of the pod, and no deletion has followed in time.
pub(super) fn is_deletion_overdue(budget: &PodDisruptionBudget, pod: &Pod, now: Timestamp) -> bool {
    let granted = budget
        .status
        .as_ref()
        .and_then(|status| status.disrupted_pods.as_ref()?.get(pod.metadata.name.as_ref()?));
    !is_deleting(pod) && granted.is_some_and(|at| remaining(at.0, GRANTED_LIMIT, now).is_none())
}

/// Returns the status after the number of replicas could not be determined: no pod may be evicted.
pub(super) fn failed_status(
    budget: &PodDisruptionBudget,
    message: &str,
    now: Timestamp,
) -> Option<PodDisruptionBudgetStatus> {
    let mut status = budget.status.clone().unwrap_or_default();
    status.disruptions_allowed = Some(0);
    set_condition(&mut status, false, ("SyncFailed", message), now);
    (budget.status.as_ref() != Some(&status)).then_some(status)
}

fn set_condition(
    status: &mut PodDisruptionBudgetStatus,
    is_allowed: bool,
    (reason, message): (&str, &str),
    now: Timestamp,
) {
    let value = if is_allowed { "True" } else { "False" };
    let conditions = status.conditions.get_or_insert_default();
    let old = conditions.iter().position(|c| c.type_ == "DisruptionAllowed").map(|at| conditions.remove(at));
    let since = old.filter(|c| c.status == value).map(|c| c.last_transition_time);
    conditions.push(Condition {
        type_: "DisruptionAllowed".into(),
        status: value.into(),
        reason: reason.into(),
        message: message.into(),
        observed_generation: status.observed_generation,
        last_transition_time: since.or_else(|| time(now)).expect("now is a time"),
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, object, pod};
    use serde_json::{Value, json};

    /// Expected, desired, healthy and evictable pods, if the owner has 5 replicas.
    fn decide(spec: Value, ready: usize, not_ready: usize) -> [i32; 4] {
        let mut spec = spec;
        spec["selector"] = json!({ "matchLabels": { "app": "web" } });
        let budget: PodDisruptionBudget =
            object(json!({ "metadata": { "name": "b", "namespace": "ns" }, "spec": spec }));
        let mut pods: Vec<_> = (0..ready).map(|n| pod(&format!("r{n}"), json!({ "ready": true }))).collect();
        pods.extend((0..not_ready).map(|n| pod(&format!("n{n}"), json!({}))));
        let status = plan(&budget, &selected_pods(&budget, &pods), 5, at(0)).unwrap();
        let counts = [
            status.expected_pods,
            status.desired_healthy,
            status.current_healthy,
            status.disruptions_allowed,
        ];
        counts.map(|count| count.expect("every count is set"))
    }

    #[test]
    fn how_many_pods_may_be_evicted() {
        assert_eq!(decide(json!({ "minAvailable": 2 }), 3, 1), [4, 2, 3, 1]);
        assert_eq!(decide(json!({ "minAvailable": "50%" }), 4, 1), [5, 3, 4, 1]);
        assert_eq!(decide(json!({ "maxUnavailable": 1 }), 5, 0), [5, 4, 5, 1]);
        assert_eq!(decide(json!({ "maxUnavailable": 1 }), 4, 1), [5, 4, 4, 0]);
        assert_eq!(decide(json!({ "maxUnavailable": 0 }), 5, 0), [5, 5, 5, 0]);
    }

    #[test]
    fn no_pod_may_be_evicted_while_the_number_of_replicas_is_unknown() {
        let condition = |reason: &str, status: &str| {
            json!([{ "type": "DisruptionAllowed", "status": status, "reason": reason, "message": "",
                "lastTransitionTime": crate::testing::START }])
        };
        let budget = |reason: &str, status: &str| -> PodDisruptionBudget {
            object(json!({ "status": { "disruptionsAllowed": 2, "expectedPods": 5, "currentHealthy": 5,
                "desiredHealthy": 3, "conditions": condition(reason, status) } }))
        };
        // Condition before, and its transition time afterwards.
        for (reason, status, since) in [("SufficientPods", "True", 9), ("InsufficientPods", "False", 0)] {
            let failed = failed_status(&budget(reason, status), "why", at(9)).unwrap();
            assert_eq!((failed.disruptions_allowed, failed.expected_pods), (Some(0), Some(5)));
            let condition = &failed.conditions.as_ref().unwrap()[0];
            assert_eq!((condition.reason.as_str(), condition.message.as_str()), ("SyncFailed", "why"));
            assert_eq!(condition.last_transition_time.0, at(since));
            let failed = PodDisruptionBudget { status: Some(failed), ..budget(reason, status) };
            assert_eq!(failed_status(&failed, "why", at(10)), None, "written once");
        }
    }

    #[test]
    fn a_deletion_is_overdue_after_two_minutes() {
        let budget: PodDisruptionBudget =
            object(json!({ "status": { "disruptedPods": { "a": crate::testing::START } } }));
        for (name, has, second, expected) in [
            ("a", json!({}), 119, false),
            ("a", json!({}), 120, true),
            ("a", json!({ "deleting": true }), 120, false),
            ("b", json!({}), 120, false),
        ] {
            assert_eq!(
                is_deletion_overdue(&budget, &pod(name, has), at(second)),
                expected,
                "{name} {second}"
            );
        }
    }
}
