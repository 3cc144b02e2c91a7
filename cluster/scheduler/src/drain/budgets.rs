//! PodDisruptionBudgets during a drain: the rules of the eviction API, applied to the number of ready pods.

use crate::state::{pod_info::PodInfo, selector::label_selector};
use api::selector::LabelSelector;
use client::ObjectKey;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use std::collections::HashSet;

#[derive(Default)]
pub(super) struct Budgets {
    all: Vec<Budget>,
    /// Uids of the pods that are ready before the drain.
    ready: HashSet<String>,
}

struct Budget {
    key: ObjectKey,
    selector: LabelSelector,
    healthy: i32,
    desired: i32,
    /// False if the controller could not compute the number of pods. The budget then allows nothing.
    is_usable: bool,
    always_allows_unready: bool,
}

impl Budgets {
    pub fn add(&mut self, budget: PodDisruptionBudget) {
        let key = ObjectKey::from_object(&budget);
        let spec = budget.spec.unwrap_or_default();
        let status = budget.status.unwrap_or_default();
        let has_failed = status.conditions.iter().flatten().any(|condition| condition.reason == "SyncFailed");
        self.all.push(Budget {
            key,
            selector: label_selector(spec.selector.as_ref()),
            healthy: status.current_healthy.unwrap_or(0),
            desired: status.desired_healthy.unwrap_or(0),
            is_usable: status.expected_pods.unwrap_or(0) > 0 && !has_failed,
            always_allows_unready: spec.unhealthy_pod_eviction_policy.as_deref() == Some("AlwaysAllow"),
        });
    }

    pub fn add_pod(&mut self, pod: &PodInfo) {
        let mut conditions = pod.pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
        if !pod.is_terminating && conditions.any(|own| own.type_ == "Ready" && own.status == "True") {
            self.ready.insert(pod.uid().to_owned());
        }
    }

    pub fn is_ready(&self, pod: &PodInfo) -> bool {
        self.ready.contains(pod.uid())
    }

    /// Returns the reason why an eviction is refused now.
    pub fn refusal(&self, pod: &PodInfo) -> Option<String> {
        let phase = pod.pod.status.as_ref().and_then(|status| status.phase.as_deref());
        if pod.is_terminating || matches!(phase, None | Some("Pending")) {
            return None;
        }
        let budgets: Vec<_> = self.all.iter().filter(|budget| budget.selects(pod)).collect();
        let [Budget { key, healthy, desired, is_usable, always_allows_unready, .. }] = budgets[..] else {
            let names: Vec<_> = budgets.iter().map(|budget| format!("pdb/{}", budget.key.name)).collect();
            return (!names.is_empty()).then(|| format!("it has more than one budget: {}", names.join(", ")));
        };
        let may_evict_unready = *always_allows_unready || (healthy >= desired && *desired > 0);
        if (*is_usable && healthy > desired) || (may_evict_unready && !self.is_ready(pod)) {
            return None;
        }
        Some(match is_usable {
            true => format!("pdb/{} needs {desired} of its pods ready, and {healthy} would be", key.name),
            false => format!("pdb/{} cannot count its pods, and allows no eviction", key.name),
        })
    }

    /// Counts a pod that leaves (-1), or its replacement (1).
    pub fn count(&mut self, pod: &PodInfo, change: i32) {
        if self.is_ready(pod) {
            self.all
                .iter_mut()
                .filter(|budget| budget.selects(pod))
                .for_each(|budget| budget.healthy += change);
        }
    }
}

impl Budget {
    fn selects(&self, pod: &PodInfo) -> bool {
        self.key.namespace == pod.key.namespace && self.selector.matches_labels(&pod.labels)
    }
}
