//! Resets the condition `DisruptionTarget` of pods that were not deleted after all.

use super::GRANTED_LIMIT;
use crate::{
    caches::BY_ENDING,
    common::{
        api_errors::ignore_not_found,
        objects::{api_in, remaining, time},
        pods::is_active,
    },
    context::ControllerContext,
    controller::{Controller, keys_of_changes, run_controller},
};
use api::accessors::Conditions;
use client::{Api, ObjectKey};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use std::time::Duration;

const DISRUPTION_TARGET: &str = "DisruptionTarget";
/// Reason that the agent sets before it terminates a pod, which may take any time.
const TERMINATION_BY_KUBELET: &str = "TerminationByKubelet";

pub(crate) async fn run(context: ControllerContext) {
    let pods = keys_of_changes(context.caches.pods.changes_from_index(BY_ENDING), |change| {
        let is_target = |pod: &Pod| disrupted_since(pod).is_some();
        change.new.as_deref().is_some_and(is_target).then(|| change.key.clone())
    });
    run_controller(context.clone(), StaleConditionController { context }, vec![pods]).await;
}

struct StaleConditionController {
    context: ControllerContext,
}

impl Controller for StaleConditionController {
    fn name(&self) -> &'static str {
        "stale-pod-disruption"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let Some(pod) = self.context.caches.pods.get(&key.namespace, &key.name) else { return Ok(None) };
        let Some(since) = disrupted_since(&pod) else { return Ok(None) };
        let now = Timestamp::now();
        if let Some(left) = remaining(since, GRANTED_LIMIT, now) {
            return Ok(Some(left));
        }
        let reset = json!({ "type": DISRUPTION_TARGET, "status": "False", "reason": null, "message": null,
            "observedGeneration": pod.metadata.generation, "lastTransitionTime": time(now) });
        let patch = json!({ "metadata": { "resourceVersion": pod.metadata.resource_version }, "status": { "conditions": [reset] } });
        let api: Api<Pod> = api_in(&self.context.client, &key.namespace);
        ignore_not_found(
            api.patch_status(&key.name, &PatchParams::default(), &Patch::Strategic(patch)).await,
        )?;
        Ok(None)
    }
}

/// Returns the transition time of `DisruptionTarget`; `None` if it is not true or the pod terminates.
fn disrupted_since(pod: &Pod) -> Option<Timestamp> {
    let condition = pod.condition_with(DISRUPTION_TARGET, "True")?;
    let is_stale = is_active(pod) && condition.reason.as_deref() != Some(TERMINATION_BY_KUBELET);
    condition.last_transition_time.as_ref().filter(|_| is_stale).map(|since| since.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, at, pod};

    #[test]
    fn conditions_that_become_stale() {
        for (status, reason, has, expected) in [
            ("True", "EvictionByEvictionAPI", json!({}), Some(at(0))),
            ("False", "", json!({}), None),
            ("True", TERMINATION_BY_KUBELET, json!({}), None),
            ("True", "EvictionByEvictionAPI", json!({ "deleting": true }), None),
            ("True", "EvictionByEvictionAPI", json!({ "phase": "Failed" }), None),
        ] {
            let mut pod = (*pod("a", has.clone())).clone();
            let condition = json!({ "type": DISRUPTION_TARGET, "status": status, "reason": reason, "lastTransitionTime": START });
            pod.status.get_or_insert_default().conditions = Some(vec![crate::testing::object(condition)]);
            assert_eq!(disrupted_since(&pod), expected, "{status} {reason} {has}");
        }
    }
}
