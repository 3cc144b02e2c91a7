//! StatefulSets: pods with stable names and volumes, created and deleted in order.

mod claims;
mod plan;

use crate::{
    api_errors::{error_message, has_status_code, ignore_not_found},
    context::ControllerContext,
    controller::{Controller, changed_keys, mapped_keys, pod_keys, run_controller},
    history::{construct_history, delete_revisions, hash_of, revisions_of, template_of},
    indexes::claimable,
    objects::{
        adopt_and_release, api_in, controller_key, name, namespace, owner_reference, selector,
        uid_precondition, update_status,
    },
    pods::is_deleting,
    sabotage::{self, Sabotage},
};
use client::{EventType, ObjectKey, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{PersistentVolumeClaim, Pod},
};
use kube::{
    Api,
    api::{Patch, PatchParams, PostParams},
};
use plan::{Plan, Revisions, Snapshot, has_claim, plan};
use std::{sync::Arc, time::Duration};

pub(crate) async fn run(context: ControllerContext) {
    let pods = pod_keys(&context.caches.pods, |change| {
        change.both().filter_map(|pod| controller_key(&**pod, "StatefulSet")).collect::<Vec<_>>()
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
            crate::node::lifecycle::force_delete(&self.context, pod).await?;
        }
        let claims = |name: &str| caches.claims.get(&key.namespace, name);
        let snapshot = Snapshot { set: &set, pods: &pods, claims: &claims, revisions };
        let Some(plan) = plan(&snapshot, Timestamp::now()) else { return Ok(None) };
        self.act(&set, &plan).await?;
        let mut in_use = plan.revisions_in_use.clone();
        in_use.insert(hash_of(&history.current).to_owned());
        delete_revisions(
            &self.context,
            &key.namespace,
            &history.beyond_limit(spec.revision_history_limit, &in_use),
        )
        .await?;
        Ok(plan.again_after)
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
            if let Some(patched) = ignore_not_found(patched)? {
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
        for (claim, pod_name) in &plan.volumes {
            self.create_claim(set, claim, pod_name).await?;
        }
        let claims: Api<PersistentVolumeClaim> = api_in(&self.context.client, namespace(&set.metadata));
        for claim in &plan.updated_volumes {
            caches
                .claims
                .record_write(claims.replace(name(&claim.metadata), &PostParams::default(), claim).await?);
        }
        for pod in &plan.create {
            self.create(set, &pods, pod).await?;
        }
        for pod in &plan.delete {
            let deleted =
                ignore_not_found(pods.delete(name(&pod.metadata), &uid_precondition(&pod.metadata)).await)?;
            if let Some(deleted) = deleted.and_then(|d| d.left()).filter(is_deleting) {
                caches.pods.record_write(deleted);
            }
            let pod = name(&pod.metadata);
            let set_name = name(&set.metadata);
            let message = format!("Delete Pod {pod} in StatefulSet {set_name} successful");
            self.recorder.event_for(set, EventType::Normal, "SuccessfulDelete", message);
        }
        Ok(())
    }

    async fn create(&self, set: &StatefulSet, pods: &Api<Pod>, pod: &Pod) -> Result<(), kube::Error> {
        let pod_name = name(&pod.metadata);
        let set_name = name(&set.metadata);
        match pods.create(&PostParams::default(), pod).await {
            Ok(created) => {
                let message = format!("Create Pod {pod_name} in StatefulSet {set_name} successful");
                self.recorder.event_for(set, EventType::Normal, "SuccessfulCreate", message);
                self.context.caches.pods.record_write(created);
                Ok(())
            }
            Err(error) => {
                let message = format!(
                    "Create Pod {pod_name} in StatefulSet {set_name} failed error: {}",
                    error_message(&error)
                );
                self.recorder.event_for(set, EventType::Warning, "FailedCreate", message);
                Err(error)
            }
        }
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
