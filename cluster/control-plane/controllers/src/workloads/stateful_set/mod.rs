//! StatefulSets: pods with stable names and volumes, created and deleted in order.

mod claims;
mod identity;
mod plan;

use crate::{
    common::{
        api_errors::{error_message, has_status_code, ignore_not_found},
        batch::slow_start_batch,
        indexes::claimable,
        objects::{
            adopt_and_release, api_in, controller_key, controller_of, name, namespace, owner_reference,
            selector, uid_precondition, update_status,
        },
        pods::{is_deleting, is_terminal},
    },
    context::ControllerContext,
    controller::{Controller, changed_keys, mapped_keys, pod_keys, run_controller},
    sabotage::{self, Sabotage},
    workloads::revisions::{construct_history, delete_revisions, revisions_of, template_of},
};
use client::{Api, EventType, ObjectKey, Recorder};
use identity::has_claim;
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{PersistentVolumeClaim, Pod},
};
use kube::api::{Patch, PatchParams, PostParams};
use plan::{Plan, Revisions, Snapshot, plan};
use std::{sync::Arc, time::Duration};

pub(crate) async fn run(context: ControllerContext) {
    let pods = pod_keys(&context.caches.pods, |change| {
        change.both().filter_map(|pod| set_of(pod)).collect::<Vec<_>>()
    });
    // A pod may wait until its claim is created by another client, deleted or orphaned.
    let sets = context.caches.stateful_sets.clone();
    let claims = mapped_keys(&context.caches.claims, move |change| {
        let identity = |claim: &Option<Arc<PersistentVolumeClaim>>| {
            claim.as_ref().map(|c| (c.metadata.uid.clone(), c.metadata.owner_references.clone()))
        };
        let has_changed = identity(&change.old) != identity(&change.new);
        let sets = if has_changed { sets.list_in(&change.key.namespace) } else { Vec::new() };
        let affected = sets.iter().filter(|set| has_claim(set, &change.key.name));
        affected.map(|set| ObjectKey::from_object(&**set)).collect::<Vec<_>>()
    });
    let recorder = context.recorder("statefulset-controller");
    let sources = vec![changed_keys(&context.caches.stateful_sets), pods, claims];
    run_controller(context.clone(), StatefulSetController { context, recorder }, sources).await;
}

/// Returns the StatefulSet of a pod. For an orphan it is the one that may adopt the pod, or that needs its name.
fn set_of(pod: &Pod) -> Option<ObjectKey> {
    if controller_of(&pod.metadata).is_some() {
        return controller_key(pod, "StatefulSet");
    }
    let (set_name, ordinal) = name(&pod.metadata).rsplit_once('-')?;
    ordinal.parse::<i32>().is_ok().then(|| ObjectKey::new(namespace(&pod.metadata), set_name))
}

struct StatefulSetController {
    context: ControllerContext,
    recorder: Recorder,
}

impl Controller for StatefulSetController {
    fn name(&self) -> &'static str {
        "statefulset"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let Some(set) = caches.stateful_sets.get(&key.namespace, &key.name) else { return Ok(None) };
        let Some(spec) = &set.spec else { return Ok(None) };
        let collisions = set.status.as_ref().and_then(|status| status.collision_count);
        let revisions = revisions_of(&self.context, &*set, &spec.selector).await?;
        let history = construct_history(&*set, &spec.template, collisions, revisions);
        if set.metadata.deletion_timestamp.is_none()
            && !history.write_current(&self.context, &key.namespace).await?
        {
            return self.increase_collision_count(&set).await;
        }
        let update = name(&history.current.metadata).to_owned();
        let current = set.status.as_ref().and_then(|status| status.current_revision.clone());
        let old = history.others.iter().find(|r| Some(name(&r.metadata)) == current.as_deref());
        let old_template = old.and_then(|revision| template_of(revision));
        let revisions = Revisions {
            current: old_template.as_ref().and(current).unwrap_or_else(|| update.clone()),
            current_template: old_template.unwrap_or_else(|| spec.template.clone()),
            update,
        };
        let pods = claimable(&caches.pods, &set.metadata, selector(&spec.selector).as_ref());
        if let Some(pod) =
            pods.iter().find(|pod| sabotage::is(Sabotage::TerminatingMembersReplaced) && is_deleting(pod))
        {
            crate::common::objects::force_delete(&self.context.client, pod).await?;
        }
        let claims = |name: &str| caches.claims.get(&key.namespace, name);
        let snapshot = Snapshot { set: &set, pods: &pods, claims: &claims, revisions };
        let Some(plan) = plan(&snapshot, Timestamp::now()) else { return Ok(None) };
        let result = self.act(&set, &plan).await;
        let surplus = history.beyond_limit(spec.revision_history_limit, &plan.revisions_in_use);
        delete_revisions(&self.context, &key.namespace, &surplus).await?;
        result.map(|()| plan.again_after)
    }
}

impl StatefulSetController {
    async fn act(&self, set: &StatefulSet, plan: &Plan) -> Result<(), kube::Error> {
        let caches = &self.context.caches;
        let pods: Api<Pod> = api_in(&self.context.client, namespace(&set.metadata));
        adopt_and_release(&pods, &caches.pods, &owner_reference(set), &plan.claimed).await?;
        for (pod, labels) in &plan.unlabelled {
            let patch = serde_json::json!({ "metadata": { "uid": pod.metadata.uid, "labels": labels } });
            let patched =
                pods.patch(name(&pod.metadata), &PatchParams::default(), &Patch::Strategic(patch)).await;
            if let Some(patched) =
                self.report(set, "Update", name(&pod.metadata), ignore_not_found(patched))?
            {
                caches.pods.record_write(patched);
            }
        }
        // Status first: the following steps may have to wait.
        if let Some(status) = &plan.status {
            let api: Api<StatefulSet> = api_in(&self.context.client, namespace(&set.metadata));
            update_status(
                &api,
                &caches.stateful_sets,
                &StatefulSet { status: Some(status.clone()), ..set.clone() },
            )
            .await?;
        }
        for (reason, message) in &plan.warnings {
            self.recorder.event_for(set, EventType::Warning, reason, message.clone());
        }
        self.update_claims(set, plan).await?;
        let created =
            slow_start_batch(plan.create.len(), |index| self.create(set, &pods, &plan.create[index], plan))
                .await;
        for pod in &plan.delete {
            // Running pods stay while missing ones are refused.
            if created.is_ok() || is_terminal(pod) {
                self.delete(set, &pods, pod).await?;
            }
        }
        created
    }

    /// Changes the owners of the claims of existing pods, and creates their missing claims.
    async fn update_claims(&self, set: &StatefulSet, plan: &Plan) -> Result<(), kube::Error> {
        let claims: Api<PersistentVolumeClaim> = api_in(&self.context.client, namespace(&set.metadata));
        for (claim, pod_name) in &plan.updated_volumes {
            let mut result = claims.replace(name(&claim.metadata), &PostParams::default(), claim).await;
            if let Some(pod_name) = pod_name {
                result = self.report(set, "Update", pod_name, result);
            }
            self.context.caches.claims.record_write(result?);
        }
        for (claim, pod_name) in &plan.volumes {
            if !plan.create.iter().any(|pod| name(&pod.metadata) == pod_name) {
                self.create_claim(set, claim, pod_name).await?;
            }
        }
        Ok(())
    }

    /// Creates a pod after its claims.
    async fn create(
        &self,
        set: &StatefulSet,
        pods: &Api<Pod>,
        pod: &Pod,
        plan: &Plan,
    ) -> Result<(), kube::Error> {
        let pod_name = name(&pod.metadata);
        for (claim, user) in &plan.volumes {
            if user == pod_name {
                self.create_claim(set, claim, pod_name).await?;
            }
        }
        let result = pods.create(&PostParams::default(), pod).await;
        self.context.caches.pods.record_write(self.report(set, "Create", pod_name, result)?);
        Ok(())
    }

    async fn delete(&self, set: &StatefulSet, pods: &Api<Pod>, pod: &Pod) -> Result<(), kube::Error> {
        let pod_name = name(&pod.metadata);
        let result = ignore_not_found(pods.delete(pod_name, &uid_precondition(&pod.metadata)).await);
        let answer = self.report(set, "Delete", pod_name, result)?;
        if let Some(deleted) = answer.flatten().filter(is_deleting) {
            self.context.caches.pods.record_write(deleted);
        }
        Ok(())
    }

    /// Records the result of a request for a pod as an event, and returns it.
    fn report<T>(
        &self,
        set: &StatefulSet,
        verb: &str,
        pod_name: &str,
        result: Result<T, kube::Error>,
    ) -> Result<T, kube::Error> {
        let (kind, reason, outcome) = match &result {
            Ok(_) => (EventType::Normal, "Successful", "successful".to_owned()),
            Err(error) => (EventType::Warning, "Failed", format!("failed error: {}", error_message(error))),
        };
        let message = format!("{verb} Pod {pod_name} in StatefulSet {} {outcome}", name(&set.metadata));
        self.recorder.event_for(set, kind, &format!("{reason}{verb}"), message);
        result
    }

    async fn create_claim(
        &self,
        set: &StatefulSet,
        claim: &PersistentVolumeClaim,
        pod_name: &str,
    ) -> Result<(), kube::Error> {
        let api: Api<PersistentVolumeClaim> = api_in(&self.context.client, namespace(&claim.metadata));
        let claim_name = name(&claim.metadata);
        let set_name = name(&set.metadata);
        match api.create(&PostParams::default(), claim).await {
            Ok(created) => {
                let message =
                    format!("Create Claim {claim_name} Pod {pod_name} in StatefulSet {set_name} success");
                self.recorder.event_for(set, EventType::Normal, "SuccessfulCreate", message);
                self.context.caches.claims.record_write(created);
                Ok(())
            }
            Err(error) if has_status_code(&error, 409) => Ok(()),
            Err(error) => {
                let message = format!(
                    "Create Claim {claim_name} for Pod {pod_name} in StatefulSet {set_name} failed error: {}",
                    error_message(&error)
                );
                self.recorder.event_for(set, EventType::Warning, "FailedCreate", message);
                Err(error)
            }
        }
    }

    async fn increase_collision_count(&self, set: &StatefulSet) -> Result<Option<Duration>, kube::Error> {
        let mut updated = set.clone();
        let status = updated.status.get_or_insert_default();
        status.collision_count = Some(status.collision_count.unwrap_or(0) + 1);
        let api: Api<StatefulSet> = api_in(&self.context.client, namespace(&set.metadata));
        update_status(&api, &self.context.caches.stateful_sets, &updated).await?;
        Ok(None)
    }
}
