//! Protection of storage in use: finalizers keep claims while a pod uses them, and volumes while they are bound.
//! This controller adds and removes them. Before it releases a claim, it passes `trireme.io/keep-data` on to the volume.
//! It also writes the condition `Unused` of claims.

use super::{keep_data, unused};
use crate::{
    caches::{BY_CLAIM, claim_key},
    common::{
        api_errors::ignore_not_found,
        objects::{api_in, name, namespace, update_status},
        pods::{is_active, node_name},
    },
    context::ControllerContext,
    controller::{Controller, changed_keys, mapped_keys, pod_keys, run_controller},
    selection::Selection,
};
use client::{Api, ObjectKey};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::{ListParams, ObjectMeta, PostParams};
use rules::volumes::{claim_of, claims_of, class_of_claim, is_made_for};
use std::time::Duration;

const CLAIM_FINALIZER: &str = "kubernetes.io/pvc-protection";
const VOLUME_FINALIZER: &str = "kubernetes.io/pv-protection";

/// Delay before the next check of a claim whose pod is not in the cache: a watch may miss both its creation and its deletion.
const USER_RECHECK: Duration = Duration::from_secs(5);

/// Keys with a namespace are claims, those without are volumes.
pub(crate) async fn run(context: ControllerContext, selection: Selection) {
    let pods = pod_keys(&context.caches.pods, |change| {
        let starts_or_ends = change.old.is_none() || change.new.as_ref().is_none_or(|pod| !is_active(pod));
        let pod = change.latest();
        let claims = claims_of(pod).filter(|_| starts_or_ends);
        claims.map(|claim| ObjectKey::new(namespace(&pod.metadata), claim)).collect::<Vec<_>>()
    });
    let mut sources = Vec::from_iter(selection.has("persistentvolumeclaim-protection").then_some(pods));
    sources.extend(
        selection.has("persistentvolumeclaim-protection").then(|| changed_keys(&context.caches.claims)),
    );
    let claims = context.caches.claims.clone();
    let classes = mapped_keys(&context.caches.classes, move |change| {
        let of_class = claims.list().into_iter().filter(|claim| class_of_claim(claim) == &*change.key.name);
        of_class.map(|claim| ObjectKey::from_object(&*claim)).collect::<Vec<_>>()
    });
    sources.extend(selection.has("persistentvolumeclaim-protection").then_some(classes));
    sources
        .extend(selection.has("persistentvolume-protection").then(|| changed_keys(&context.caches.volumes)));
    run_controller(context.clone(), VolumeProtectionController { context }, sources).await;
}

/// Returns the metadata with the finalizer added or removed as required; `None` if it is unchanged.
pub(super) fn with_finalizer(meta: &ObjectMeta, finalizer: &str, in_use: bool) -> Option<ObjectMeta> {
    let has = meta.finalizers.iter().flatten().any(|f| f == finalizer);
    let deleting = meta.deletion_timestamp.is_some();
    let mut changed = meta.clone();
    match (deleting, has) {
        (true, true) if !in_use => changed.finalizers.get_or_insert_default().retain(|f| f != finalizer),
        (false, false) => changed.finalizers.get_or_insert_default().push(finalizer.to_owned()),
        _ => return None,
    }
    Some(changed)
}

/// Returns whether `pod` prevents the deletion of the claim. A pod without a node will not start with a claim that
/// is being deleted.
fn blocks_deletion(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let has_ended =
        pod.metadata.deletion_timestamp.is_some() && pod.metadata.deletion_grace_period_seconds == Some(0);
    let volumes = pod.spec.iter().flat_map(|s| s.volumes.iter().flatten());
    node_name(pod).is_some()
        && volumes.filter_map(|volume| claim_of(pod, volume)).any(|(used, own)| {
            used == name(&claim.metadata) && (!own || (!has_ended && is_made_for(claim, pod)))
        })
}

struct VolumeProtectionController {
    context: ControllerContext,
}

impl Controller for VolumeProtectionController {
    fn name(&self) -> &'static str {
        "persistentvolume-protection"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let params = PostParams::default();
        if key.namespace.is_empty() {
            let Some(volume) = caches.volumes.get("", &key.name) else { return Ok(None) };
            let bound = volume.status.as_ref().and_then(|s| s.phase.as_deref()) == Some("Bound");
            if let Some(metadata) = with_finalizer(&volume.metadata, VOLUME_FINALIZER, bound) {
                let api: Api<PersistentVolume> =
                    Api::all(self.context.acting_as("pv-protection-controller").client);
                let changed = PersistentVolume { metadata, ..(*volume).clone() };
                ignore_not_found(api.replace(&key.name, &params, &changed).await)?;
            }
            return Ok(None);
        }
        let Some(claim) = caches.claims.get(&key.namespace, &key.name) else { return Ok(None) };
        // The update below fails if the claim has changed since, so the volume gets its last annotation.
        keep_data::pass_on(&self.context, &claim).await?;
        let is_deleting = claim.metadata.deletion_timestamp.is_some();
        let in_use = is_deleting && self.has_cached_pod(&claim, blocks_deletion);
        if is_deleting && !in_use && self.has_user(&claim).await? {
            return Ok(Some(USER_RECHECK));
        }
        let api: Api<PersistentVolumeClaim> = api_in(&self.context.client, &key.namespace);
        let is_needed = self.has_cached_pod(&claim, unused::needs_claim);
        if let Some(metadata) = with_finalizer(&claim.metadata, CLAIM_FINALIZER, in_use) {
            let changed = PersistentVolumeClaim { metadata, ..(*claim).clone() };
            ignore_not_found(api.replace(&key.name, &params, &changed).await)?;
        } else if let Some(changed) = unused::with_condition(&claim, is_needed, Timestamp::now()) {
            ignore_not_found(update_status(&api, &caches.claims, &changed).await)?;
        }
        Ok(None)
    }
}

impl VolumeProtectionController {
    fn has_cached_pod(
        &self,
        claim: &PersistentVolumeClaim,
        uses: fn(&Pod, &PersistentVolumeClaim) -> bool,
    ) -> bool {
        let key = claim_key(namespace(&claim.metadata), name(&claim.metadata));
        self.context.caches.pods.by_index(BY_CLAIM, &key).iter().any(|pod| uses(pod, claim))
    }

    /// Queries the API before a claim is released, as the cache may lack a new pod.
    async fn has_user(&self, claim: &PersistentVolumeClaim) -> Result<bool, kube::Error> {
        let api: Api<Pod> = api_in(&self.context.client, namespace(&claim.metadata));
        Ok(api.list(&ListParams::default()).await?.items.iter().any(|pod| blocks_deletion(pod, claim)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, object, pod};
    use serde_json::json;

    #[test]
    fn finalizers_are_added_and_removed() {
        for (deleting, has, in_use, expected) in [
            (false, false, false, Some(true)),
            (false, true, true, None),
            (true, true, true, None),
            (true, true, false, Some(false)),
            (true, false, false, None),
        ] {
            let mut meta = json!({ "finalizers": if has { vec!["a", CLAIM_FINALIZER] } else { vec!["a"] } });
            if deleting {
                meta["deletionTimestamp"] = json!(START);
            }
            let found = with_finalizer(&object(meta), CLAIM_FINALIZER, in_use);
            let has = found.map(|meta| meta.finalizers.unwrap().contains(&CLAIM_FINALIZER.to_owned()));
            assert_eq!(has, expected, "{deleting} {in_use}");
        }
    }

    #[test]
    fn which_pods_block_the_deletion_of_a_claim() {
        let claim = |owner: &str| -> PersistentVolumeClaim {
            object(
                json!({ "metadata": { "name": "p-v", "ownerReferences": [{ "apiVersion": "v1", "kind": "Pod",
                "name": "p", "uid": owner, "controller": true }] } }),
            )
        };
        let named = json!({ "containers": [], "volumes": [{ "name": "x", "persistentVolumeClaim": { "claimName": "p-v" } }] });
        let own = json!({ "containers": [], "volumes": [{ "name": "v", "ephemeral": {} }] });
        for (has, owner, expected) in [
            (json!({ "node": "n", "spec": named }), "", true),
            (json!({ "node": "n", "phase": "Succeeded", "spec": named }), "", true),
            (json!({ "spec": named }), "", false),
            (json!({ "node": "n", "spec": own }), "p-uid", true),
            (json!({ "node": "n", "spec": own }), "other", false),
            (json!({ "node": "n" }), "", false),
        ] {
            assert_eq!(blocks_deletion(&pod("p", has.clone()), &claim(owner)), expected, "{has}");
        }
    }
}
