//! Execution of decisions: their result is assumed at once, written by a task, and reverted if that fails.

use super::{
    SchedulingLoop,
    claims::{self, ClaimWrites, Written},
    requests::{self, BindError},
};
use crate::{
    decision::{Decision, Failure},
    devices::discarded,
    plugin_set::{Plugin, PluginSet},
    scheduling_loop::caches::Caches,
    state::{pod_info::PodInfo, storage::VolumeStep},
};
use client::{EventType, ObjectKey};
use futures::future::{BoxFuture, try_join_all};
use k8s_openapi::api::resource::v1::ResourceClaim;
use kube::ResourceExt;
use rules::resource_claims::allocation;
use std::{sync::Arc, time::Duration};
use tokio::{task::JoinError, time::Instant};

/// Result of a task.
pub struct Outcome {
    pod: Arc<PodInfo>,
    began: Instant,
    /// Duration of the task alone.
    took: Duration,
    action: Action,
    result: Result<(), BindError>,
}

/// Writes of a task.
enum Action {
    Binding,
    Volumes(Vec<VolumeStep>),
    Claims(Written),
    Preemption(Vec<Arc<PodInfo>>),
}

type Task = BoxFuture<'static, (Action, Result<(), BindError>)>;

impl SchedulingLoop {
    pub(super) fn execute(&mut self, pod: &Arc<PodInfo>, decision: Decision, began: Instant) {
        if let Some(node) = decision.reserved_node() {
            self.cluster.put_pod(node, pod.clone());
        }
        self.observe_gang_wait(pod, &decision);
        let uid = pod.uid();
        let now = Instant::now();
        let task = match decision {
            Decision::Bind(node) => self.bind(pod.clone(), node),
            Decision::BindVolumes { steps, .. } if steps.is_empty() => {
                let profile = self.config.profile(pod.scheduler_name()).cloned().unwrap_or_default();
                return self.queue.wait_for_volumes(uid, profile.volume_timeout, now);
            }
            Decision::BindVolumes { steps, .. } => self.bind_volumes(steps),
            Decision::WriteClaims { claims, .. } => self.write_claims(claims),
            Decision::WaitForClaims { node } => {
                if let Some(node) = node {
                    let message = format!("waiting for binding conditions for device on node {node}");
                    let recorder = self.recorder(pod, "Scheduling");
                    recorder.event_for(&*pod.pod, EventType::Normal, "BindingConditionsPending", message);
                }
                return self.queue.wait(uid, Plugin::DynamicResources.into(), now);
            }
            Decision::WaitForGang { .. } => return self.queue.wait(uid, Plugin::GangScheduling.into(), now),
            Decision::Preempt { node, victims, failure } => {
                let plugins = failure.plugins.with(Plugin::DefaultPreemption);
                self.nominate(pod, &node, failure, began);
                if victims.is_empty() {
                    return self.queue.wait(uid, plugins, now);
                }
                self.preempt(pod, &node, victims)
            }
            Decision::Unschedulable(Failure { message, advice, plugins }) => {
                self.release_nomination(pod);
                self.queue.mark_unschedulable(uid, plugins, now);
                self.metrics.observe_attempt("unschedulable", pod.scheduler_name(), began.elapsed());
                return self.report_failure(pod, "Unschedulable", message, &advice);
            }
            Decision::Error(message) => {
                self.queue.mark_unschedulable(uid, Plugin::DynamicResources.into(), now);
                return self.report_error(pod, message, began);
            }
            Decision::ExtenderError(message) => {
                self.queue.retry_with_backoff(uid, now);
                return self.report_error(pod, message, began);
            }
        };
        let pod = pod.clone();
        self.bindings.spawn(async move {
            let (action, result) = task.await;
            Outcome { pod, began, took: now.elapsed(), action, result }
        });
    }

    fn report_error(&mut self, pod: &Arc<PodInfo>, message: String, began: Instant) {
        self.release_nomination(pod);
        self.metrics.observe_attempt("error", pod.scheduler_name(), began.elapsed());
        self.report_failure(pod, "SchedulerError", message, "");
    }

    fn bind(&mut self, pod: Arc<PodInfo>, node: String) -> Task {
        self.queue.mark_binding(pod.uid());
        let client = self.client.clone();
        let recorder = self.recorder(&pod, "Binding");
        let extender =
            self.config.extenders.iter().find(|own| own.binds() && own.is_interested(&pod)).cloned();
        let status = claims::status_patch(&pod, &node, &self.cluster);
        Box::pin(async move {
            let result = async {
                if let Some(status) = status {
                    requests::patch_status(&client, &pod.pod, status).await?;
                }
                match extender {
                    Some(extender) => extender.bind(&pod, &node).await.map_err(BindError::from),
                    None => requests::create_binding(&client, &pod.pod, &node).await,
                }
            };
            let result = result.await;
            if result.is_ok() {
                let message =
                    format!("Successfully assigned {} to {node}", ObjectKey::from_object(&*pod.pod));
                recorder.event_for(&*pod.pod, EventType::Normal, "Scheduled", message);
            }
            (Action::Binding, result)
        })
    }

    /// Binds or requests volumes for the pod's claims.
    fn bind_volumes(&mut self, steps: Vec<VolumeStep>) -> Task {
        steps.iter().for_each(|step| drop(self.cluster.storage.assume(step, &mut self.cluster.nodes)));
        let client = self.client.clone();
        Box::pin(async move {
            let result = requests::execute_volume_steps(&client, &steps).await;
            (Action::Volumes(steps), result)
        })
    }

    fn write_claims(&mut self, claims: Vec<ResourceClaim>) -> Task {
        let writes = ClaimWrites::assume(claims, &mut self.cluster.devices);
        let client = self.client.clone();
        let metrics = self.metrics.framework.clone();
        Box::pin(async move {
            let (written, result) = writes.execute(&client, &metrics).await;
            (Action::Claims(written), result)
        })
    }

    /// Writes released claims, if there are any, on behalf of a pod that has no node. Then the pod is scheduled again.
    pub(super) fn release_claims(&mut self, pod: &Arc<PodInfo>, claims: Vec<ResourceClaim>) {
        if !claims.is_empty() {
            self.queue.take(pod.uid());
            self.execute(pod, Decision::WriteClaims { node: None, claims }, Instant::now());
        }
    }

    /// Measures the time from the first decision that keeps a node for a waiting gang until the gang is bound or fails.
    fn observe_gang_wait(&mut self, pod: &PodInfo, decision: &Decision) {
        let Some(queued) = self.queue.get_mut(pod.uid()) else { return };
        let result = match decision {
            Decision::WaitForGang { node: Some(_) } => {
                queued.waits_for_gang_since.get_or_insert_with(Instant::now);
                return;
            }
            Decision::Bind(_) => "Success",
            Decision::Unschedulable(_) => "Unschedulable",
            _ => return,
        };
        if let Some(since) = queued.waits_for_gang_since.take() {
            self.metrics.framework.observe_permit_wait(result, since.elapsed());
        }
    }

    fn nominate(&mut self, pod: &Arc<PodInfo>, node: &str, failure: Failure, began: Instant) {
        if self.cluster.nominated_node(pod.uid()) != self.cluster.nodes.id(node) {
            self.release_nomination(pod);
        }
        self.cluster.nominate(node, pod.clone());
        self.metrics.observe_attempt("unschedulable", pod.scheduler_name(), began.elapsed());
        self.report_failure(pod, "Unschedulable", failure.message, "");
    }

    fn preempt(&mut self, pod: &PodInfo, node: &str, victims: Vec<Arc<PodInfo>>) -> Task {
        self.metrics.observe_preemption(victims.len());
        // Pods that wait for their volumes, devices or gang only lose their reservation.
        let (reserved, victims): (Vec<_>, Vec<_>) =
            victims.into_iter().partition(|own| self.queue.is_unbound(own.uid()));
        self.cluster.preempted.extend(victims.iter().map(|victim| victim.uid().to_owned()));
        // Less important pods may no longer fit the node for which they were nominated.
        let nominated =
            self.cluster.nodes.id(node).into_iter().flat_map(|id| &self.cluster.nodes.infos[id].nominated);
        let displaced: Vec<_> = nominated.filter(|other| other.priority < pod.priority).cloned().collect();
        for other in reserved.iter().chain(&displaced) {
            self.release_nomination(other);
            if self.queue.is_unbound(other.uid()) {
                self.release(other.uid());
                self.queue.wake_pod(other.uid(), Instant::now(), "ForceActivate");
            }
        }
        let client = self.client.clone();
        let recorder = self.recorder(pod, "Preempting");
        let scheduler = pod.scheduler_name().to_owned();
        let message = format!("Preempted by pod {} on node {node}", pod.uid());
        Box::pin(async move {
            let deletions = victims.iter().filter(|victim| !victim.is_terminating).map(|victim| async {
                requests::delete_victim(&client, &victim.pod, &scheduler).await?;
                recorder.event_for(&*victim.pod, EventType::Normal, "Preempted", message.clone());
                Ok(())
            });
            let result = try_join_all(deletions).await.map(drop);
            (Action::Preemption(victims), result)
        })
    }

    pub(super) fn on_outcome(&mut self, outcome: Result<Outcome, JoinError>, caches: &Caches) {
        let Outcome { pod, began, took, action, result } = match outcome {
            Ok(outcome) => outcome,
            Err(error) => return tracing::error!(%error, "binding task panicked"),
        };
        let now = Instant::now();
        if !matches!(action, Action::Preemption(_)) {
            let point = if matches!(action, Action::Binding) { "Bind" } else { "PreBind" };
            let status = if result.is_ok() { "Success" } else { "Error" };
            self.metrics.framework.observe_point(point, status, pod.scheduler_name(), took);
        }
        if let Action::Claims(written) = &action {
            claims::finish(written, &mut self.cluster.devices, &caches.resource_claims);
            let frees_devices =
                written.iter().any(|(_, claim)| claim.as_ref().and_then(allocation).is_none());
            self.wake_claim_users(frees_devices, |name| written.iter().any(|(key, _)| &*key.name == name));
        }
        let Err(error) = result else {
            return match action {
                Action::Binding => {
                    self.metrics.observe_attempt("scheduled", pod.scheduler_name(), began.elapsed())
                }
                Action::Volumes(_) | Action::Claims(_) => self.queue.claims_written(pod.uid(), now),
                Action::Preemption(victims) => self.on_preempted(&pod, &victims),
            };
        };
        let step = self.revert(&action, caches);
        self.metrics.observe_attempt("error", pod.scheduler_name(), began.elapsed());
        tracing::info!(pod = pod.pod.name_any(), namespace = pod.namespace(), %error, step, "scheduling failed");
        // The request may have been applied all the same: then the watch shows the pod on its node, now or later.
        if self.queue.get(pod.uid()).is_some() {
            self.report_failure(&pod, "SchedulerError", format!("{step}: {error}"), "");
            // Until its next attempt, it keeps the room that it may have taken, or that its gang counts on.
            let is_binding = matches!(action, Action::Binding);
            let keeps_node = is_binding && (!error.is_refusal() || pod.group().is_some());
            if !keeps_node {
                self.release(pod.uid());
            }
            self.queue.retry_with_backoff(pod.uid(), now);
            if let Some(key) = pod.extended_claim.as_ref().filter(|_| is_binding && !keeps_node) {
                self.release_claims(
                    &pod,
                    discarded(key, &pod.pod, &self.cluster.devices).into_iter().collect(),
                );
            }
        }
    }

    /// Reverts what was assumed for a task that has failed. Returns its name in messages.
    fn revert(&mut self, action: &Action, caches: &Caches) -> &'static str {
        match action {
            Action::Binding => "binding rejected",
            Action::Claims(_) => "writing ResourceClaims",
            Action::Volumes(steps) => {
                steps.iter().for_each(|step| self.revert_assumed(step, caches));
                self.queue.wake(
                    Instant::now(),
                    "PersistentVolumeUpdate",
                    PluginSet::from(Plugin::VolumeBinding),
                    |_| true,
                );
                "binding volumes"
            }
            Action::Preemption(victims) => {
                victims.iter().for_each(|victim| _ = self.cluster.preempted.remove(victim.uid()));
                "preemption"
            }
        }
    }

    /// Replaces the assumed result of a failed step with the cached object.
    fn revert_assumed(&mut self, step: &VolumeStep, caches: &Caches) {
        let storage = &mut self.cluster.storage;
        let nodes = &mut self.cluster.nodes;
        match step {
            VolumeStep::Bind(volume) => {
                storage.set_volume(&volume.name_any(), caches.volumes.get("", &volume.name_any()), nodes);
            }
            VolumeStep::Provision(claim) => {
                let key = ObjectKey::from_object(&**claim);
                storage.set_claim(&key, caches.claims.get(&key.namespace, &key.name), nodes);
            }
        }
    }
}
