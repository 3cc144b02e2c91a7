//! Creates the claims of generic ephemeral volumes; they are deleted with their pod, which owns them.
//! A claim that delete protection has kept passes to the next pod of the same name, which could not start otherwise.

use crate::{
    caches::{BY_CLAIM, claim_key},
    common::{
        api_errors::{error_message, has_status_code},
        objects::{api_in, name, namespace, owner_reference},
        pods::is_deleting,
    },
    context::ControllerContext,
    controller::{Controller, keys_of_changes, mapped_keys, run_controller},
    gc::FORMER_OWNERS,
};
use api::accessors::Annotated;
use client::{Api, EventType, ObjectKey, Recorder};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{ObjectMeta, PostParams};
use rules::volumes::{claim_of, is_made_for};
use std::time::Duration;

/// Delay before the next check of a kept claim that another pod uses.
const IN_USE_RECHECK: Duration = Duration::from_secs(10);

pub(crate) async fn run(context: ControllerContext) {
    let pods = keys_of_changes(context.caches.pods.changes_from_index(BY_CLAIM), |change| {
        let has_claims = change.new.as_ref().filter(|pod| !claims(pod).is_empty());
        has_claims.map(|_| change.key.clone())
    });
    let users = context.caches.pods.clone();
    let free_claims = mapped_keys(&context.caches.claims, move |change| {
        let key = claim_key(&change.key.namespace, &change.key.name);
        let is_free = change.new.as_deref().is_none_or(|claim| former_pod(claim).is_some());
        let users = if is_free { users.by_index(BY_CLAIM, &key) } else { Vec::new() };
        users.iter().map(|pod| ObjectKey::from_object(&**pod)).collect::<Vec<_>>()
    });
    let recorder = context.recorder("ephemeral_volume");
    run_controller(context.clone(), EphemeralVolumeController { context, recorder }, vec![pods, free_claims])
        .await;
}

/// Returns the claims for the pod's ephemeral volumes, with the names of the volumes.
fn claims(pod: &Pod) -> Vec<(String, PersistentVolumeClaim)> {
    let volumes = pod.spec.iter().flat_map(|s| s.volumes.iter().flatten());
    let own = volumes.filter_map(|volume| {
        let template = volume.ephemeral.as_ref()?.volume_claim_template.as_ref()?;
        let (claim_name, _) = claim_of(pod, volume)?;
        let meta = template.metadata.clone().unwrap_or_default();
        let metadata = ObjectMeta {
            name: Some(claim_name),
            namespace: pod.metadata.namespace.clone(),
            labels: meta.labels,
            annotations: meta.annotations,
            owner_references: Some(vec![owner_reference(pod)]),
            ..ObjectMeta::default()
        };
        let claim = PersistentVolumeClaim { metadata, spec: Some(template.spec.clone()), status: None };
        Some((volume.name.clone(), claim))
    });
    own.collect()
}

/// Returns the name of the deleted pod whose claim was kept by delete protection, if the claim still has no owner.
fn former_pod(claim: &PersistentVolumeClaim) -> Option<&str> {
    let meta = &claim.metadata;
    let is_free =
        meta.deletion_timestamp.is_none() && meta.owner_references.as_ref().is_none_or(Vec::is_empty);
    meta.annotation(FORMER_OWNERS).filter(|_| is_free)?.strip_prefix("Pod/")
}

struct EphemeralVolumeController {
    context: ControllerContext,
    recorder: Recorder,
}

impl Controller for EphemeralVolumeController {
    fn name(&self) -> &'static str {
        "ephemeral_volume"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let Some(pod) = self.context.caches.pods.get(&key.namespace, &key.name) else { return Ok(None) };
        if is_deleting(&pod) {
            return Ok(None);
        }
        let mut again_after = None;
        for (volume, claim) in claims(&pod) {
            again_after = self.provide_claim(&pod, &volume, &claim).await?.or(again_after);
        }
        Ok(again_after)
    }
}

impl EphemeralVolumeController {
    /// Creates or adopts the claim. Returns the delay before the next attempt, if it has to wait.
    async fn provide_claim(
        &self,
        pod: &Pod,
        volume: &str,
        claim: &PersistentVolumeClaim,
    ) -> Result<Option<Duration>, kube::Error> {
        let known = &self.context.caches.claims;
        let space = namespace(&claim.metadata);
        let claim_name = name(&claim.metadata);
        let report = |why: String| {
            let message = format!("ephemeral volume {volume}: {why}");
            self.recorder.event_for(pod, EventType::Warning, "FailedBinding", message);
        };
        let api: Api<PersistentVolumeClaim> = api_in(&self.context.client, space);
        if let Some(found) = known.get(space, claim_name) {
            if former_pod(&found) == Some(name(&pod.metadata)) {
                if self.context.caches.pods.by_index(BY_CLAIM, &claim_key(space, claim_name)).len() > 1 {
                    report(format!("PVC {space}/{claim_name} of an earlier pod is used by another pod"));
                    return Ok(Some(IN_USE_RECHECK));
                }
                let mut adopted = (*found).clone();
                adopted.metadata.owner_references = Some(vec![owner_reference(pod)]);
                adopted.metadata.annotations.get_or_insert_default().remove(FORMER_OWNERS);
                known.record_write(api.replace(claim_name, &PostParams::default(), &adopted).await?);
            } else if !is_made_for(&found, pod) {
                let pod = name(&pod.metadata);
                report(format!(
                    "PVC {space}/{claim_name} was not created for pod {space}/{pod} (pod is not owner)"
                ));
            }
            return Ok(None);
        }
        match api.create(&PostParams::default(), claim).await {
            Ok(created) => {
                known.record_write(created);
                Ok(None)
            }
            // The cache will receive the existing claim, with its owner.
            Err(error) if has_status_code(&error, 409) => Ok(None),
            Err(error) => {
                report(format!("create PVC {claim_name}: {}", error_message(&error)));
                Err(error)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::pod;
    use serde_json::json;

    #[test]
    fn a_claim_belongs_to_its_pod() {
        let template = json!({ "metadata": { "labels": { "a": "b" } }, "spec": { "storageClassName": "c" } });
        let pod = pod(
            "p",
            json!({ "spec": { "containers": [], "volumes": [{ "name": "data",
            "ephemeral": { "volumeClaimTemplate": template } }, { "name": "x", "emptyDir": {} }] } }),
        );
        let created = claims(&pod);
        let [(volume, claim)] = created.as_slice() else { panic!("one claim: {created:?}") };
        assert_eq!((volume.as_str(), name(&claim.metadata)), ("data", "p-data"));
        assert_eq!(claim.metadata.labels.as_ref().unwrap()["a"], "b");
        assert_eq!(claim.spec.as_ref().unwrap().storage_class_name.as_deref(), Some("c"));
        assert!(is_made_for(claim, &pod));
    }
}
