//! PodDisruptionBudgets: number of pods that may be evicted now.

mod plan;
mod replicas;
pub(crate) mod stale_condition;

use crate::{
    common::{
        api_errors::error_message,
        indexes::{selectable, selecting},
        objects::{api_in, labels, name, namespace, remaining, selector, update_status},
    },
    context::ControllerContext,
    controller::{Controller, changed_keys, pod_keys, run_controller},
};
use client::{Api, Cache, EventType, ObjectKey, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::{core::v1::Pod, policy::v1::PodDisruptionBudget};
use plan::{depends_on_replicas, failed_status, is_deletion_overdue, plan, selected_pods};
use replicas::{ExpectedReplicas, ScaleError, expected_replicas, unmanaged_pods_message};
use std::{collections::BTreeSet, time::Duration};

/// Longest time that a granted eviction counts while its pod still exists.
const GRANTED_LIMIT: Duration = Duration::from_secs(120);

pub(crate) async fn run(context: ControllerContext) {
    let budgets = context.caches.budgets.clone();
    let recorder = context.recorder("controllermanager");
    let events = recorder.clone();
    let pods = pod_keys(&context.caches.pods, move |change| {
        let [old, new] = [&change.old, &change.new]
            .map(|pod| pod.as_deref().map(|pod| budgets_of(&budgets, pod)).unwrap_or_default());
        if let (Some(pod), [first, _, ..]) = (change.new.as_deref(), new.as_slice()) {
            let message = format!(
                "Pod {:?}/{:?} matches multiple PodDisruptionBudgets.  Chose {:?} arbitrarily.",
                namespace(&pod.metadata),
                name(&pod.metadata),
                first.name
            );
            events.event_for(pod, EventType::Warning, "MultiplePodDisruptionBudgets", message);
        }
        old.into_iter().chain(new).collect::<BTreeSet<_>>()
    });
    let sources = vec![changed_keys(&context.caches.budgets), pods];
    run_controller(context.clone(), DisruptionController { context, recorder }, sources).await;
}

/// Returns the budgets that select the pod.
fn budgets_of(budgets: &Cache<PodDisruptionBudget>, pod: &Pod) -> Vec<ObjectKey> {
    let key = |budget: &PodDisruptionBudget| {
        let selector = selector(budget.spec.as_ref()?.selector.as_ref()?)?;
        selector.matches_labels(labels(&pod.metadata)).then(|| ObjectKey::from_object(budget))
    };
    selecting(budgets, &pod.metadata).iter().filter_map(|budget| key(budget)).collect()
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
                for pod in selected.iter().filter(|pod| is_deletion_overdue(&budget, pod, now)) {
                    let message = format!("Pod was expected by PDB {key} to be deleted but it wasn't");
                    self.recorder.event_for(&**pod, EventType::Warning, "NotDeleted", message);
                }
                plan(&budget, &selected, number, now)
            }
            Err(ScaleError::Api(error)) => {
                let status = failed_status(&budget, &error_message(&error), now);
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
