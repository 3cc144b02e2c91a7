//! The PodDisruptionBudget of an evicted pod.

use api::json::{Value, get, int, items, text};
use api::meta;
use api::selector::LabelSelector;

use super::objects::{Objects, ready_since};

/// Reason of the cause in a budget's refusal.
pub const BUDGET_CAUSE: &str = "DisruptionBudget";
/// Message of Kubernetes for [`Refusal::Several`].
pub const SEVERAL_BUDGETS: &str =
    "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";

/// Part of a budget in an eviction.
#[derive(Debug)]
pub enum Budget {
    /// No budget applies.
    Unaffected,
    /// The budget of this name lets the unready pod go without counting it.
    Exempts(String),
    /// The budget of this name counts one more disruption.
    Counts(String),
    Refuses(Refusal),
}

/// Reason why budgets allow no eviction, with their names.
#[derive(Debug)]
pub enum Refusal {
    Several(Vec<String>),
    /// The status is older than the spec.
    Unprocessed(String),
    Exhausted {
        name: String,
        healthy: i64,
        desired: i64,
        /// Reason why the numbers could not be calculated.
        failure: Option<String>,
    },
}

/// Returns `status.disruptionsAllowed` for these numbers of pods.
pub fn disruptions_allowed(expected: i32, healthy: i32, desired: i32) -> i32 {
    if expected <= 0 { 0 } else { (healthy - desired).max(0) }
}

/// Returns whether a budget of the pod's namespace selects it. An invalid selector, which validation refuses, matches nothing.
pub fn selects(budget: &Value, pod: &Value) -> bool {
    let selector = LabelSelector::from_value(get(budget, "spec.selector")).ok().flatten();
    selector.is_some_and(|selector| selector.matches_map(get(pod, "metadata.labels")))
}

pub fn decide_budget<O: Objects>(objects: &O, pod: &Value) -> Result<Budget, O::Error> {
    if matches!(text(pod, "status.phase"), "Succeeded" | "Failed" | "Pending" | "") || meta::is_deleting(pod)
    {
        return Ok(Budget::Unaffected);
    }
    let mut budgets = objects.budgets(meta::namespace(pod))?;
    budgets.retain(|budget| selects(budget, pod));
    Ok(match budgets.as_slice() {
        [] => Budget::Unaffected,
        [budget] => apply(budget, pod),
        all => Budget::Refuses(Refusal::Several(all.iter().map(|own| meta::name(own).to_owned()).collect())),
    })
}

fn apply(budget: &Value, pod: &Value) -> Budget {
    let name = meta::name(budget).to_owned();
    let number = |path: &str| int(budget, path).unwrap_or(0);
    let healthy = number("status.currentHealthy");
    let desired = number("status.desiredHealthy");
    let may_evict_unready = text(budget, "spec.unhealthyPodEvictionPolicy") == "AlwaysAllow"
        || (healthy >= desired && desired > 0);
    if may_evict_unready && ready_since(pod).is_none() {
        Budget::Exempts(name)
    } else if number("status.observedGeneration") < number("metadata.generation") {
        Budget::Refuses(Refusal::Unprocessed(name))
    } else if number("status.disruptionsAllowed") <= 0 {
        let failed = items(budget, "status.conditions").iter().find(|own| own["reason"] == "SyncFailed");
        let failure = failed.map(|own| text(own, "message").to_owned());
        Budget::Refuses(Refusal::Exhausted { name, healthy, desired, failure })
    } else {
        Budget::Counts(name)
    }
}
