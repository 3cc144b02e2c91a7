//! Execution of decisions: their result is assumed at once, written by a task, and reverted if that fails.

use super::{
    SchedulingLoop,
    requests::{self, BindError},
};
use crate::{
    caches::Caches,
    cluster_state::{priority, uid},
    condition::unscheduled_condition,
    plan::Decision,
    storage::{VolumeStep, claim_key},
};
use client::{
    EventType, ObjectKey,
    resource_claims::{allocation, claim_names},
};
use futures::future::{BoxFuture, try_join_all};
use jiff::Timestamp;
use k8s_openapi::api::{core::v1::Pod, resource::v1::ResourceClaim};
use serde_json::json;
use std::sync::Arc;
use tokio::{task::JoinError, time::Instant};

/// Result of a task.
pub(super) struct Outcome {
    pod: Arc<Pod>,
    began: Instant,
    action: Action,
    result: Result<(), BindError>,
}

/// Writes of a task.
enum Action {
    Binding,
    Volumes(Vec<VolumeStep>),
    /// Each claim with the result of its write.
    Claims(Vec<(ObjectKey, Option<ResourceClaim>)>),
    Preemption(Vec<Arc<Pod>>),
}

type Task = BoxFuture<'static, (Action, Result<(), BindError>)>;

impl SchedulingLoop {
    pub(super) fn execute(&mut self, pod: &Arc<Pod>, decision: Decision, began: Instant) {
        if let Decision::Bind(node)
        | Decision::BindVolumes { node, .. }
        | Decision::WriteClaims { node: Some(node), .. }
        | Decision::WaitForClaims { node: Some(node) } = &decision
        {
            self.cluster.put_pod(node, pod.clone());
        }
        let task = match decision {
            Decision::Bind(node) => self.bind(pod.clone(), node),
            Decision::BindVolumes { steps, .. } if steps.is_empty() => {
                return self.queue.wait_for_volumes(uid(pod), began);
            }
            Decision::BindVolumes { steps, .. } => self.bind_volumes(steps),
            Decision::WriteClaims { claims, .. } => self.write_claims(claims),
            Decision::WaitForClaims { node } => {
                if let Some(node) = node {
                    let message = format!("waiting for binding conditions for device on node {node}");
                    self.recorder.event_for(&**pod, EventType::Normal, "BindingConditionsPending", message);
                }
                return self.queue.wait(uid(pod), began);
            }
            Decision::Preempt { node, victims, message } => {
                self.cluster.nominated.insert(uid(pod).to_owned(), (node.clone(), pod.clone()));
                self.metrics.observe_attempt("unschedulable", began.elapsed());
                self.report_failure(pod, "Unschedulable", message);
                if victims.is_empty() {
                    return self.queue.wait(uid(pod), began);
                }
                self.preempt(pod, &node, victims)
            }
            Decision::Unschedulable(message) => {
                return self.reject(pod, ("unschedulable", "Unschedulable"), message, began);
            }
            Decision::Error(message) => return self.reject(pod, ("error", "SchedulerError"), message, began),
        };
        let pod = pod.clone();
        self.bindings.spawn(async move {
            let (action, result) = task.await;
            Outcome { pod, began, action, result }
        });
    }

    fn reject(&mut self, pod: &Arc<Pod>, (result, reason): (&str, &str), message: String, began: Instant) {
        if self.cluster.nominated.remove(uid(pod)).is_some() {
            self.queue.requeue_all(began);
        }
        self.queue.mark_unschedulable(uid(pod), Instant::now());
        self.metrics.observe_attempt(result, began.elapsed());
        self.report_failure(pod, reason, message);
    }

    fn bind(&self, pod: Arc<Pod>, node: String) -> Task {
        let (client, recorder) = (self.client.clone(), self.recorder.clone());
        Box::pin(async move {
            let result = requests::create_binding(&client, &pod, &node).await;
            if result.is_ok() {
                let message = format!("Successfully assigned {} to {node}", ObjectKey::from_object(&*pod));
                recorder.event_for(&*pod, EventType::Normal, "Scheduled", message);
            }
            (Action::Binding, result)
        })
    }

    /// Binds or requests volumes for the pod's claims.
    fn bind_volumes(&mut self, steps: Vec<VolumeStep>) -> Task {
        steps.iter().for_each(|step| self.cluster.storage.assume(step));
        let client = self.client.clone();
        Box::pin(async move {
            let result = requests::execute_volume_steps(&client, &steps).await;
            (Action::Volumes(steps), result)
        })
    }

    fn write_claims(&mut self, mut claims: Vec<ResourceClaim>) -> Task {
        let mut written = Vec::new();
        for claim in &mut claims {
            let key = ObjectKey::from_object(claim);
            if self.cluster.devices.claim(&key).and_then(allocation).is_none() {
                requests::complete_allocation(claim);
            }
            self.cluster.devices.assume(claim);
            written.push((key, None));
        }
        let client = self.client.clone();
        Box::pin(async move {
            for (index, claim) in claims.into_iter().enumerate() {
                match requests::write_claim(&client, claim).await {
                    Ok(claim) => written[index].1 = Some(claim),
                    Err(error) => {
                        written[index].1 =
                            requests::read_after_failure(&client, &written[index].0, &error).await;
                        return (Action::Claims(written), Err(error));
                    }
                }
            }
            (Action::Claims(written), Ok(()))
        })
    }

    fn preempt(&mut self, pod: &Pod, node: &str, mut victims: Vec<Arc<Pod>>) -> Task {
        self.metrics.observe_preemption(victims.len());
        // Pods that wait for their volumes or devices only lose their reservation.
        let count = victims.len();
        victims
            .retain(|victim| !(self.queue.is_waiting(uid(victim)) && self.cluster.remove_pod(uid(victim))));
        self.cluster.preempted.extend(victims.iter().map(|victim| uid(victim).to_owned()));
        // Less important pods may no longer fit the node for which they were nominated.
        let displaced = self
            .cluster
            .nominated
            .extract_if(.., |_, (own, other)| own == node && priority(other) < priority(pod));
        if displaced.count() > 0 || victims.len() < count {
            self.queue.requeue_all(Instant::now());
        }
        let (client, recorder, scheduler) =
            (self.client.clone(), self.recorder.clone(), self.scheduler_name.clone());
        let message = format!("Preempted by pod {} on node {node}", uid(pod));
        Box::pin(async move {
            let deletions = victims.iter().filter(|victim| victim.metadata.deletion_timestamp.is_none()).map(
                |victim| async {
                    requests::delete_victim(&client, victim, &scheduler).await?;
                    recorder.event_for(&**victim, EventType::Normal, "Preempted", message.clone());
                    Ok(())
                },
            );
            let result = try_join_all(deletions).await.map(drop);
            (Action::Preemption(victims), result)
        })
    }

    pub(super) fn on_outcome(&mut self, outcome: Result<Outcome, JoinError>, caches: &Caches) {
        let Outcome { pod, began, action, result } = match outcome {
            Ok(outcome) => outcome,
            Err(error) => return tracing::error!(%error, "binding task panicked"),
        };
        let now = Instant::now();
        if let Action::Claims(written) = &action {
            written.iter().for_each(|(key, claim)| self.cluster.devices.finish_write(key, claim.clone()));
            let frees_devices =
                written.iter().any(|(_, claim)| claim.as_ref().and_then(allocation).is_none());
            let is_written = |name: &str| written.iter().any(|(key, _)| &*key.name == name);
            self.queue.requeue(now, |other| claim_names(other).any(|name| frees_devices || is_written(name)));
        }
        let Err(error) = result else {
            return match action {
                Action::Binding => self.metrics.observe_attempt("scheduled", began.elapsed()),
                Action::Volumes(_) | Action::Claims(_) => self.queue.claims_written(uid(&pod), now),
                Action::Preemption(_) => self.queue.retry_with_backoff(uid(&pod), now),
            };
        };
        let step = self.revert(&action, caches);
        self.metrics.observe_attempt("error", began.elapsed());
        tracing::info!(pod = ?pod.metadata.name, namespace = ?pod.metadata.namespace, %error, step, "scheduling failed");
        // The request may have been applied all the same: then the watch shows the pod on its node, now or later.
        if self.queue.contains(uid(&pod)) {
            self.report_failure(&pod, "SchedulerError", format!("{step}: {error}"));
            self.cluster.remove_pod(uid(&pod));
            self.queue.retry_with_backoff(uid(&pod), now);
        }
        self.queue.requeue_all(now);
    }

    /// Reverts what was assumed for a task that has failed. Returns its name in messages.
    fn revert(&mut self, action: &Action, caches: &Caches) -> &'static str {
        match action {
            Action::Binding => "binding rejected",
            Action::Claims(_) => "writing ResourceClaims",
            Action::Volumes(steps) => {
                steps.iter().for_each(|step| self.revert_assumed(step, caches));
                "binding volumes"
            }
            Action::Preemption(victims) => {
                self.cluster
                    .preempted
                    .retain(|preempted| victims.iter().all(|victim| uid(victim) != preempted));
                "preemption"
            }
        }
    }

    /// Replaces the assumed result of a failed step with the cached object.
    fn revert_assumed(&mut self, step: &VolumeStep, caches: &Caches) {
        let storage = &mut self.cluster.storage;
        match step {
            VolumeStep::Bind(volume) => {
                let name = volume.metadata.name.clone().unwrap_or_default();
                match caches.volumes.get("", &name) {
                    Some(cached) => storage.volumes.insert(name, cached),
                    None => storage.volumes.remove(&name),
                };
            }
            VolumeStep::Provision(claim) => {
                let key = claim_key(claim);
                match caches.claims.get(&key.0, &key.1) {
                    Some(cached) => storage.claims.insert(key, cached),
                    None => storage.claims.remove(&key),
                };
            }
        }
    }

    /// Records an event, and writes the PodScheduled condition and the nominated node.
    pub(super) fn report_failure(&self, pod: &Arc<Pod>, reason: &str, message: String) {
        self.recorder.event_for(&**pod, EventType::Warning, "FailedScheduling", message.clone());
        let nominated = self.cluster.nominated.get(uid(pod)).map(|(node, _)| node);
        let mut status = json!({ "nominatedNodeName": nominated });
        match unscheduled_condition(pod, reason, message, Timestamp::now()) {
            Some(condition) => status["conditions"] = json!([condition]),
            None if nominated
                == pod.status.as_ref().and_then(|status| status.nominated_node_name.as_ref()) =>
            {
                return;
            }
            None => {}
        }
        let (client, pod) = (self.client.clone(), pod.clone());
        tokio::spawn(async move {
            if let Err(error) = requests::patch_status(&client, &pod, status).await {
                tracing::debug!(pod = ?pod.metadata.name, %error, "cannot update the PodScheduled condition");
            }
        });
    }
}
