//! Type checks of ValidatingAdmissionPolicies, whose warnings are in their status.

use crate::{
    common::{api_errors::ignore_not_found, definitions::definitions},
    context::ControllerContext,
    controller::{Controller, changed_keys, run_controller},
};
use client::{Api, ObjectKey};
use k8s_openapi::api::admissionregistration::v1::{TypeChecking, ValidatingAdmissionPolicy};
use kinds::{
    ResourceSet, admission::policy::expression_warnings, api_objects::custom_resource_definition::is_served,
};
use kube::{
    Client,
    api::{DynamicObject, ListParams, PostParams},
};
use std::time::Duration;

/// Field manager of the status, as in Kubernetes.
const MANAGER: &str = "validatingadmissionpolicy-status";

pub(crate) async fn run(context: ControllerContext) {
    let sources = vec![changed_keys(&context.caches.admission_policies)];
    run_controller(context.clone(), PolicyStatusController { context }, sources).await;
}

struct PolicyStatusController {
    context: ControllerContext,
}

impl Controller for PolicyStatusController {
    fn name(&self) -> &'static str {
        "validatingadmissionpolicy-status"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let cache = &self.context.caches.admission_policies;
        let Some(policy) = cache.get("", &key.name).filter(|policy| is_unchecked(policy)) else {
            return Ok(None);
        };
        let resource_set = served_resources(&self.context.client).await?;
        let next = checked(&policy, &resource_set).map_err(kube::Error::SerdeError)?;
        let api: Api<ValidatingAdmissionPolicy> = Api::all(self.context.client.clone());
        let parameters = PostParams { field_manager: Some(MANAGER.to_owned()), ..PostParams::default() };
        if let Some(written) = ignore_not_found(api.replace_status(&key.name, &parameters, &next).await)? {
            cache.record_write(written);
        }
        Ok(None)
    }
}

/// Returns whether the spec has changed since the last check.
fn is_unchecked(policy: &ValidatingAdmissionPolicy) -> bool {
    let observed = policy.status.as_ref().and_then(|status| status.observed_generation);
    policy.metadata.generation.unwrap_or(0) > observed.unwrap_or(0)
}

/// Returns all resources with their schemas, including custom ones.
async fn served_resources(client: &Client) -> Result<ResourceSet, kube::Error> {
    let api: Api<DynamicObject> = Api::all_with(client.clone(), &definitions());
    let mut resource_set = ResourceSet::builtin();
    let definitions = api.list(&ListParams::default()).await?.items;
    for definition in definitions.into_iter().filter(|definition| is_served(&definition.data.clone().into()))
    {
        let definition = api::json::to_value(definition).map_err(kube::Error::SerdeError)?;
        resource_set = resource_set.with_crd(&definition);
    }
    Ok(resource_set)
}

/// Returns the policy with the result of its check.
fn checked(
    policy: &ValidatingAdmissionPolicy,
    resource_set: &ResourceSet,
) -> Result<ValidatingAdmissionPolicy, serde_json::Error> {
    let warnings = expression_warnings(&api::json::to_value(policy)?, resource_set);
    let mut next = policy.clone();
    let status = next.status.get_or_insert_default();
    status.observed_generation = policy.metadata.generation;
    status.type_checking = Some(TypeChecking {
        expression_warnings: match warnings.is_empty() {
            true => None,
            false => Some(api::json::from_value(api::json::to_value(warnings)?)?),
        },
    });
    Ok(next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use serde_json::json;

    #[test]
    fn a_policy_is_checked_once_per_generation() {
        let policy = |expression: &str| -> ValidatingAdmissionPolicy {
            let rule = json!({
                "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"],
                "operations": ["CREATE"],
            });
            object(json!({
                "metadata": {"name": "p", "generation": 2},
                "spec": {
                    "matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": expression}],
                },
            }))
        };
        let resource_set = ResourceSet::builtin();
        let good = policy("object.spec.replicas > 1");
        assert!(is_unchecked(&good));
        let next = checked(&good, &resource_set).unwrap();
        assert!(!is_unchecked(&next));
        assert_eq!(next.status.unwrap().type_checking, Some(TypeChecking::default()));
        let next = checked(&policy("object.spec.copies > 1"), &resource_set).unwrap();
        let warnings = next.status.unwrap().type_checking.unwrap().expression_warnings.unwrap();
        assert_eq!(warnings[0].field_ref, "spec.validations[0].expression");
    }
}
