//! Pod failure policy and success policy of a Job.

use super::indexes::parse_ranges;
use crate::common::objects::{name, namespace};
use k8s_openapi::api::{
    batch::v1::{
        PodFailurePolicy, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyOnPodConditionsPattern,
        PodFailurePolicyRule, SuccessPolicy,
    },
    core::v1::Pod,
};
use std::collections::BTreeSet;

/// Result of the failure of a pod.
#[derive(Debug, PartialEq)]
pub(super) enum Action {
    /// The Job fails, with this message.
    FailJob(String),
    /// The pod's index is not retried.
    FailIndex,
    /// The failure is not counted.
    Ignore,
    Count,
}

/// Returns the action of the first matching rule. Without one the failure counts.
pub(super) fn on_failure(policy: Option<&PodFailurePolicy>, pod: &Pod) -> Action {
    let mut rules = policy.into_iter().flat_map(|policy| &policy.rules).enumerate();
    rules.find_map(|(place, rule)| apply(rule, place, pod)).unwrap_or(Action::Count)
}

fn apply(rule: &PodFailurePolicyRule, place: usize, pod: &Pod) -> Option<Action> {
    let found = match (&rule.on_exit_codes, &rule.on_pod_conditions) {
        (Some(requirement), _) => exit(requirement, pod)?,
        (None, Some(patterns)) => condition(patterns, pod)?,
        (None, None) => return None,
    };
    match rule.action.as_str() {
        "FailJob" => Some(Action::FailJob(format!("{found} matching FailJob rule at index {place}"))),
        "FailIndex" => Some(Action::FailIndex),
        "Ignore" => Some(Action::Ignore),
        "Count" => Some(Action::Count),
        // The API requires clients to skip rules with unknown actions.
        _ => None,
    }
}

/// Returns a description of the first container with a matching exit code; 0 never matches.
fn exit(requirement: &PodFailurePolicyOnExitCodesRequirement, pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let mut containers = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
    containers.find_map(|container| {
        let code = container.state.as_ref()?.terminated.as_ref()?.exit_code;
        let named = requirement.container_name.as_ref().is_none_or(|name| *name == container.name);
        let listed = requirement.values.contains(&code);
        let fits = match requirement.operator.as_str() {
            "In" => listed,
            "NotIn" => !listed,
            _ => false,
        };
        (named && fits && code != 0).then(|| {
            let namespace = namespace(&pod.metadata);
            let pod = name(&pod.metadata);
            format!("Container {} for pod {namespace}/{pod} failed with exit code {code}", container.name)
        })
    })
}

/// Returns a description of the first condition of the pod that matches a pattern.
fn condition(patterns: &[PodFailurePolicyOnPodConditionsPattern], pod: &Pod) -> Option<String> {
    let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
    let found = conditions.find(|condition| {
        let mut patterns = patterns.iter().filter(|pattern| pattern.type_ == condition.type_);
        patterns.any(|pattern| pattern.status.as_deref().unwrap_or("True") == condition.status)
    })?;
    let namespace = namespace(&pod.metadata);
    let pod = name(&pod.metadata);
    Some(format!("Pod {namespace}/{pod} has condition {}", found.type_))
}

/// Returns the position of the first rule that is met if these of `completions` indexes have succeeded.
pub(super) fn on_success(
    policy: Option<&SuccessPolicy>,
    succeeded: &BTreeSet<i32>,
    completions: i32,
) -> Option<usize> {
    let policy = policy.filter(|_| !succeeded.is_empty())?;
    policy.rules.iter().position(|rule| {
        let is_enough = |number: usize| rule.succeeded_count.is_some_and(|count| number as i32 >= count);
        let Some(text) = &rule.succeeded_indexes else { return is_enough(succeeded.len()) };
        let ranges = parse_ranges(text, completions);
        let named: usize = ranges.iter().map(ExactSizeIterator::len).sum();
        let reached = ranges.into_iter().flat_map(|range| succeeded.range(range)).count();
        named > 0 && (reached == named || is_enough(reached))
    })
}
