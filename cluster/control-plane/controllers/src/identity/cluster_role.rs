//! Aggregated ClusterRoles.

use crate::{
    common::objects::{labels, name, selector},
    context::ControllerContext,
    controller::{Controller, mapped_keys, run_controller},
};
use client::{Api, ObjectKey};
use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};
use kube::api::{Patch, PatchParams};
use std::{sync::Arc, time::Duration};

/// Field manager of the rules, as in Kubernetes.
const MANAGER: &str = "clusterrole-aggregation-controller";

pub(crate) async fn run(context: ControllerContext) {
    let roles = context.caches.cluster_roles.clone();
    // Any role may be part of any aggregated role.
    let aggregated = mapped_keys(&context.caches.cluster_roles, move |_| {
        let aggregated = roles.list().into_iter().filter(|role| role.aggregation_rule.is_some());
        aggregated.map(|role| ObjectKey::from_object(&*role)).collect::<Vec<_>>()
    });
    run_controller(context.clone(), ClusterRoleAggregationController { context }, vec![aggregated]).await;
}

struct ClusterRoleAggregationController {
    context: ControllerContext,
}

impl Controller for ClusterRoleAggregationController {
    fn name(&self) -> &'static str {
        "clusterrole-aggregation"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let roles = &self.context.caches.cluster_roles;
        let Some(role) = roles.get("", &key.name) else { return Ok(None) };
        if let Some(rules) = plan(&role, &roles.list()) {
            let patch = serde_json::json!({ "metadata": { "resourceVersion": role.metadata.resource_version },
                "rules": rules });
            let api: Api<ClusterRole> = Api::all(self.context.client.clone());
            let params = PatchParams { field_manager: Some(MANAGER.to_owned()), ..PatchParams::default() };
            roles.record_write(api.patch(name(&role.metadata), &params, &Patch::Merge(patch)).await?);
        }
        Ok(None)
    }
}

/// Returns the rules that the role should have; `None` if it has them already or is not aggregated.
fn plan(role: &ClusterRole, all: &[Arc<ClusterRole>]) -> Option<Vec<PolicyRule>> {
    let selectors = role.aggregation_rule.as_ref()?.cluster_role_selectors.as_ref()?;
    let mut rules: Vec<PolicyRule> = Vec::new();
    for selector in selectors.iter().filter_map(selector) {
        for part in all.iter().filter(|part| part.metadata.name != role.metadata.name) {
            if selector.matches_labels(labels(&part.metadata)) {
                for rule in part.rules.iter().flatten() {
                    if !rules.contains(rule) {
                        rules.push(rule.clone());
                    }
                }
            }
        }
    }
    (role.rules.clone().unwrap_or_default() != rules).then_some(rules)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use serde_json::json;

    #[test]
    fn an_aggregated_role_has_the_rules_of_the_selected_roles() {
        let part = |name: &str, resource: &str, label: &str| -> Arc<ClusterRole> {
            Arc::new(object(json!({ "metadata": { "name": name, "labels": { "to": label } },
                "rules": [{ "apiGroups": [""], "resources": [resource], "verbs": ["get"] }] })))
        };
        let aggregated: ClusterRole = object(json!({ "metadata": { "name": "aggregated" },
            "aggregationRule": { "clusterRoleSelectors": [{ "matchLabels": { "to": "aggregated" } }] } }));
        let all = [
            part("a", "pods", "aggregated"),
            part("b", "nodes", "other"),
            part("c", "pods", "aggregated"),
            part("d", "jobs", "aggregated"),
        ];
        let rules = plan(&aggregated, &all).unwrap();
        assert_eq!(
            rules.iter().map(|r| r.resources.as_ref().unwrap()[0].as_str()).collect::<Vec<_>>(),
            ["pods", "jobs"]
        );
        assert_eq!(plan(&ClusterRole { rules: Some(rules), ..aggregated }, &all), None);
        assert_eq!(plan(&all[0], &all), None);
    }

    #[test]
    fn a_rule_that_one_role_repeats_is_aggregated_once() {
        let role = |value: serde_json::Value| -> ClusterRole { crate::testing::object(value) };
        let all = role(
            json!({ "metadata": { "name": "all" }, "aggregationRule": { "clusterRoleSelectors": [{}] } }),
        );
        let part = role(
            json!({ "metadata": { "name": "a" }, "rules": [{ "verbs": ["get"] }, { "verbs": ["get"] }] }),
        );
        assert_eq!(plan(&all, &[Arc::new(part)]).unwrap().len(), 1);
    }
}
