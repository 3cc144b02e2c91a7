//! Writes into the conditions of pods whether they ask for fencing. Agents follow the request.

use super::{
    decision::{Request, Surroundings, decide},
    upgrade::Upgrade,
};
use crate::node::options::NodeMonitoring;
use crate::{
    caches::MAY_BE_FENCED,
    common::{
        api_errors::ignore_not_found,
        objects::{api_in, name},
        pods::{is_terminal, may_be_fenced},
    },
    context::ControllerContext,
    controller::{Controller, Keys, keys_of_changes, mapped_keys, run_controller},
};
use api::accessors::{Annotated, Conditions};
use api::annotations::FENCING;
use api::well_known::SYSTEM_NAMESPACE;
use client::{Cache, Cacheable, EventType, ObjectKey, Recorder};
use k8s_openapi::{
    api::core::v1::{Pod, PodCondition},
    apimachinery::pkg::apis::meta::v1::Time,
};
use kube::api::{Patch, PatchParams};
use rules::fencing::conditions::{self as conditions, REQUESTED};
use std::{sync::Arc, time::Duration};

/// Delay before the next check of a pod whose node, namespace or volumes are not in the caches.
const RECHECK: Duration = Duration::from_secs(2);

pub(crate) async fn run(context: ControllerContext, options: NodeMonitoring) {
    let caches = &context.caches;
    let pods = keys_of_changes(caches.pods.changes_from_index(MAY_BE_FENCED), |change| {
        change.new.as_deref().is_some_and(may_be_fenced).then(|| change.key.clone())
    });
    let all = caches.pods.clone();
    let namespaces = mapped_keys(&caches.namespaces, move |change| {
        let affected = match &*change.key.name {
            SYSTEM_NAMESPACE => all.index_values(MAY_BE_FENCED),
            other => vec![other.to_owned()],
        };
        let pods = affected.iter().flat_map(|namespace| all.by_index(MAY_BE_FENCED, namespace));
        pods.map(|pod| ObjectKey::from_object(&*pod)).collect::<Vec<_>>()
    });
    let sources = vec![
        pods,
        namespaces,
        workload_keys(&caches.deployments, &caches.pods),
        workload_keys(&caches.replica_sets, &caches.pods),
        workload_keys(&caches.replication_controllers, &caches.pods),
        workload_keys(&caches.stateful_sets, &caches.pods),
        workload_keys(&caches.cron_jobs, &caches.pods),
        workload_keys(&caches.jobs, &caches.pods),
    ];
    let recorder = context.recorder("node-controller");
    let upgrade = Upgrade { context: context.clone(), recorder: recorder.clone(), options: options.clone() };
    let controller =
        FencingRequests { context: context.clone(), recorder, options, upgrade: upgrade.clone() };
    let undeclared = context.stop.run_until_cancelled(upgrade.keep_undeclared_pods());
    tokio::join!(undeclared, run_controller(context.clone(), controller, sources));
}

/// Returns the pods of each namespace in which the annotation of a workload changes.
fn workload_keys<K: Cacheable>(workloads: &Cache<K>, pods: &Cache<Pod>) -> Keys {
    let pods = pods.clone();
    keys_of_changes(workloads.later_changes(), move |change| {
        let choice =
            |workload: &Option<Arc<K>>| workload.as_ref()?.meta().annotation(FENCING).map(str::to_owned);
        if choice(&change.old) == choice(&change.new) {
            return Vec::new();
        }
        let affected = pods.by_index(MAY_BE_FENCED, &change.key.namespace);
        affected.iter().map(|pod| ObjectKey::from_object(&**pod)).collect()
    })
}

/// Returns the condition to write; `None` if the pod is up to date.
fn changed_condition(pod: &Pod, request: &Request) -> Option<PodCondition> {
    let found = pod.condition(REQUESTED);
    let (status, reason, message) = match request {
        Request::Fence(limits, reason) => ("True", *reason, serde_json::json!(limits).to_string()),
        Request::Refused(reason, message) => ("False", *reason, message.clone()),
        Request::None if found.is_none() => return None,
        Request::None => ("False", "NotRequested", "The pod no longer asks for fencing.".to_owned()),
    };
    let new = conditions::condition(REQUESTED, status, reason, message);
    let is_same = |old: &PodCondition| {
        old.status == new.status && old.reason == new.reason && old.message == new.message
    };
    (!found.is_some_and(is_same)).then_some(new)
}

struct FencingRequests {
    context: ControllerContext,
    recorder: Recorder,
    options: NodeMonitoring,
    upgrade: Upgrade,
}

impl Controller for FencingRequests {
    fn name(&self) -> &'static str {
        "fencing_requests"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let pods = &self.context.caches.pods;
        let pod = pods.get(&key.namespace, &key.name).filter(|pod| may_be_fenced(pod) && !is_terminal(pod));
        let Some(pod) = pod else { return Ok(None) };
        let around = Surroundings::of_pod(&pod, &self.context.caches, &self.options);
        let Some(around) = around else { return Ok(Some(RECHECK)) };
        if self.upgrade.keep_declared_pod(&pod, &around).await? {
            return Ok(Some(RECHECK));
        }
        let request = decide(&pod, &around, &self.options);
        let Some(condition) = changed_condition(&pod, &request) else { return Ok(None) };
        let patch = Patch::Strategic(conditions::patch(&pod, condition, Time(jiff::Timestamp::now())));
        let api = api_in::<Pod>(&self.context.client, &key.namespace);
        let patched = api.patch_status(name(&pod.metadata), &PatchParams::default(), &patch).await;
        let Some(patched) = ignore_not_found(patched)? else { return Ok(None) };
        pods.record_write(patched);
        if let Request::Refused(_, message) = request {
            self.recorder.event_for(&*pod, EventType::Warning, "NotFenced", message);
        }
        Ok(None)
    }
}
