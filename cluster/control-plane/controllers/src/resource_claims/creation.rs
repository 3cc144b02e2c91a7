//! Creates the ResourceClaims of a pod from their templates, and reserves allocated claims for a pod that has a node.

use super::POD_CLAIM_NAME;
use crate::{
    caches::{BY_CONTROLLER, BY_RESOURCE_CLAIM, claim_key},
    common::{
        api_errors::error_message,
        objects::{api_in, name, namespace, owner_reference, uid, update_status},
        pods::{is_active, node_name},
    },
    context::ControllerContext,
    controller::{Controller, Keys, keys_of_changes, mapped_keys, run_controller},
};
use api::accessors::Annotated;
use client::{Cache, Cacheable, EventType, ObjectKey, Recorder};
use k8s_openapi::api::{
    core::v1::{Pod, PodResourceClaim},
    resource::v1::{ResourceClaim, ResourceClaimTemplate},
};
use kube::api::{ObjectMeta, Patch, PatchParams, PostParams};
use rules::resource_claims::{
    MAX_CONSUMERS, allocation, check_owner, claim_name, consumers, entries, is_reserved_for, reserve,
};
use serde_json::json;
use std::time::Duration;

/// Length to which the names of the pod and of its entry are shortened together, so that both show in the claim's name.
const MAX_PREFIX: usize = 55;

pub(super) async fn run(context: ControllerContext) {
    let caches = &context.caches;
    let pods = keys_of_changes(caches.pods.changes_from_index(BY_RESOURCE_CLAIM), |change| {
        (!entries(change.latest()).is_empty()).then(|| change.key.clone())
    });
    let sources = vec![
        pods,
        users(&caches.pods, &caches.resource_claims),
        users(&caches.pods, &caches.claim_templates),
    ];
    let recorder = context.recorder("resource_claim");
    run_controller(context.clone(), ClaimCreation { context, recorder }, sources).await;
}

/// Returns the pods that refer to the changed objects.
fn users<K: Cacheable>(pods: &Cache<Pod>, cache: &Cache<K>) -> Keys {
    let pods = pods.clone();
    mapped_keys(cache, move |change| {
        let users = pods.by_index(BY_RESOURCE_CLAIM, &claim_key(&change.key.namespace, &change.key.name));
        users.into_iter().map(|pod| ObjectKey::from_object(&*pod))
    })
}

fn from_template(pod: &Pod, entry: &str, template: &ResourceClaimTemplate) -> ResourceClaim {
    let names = [name(&pod.metadata), entry];
    let length = (names[0].len() + names[1].len()).max(MAX_PREFIX);
    let [pod_part, entry_part] =
        names.map(|name| name[..(name.len() * MAX_PREFIX).div_ceil(length)].trim_end_matches('.'));
    let ObjectMeta { labels, mut annotations, .. } = template.spec.metadata.clone().unwrap_or_default();
    annotations.get_or_insert_default().insert(POD_CLAIM_NAME.to_owned(), entry.to_owned());
    let generate_name = Some(format!("{pod_part}-{entry_part}-"));
    let owner_references = Some(vec![owner_reference(pod)]);
    let metadata =
        ObjectMeta { generate_name, labels, annotations, owner_references, ..ObjectMeta::default() };
    ResourceClaim { metadata, spec: template.spec.spec.clone(), status: None }
}

struct ClaimCreation {
    context: ControllerContext,
    recorder: Recorder,
}

impl Controller for ClaimCreation {
    fn name(&self) -> &'static str {
        "resource_claim"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let ControllerContext { caches, client, .. } = &self.context;
        let Some(pod) = caches.pods.get(&key.namespace, &key.name).filter(|pod| is_active(pod)) else {
            return Ok(None);
        };
        let mut statuses = Vec::new();
        for entry in entries(&pod) {
            let Some(known) = claim_name(&pod, entry).transpose() else { continue };
            let claim = known.as_ref().ok().and_then(|name| caches.resource_claims.get(&key.namespace, name));
            match claim.filter(|claim| check_owner(&pod, entry, claim).is_ok()) {
                Some(claim) => self.reserve(&pod, &claim).await?,
                None => {
                    let created = self.create(&pod, entry).await?;
                    statuses.extend(
                        created.map(|claim| json!({ "name": entry.name, "resourceClaimName": claim })),
                    );
                }
            }
        }
        if !statuses.is_empty() {
            let patch = json!({ "metadata": { "uid": pod.metadata.uid }, "status": { "resourceClaimStatuses": statuses } });
            let pods = api_in(client, &key.namespace);
            caches.pods.record_write(
                pods.patch_status(&key.name, &PatchParams::default(), &Patch::Strategic(patch)).await?,
            );
        }
        Ok(None)
    }
}

impl ClaimCreation {
    /// Returns the name of the entry's claim; `None` if it has no template.
    async fn create(&self, pod: &Pod, entry: &PodResourceClaim) -> Result<Option<String>, kube::Error> {
        let Some(template) = &entry.resource_claim_template_name else { return Ok(None) };
        let caches = &self.context.caches;
        let namespace = namespace(&pod.metadata);
        // The write of the pod's status may have failed.
        let owned = caches.resource_claims.by_index(BY_CONTROLLER, uid(&pod.metadata));
        let mut owned =
            owned.iter().map(|claim| &claim.metadata).filter(|meta| meta.namespace == pod.metadata.namespace);
        if let Some(meta) = owned.find(|meta| meta.annotation(POD_CLAIM_NAME) == Some(&entry.name)) {
            return Ok(meta.name.clone());
        }
        let report = |reason: String| {
            let message = format!("PodResourceClaim {}: {reason}", entry.name);
            self.recorder.event_for(pod, EventType::Warning, "FailedResourceClaimCreation", message);
        };
        let Some(template) = caches.claim_templates.get(namespace, template) else {
            report(format!("resource claim template {template:?} not found"));
            return Ok(None);
        };
        let claim = from_template(pod, &entry.name, &template);
        let created = api_in(&self.context.client, namespace).create(&PostParams::default(), &claim).await;
        let created =
            created.inspect_err(|error| report(format!("create ResourceClaim: {}", error_message(error))))?;
        let name = created.metadata.name.clone();
        caches.resource_claims.record_write(created);
        Ok(name)
    }

    async fn reserve(&self, pod: &Pod, claim: &ResourceClaim) -> Result<(), kube::Error> {
        let is_usable = allocation(claim).is_some() && consumers(claim).len() < MAX_CONSUMERS;
        if node_name(pod).is_none() || !is_usable || is_reserved_for(claim, pod) {
            return Ok(());
        }
        let mut claim = claim.clone();
        reserve(&mut claim, pod);
        update_status(
            &api_in(&self.context.client, namespace(&pod.metadata)),
            &self.context.caches.resource_claims,
            &claim,
        )
        .await
    }
}
