//! Objects that select pods: Services and controllers, for default spreading; PodDisruptionBudgets, for preemption.

use super::{
    pod_info::PodInfo,
    pods::PodTable,
    selector::{Labels, PodSelector, SelectorMap, equal_labels, label_selector},
};
use api::selector::LabelSelector;
use client::ObjectKey;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::ResourceExt;
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

#[derive(Clone, Debug, Default)]
pub struct Workloads {
    services: SelectorMap<ObjectKey, Labels>,
    /// Selectors of ReplicaSets, StatefulSets and ReplicationControllers, by uid.
    controllers: HashMap<String, LabelSelector>,
    budgets: SelectorMap<ObjectKey, Budget>,
    /// Rises with each change of a budget.
    pub budget_generation: u64,
}

#[derive(Clone, Debug)]
struct Budget {
    selector: LabelSelector,
    disruptions_allowed: i32,
    /// Names of the pods whose disruption is already counted.
    disrupted: HashSet<String>,
}

impl Workloads {
    pub fn set_service(&mut self, key: &ObjectKey, selector: Option<&Labels>, pods: &PodTable) {
        let Some(labels) = selector.filter(|labels| !labels.is_empty()) else {
            return self.services.remove(key);
        };
        let anchor = pods.rarest_anchor(&[PodSelector::in_namespace(&key.namespace, equal_labels(labels))]);
        self.services.insert(key.clone(), anchor, labels.clone());
    }

    pub fn set_controller(&mut self, uid: String, selector: Option<LabelSelector>) {
        match selector {
            Some(selector) => self.controllers.insert(uid, selector),
            None => self.controllers.remove(&uid),
        };
    }

    pub fn set_budget(&mut self, key: &ObjectKey, budget: Option<&PodDisruptionBudget>, pods: &PodTable) {
        self.budget_generation += 1;
        let Some(budget) = budget else { return self.budgets.remove(key) };
        let selector = label_selector(budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()));
        let anchor = pods.rarest_anchor(&[PodSelector::in_namespace(&key.namespace, selector.clone())]);
        let status = budget.status.clone().unwrap_or_default();
        let disrupted = status.disrupted_pods.unwrap_or_default().into_keys().collect();
        let disruptions_allowed = status.disruptions_allowed.unwrap_or(0);
        self.budgets.insert(key.clone(), anchor, Budget { selector, disruptions_allowed, disrupted });
    }

    /// Returns the selector of the pods that belong to all of the pod's Services and to its controller; empty if it has
    /// neither.
    pub fn siblings(&self, pod: &PodInfo) -> LabelSelector {
        let own = &pod.labels;
        let mut labels = std::collections::BTreeMap::new();
        for key in
            self.services.candidates(&pod.tokens).iter().filter(|key| &*key.namespace == pod.namespace())
        {
            let selects =
                |selector: &&Labels| selector.iter().all(|(key, value)| own.get(key) == Some(value));
            labels.extend(self.services.get(key).filter(selects).into_iter().flatten());
        }
        let mut selector = equal_labels(labels);
        let controller = pod.pod.owner_references().iter().find(|owner| owner.controller == Some(true));
        if let Some(of_controller) = controller.and_then(|owner| self.controllers.get(&owner.uid)) {
            selector.requirements.extend(of_controller.requirements.iter().cloned());
        }
        selector
    }

    /// Returns the budgets that the pod's deletion counts against, each with the number of disruptions that it allows.
    pub fn budgets(&self, pod: &PodInfo) -> Vec<(Arc<ObjectKey>, i32)> {
        if pod.is_terminating || self.budgets.len() == 0 {
            return Vec::new();
        }
        let counting = |key: Arc<ObjectKey>| {
            let budget = self.budgets.get(&key).filter(|_| &*key.namespace == pod.namespace())?;
            let is_counted = budget.disrupted.contains(&*pod.key.name);
            (!is_counted && budget.selector.matches_labels(&pod.labels))
                .then_some((key, budget.disruptions_allowed))
        };
        self.budgets.candidates(&pod.tokens).into_iter().filter_map(counting).collect()
    }
}
