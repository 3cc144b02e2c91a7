//! PodDisruptionBudgets: number of pods that may be evicted now.

mod plan;
mod replicas;
pub(crate) mod stale_condition;

use crate::{
    context::ControllerContext,
    controller::{Controller, changed_keys, pod_keys, run_controller},
    indexes::{selectable, selecting},
    objects::{api_in, labels, remaining, selector, update_status},
};
use client::{EventType, ObjectKey, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::Api;
use plan::{depends_on_replicas, failed_status, plan, selected_pods};
use replicas::{ExpectedReplicas, ScaleError, expected_replicas, unmanaged_pods_message};
use std::{collections::BTreeSet, time::Duration};

/// Longest time that a granted eviction counts while its pod still exists.
const GRANTED_LIMIT: Duration = Duration::from_secs(120);

pub(crate) async fn run(context: ControllerContext) {
    let budgets = context.caches.budgets.clone();
    let pods = pod_keys(&context.caches.pods, move |change| {
        let budgets: Vec<_> = change.both().flat_map(|pod| selecting(&budgets, &pod.metadata)).collect();
        let selects = |budget: &PodDisruptionBudget| {
            let selector = selector(budget.spec.as_ref()?.selector.as_ref()?)?;
            change
                .both()
                .any(|pod| selector.matches_labels(labels(&pod.metadata)))
                .then(|| ObjectKey::from_object(budget))
        };
        budgets.iter().filter_map(|budget| selects(budget)).collect::<BTreeSet<_>>()
    });
    let sources = vec![changed_keys(&context.caches.budgets), pods];
    let recorder = context.recorder("controllermanager");
    run_controller(context.clone(), DisruptionController { context, recorder }, sources).await;
}

struct DisruptionController {
    context: ControllerContext,
    recorder: Recorder,
}

impl Controller for DisruptionController {
    fn name(&self) -> &'static str {
        "disruption"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let Some(budget) = caches.budgets.get(&key.namespace, &key.name) else { return Ok(None) };
        let selector = budget.spec.as_ref().and_then(|spec| selector(spec.selector.as_ref()?));
        let candidates = selector.map(|selector| selectable(&caches.pods, &key.namespace, &selector));
        let selected = selected_pods(&budget, &candidates.unwrap_or_default());
        let event = |kind, reason, message: String| self.recorder.event_for(&*budget, kind, reason, message);
        if selected.is_empty() {
            event(EventType::Normal, "NoPods", "No matching pods found".into());
        }
        let replicas = match depends_on_replicas(&budget) {
            true => expected_replicas(&self.context, &selected).await,
            false => Ok(ExpectedReplicas::default()),
        };
        let now = Timestamp::now();
        let mut failure = None;
        let status = match replicas {
            Ok(ExpectedReplicas { number, has_unmanaged_pods }) => {
                if has_unmanaged_pods {
                    event(EventType::Warning, "UnmanagedPods", unmanaged_pods_message(&budget));
                }
                plan(&budget, &selected, number, now)
            }
            Err(ScaleError::Api(error)) => {
                let status = failed_status(&budget, &error.to_string(), now);
                failure = Some(error);
                status
            }
            Err(ScaleError::Owner(message)) => {
                let text = format!("Failed to calculate the number of expected pods: {message}");
                event(EventType::Warning, "CalculateExpectedPodCountFailed", text);
                failed_status(&budget, &message, now)
            }
        };
        if let Some(status) = status {
            let api: Api<PodDisruptionBudget> = api_in(&self.context.client, &key.namespace);
            let written = PodDisruptionBudget { status: Some(status), ..(*budget).clone() };
            update_status(&api, &caches.budgets, &written).await?;
        }
        if let Some(error) = failure {
            return Err(error);
        }
        let granted = budget.status.as_ref().and_then(|status| status.disrupted_pods.as_ref());
        Ok(granted
            .and_then(|granted| granted.values().filter_map(|at| remaining(at.0, GRANTED_LIMIT, now)).min()))
    }
}
