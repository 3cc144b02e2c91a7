//! Removes pods that have ended from their ResourceClaims. Deallocates a claim with its last pod, and deletes it if it
//! was created for this pod.

use super::POD_CLAIM_NAME;
use crate::{
    caches::BY_CONTROLLER,
    common::{
        api_errors::ignore_not_found,
        objects::{api_in, controller_of, uid, uid_precondition, update_status},
        pods::{is_deleting, is_terminal, node_name},
    },
    context::ControllerContext,
    controller::{Controller, changed_keys, pod_keys, run_controller},
};
use api::accessors::Annotated;
use api::pods::extended_resources;
use client::{Api, ObjectKey};
use k8s_openapi::api::{
    core::v1::Pod,
    resource::v1::{ResourceClaim, ResourceClaimStatus},
};
use kube::api::PostParams;
use rules::resource_claims::{FINALIZER, allocation, claim_names, consumers, has_finalizer};
use std::time::Duration;

pub(super) async fn run(context: ControllerContext) {
    let claims = context.caches.resource_claims.clone();
    let of_pods = pod_keys(&context.caches.pods, move |change| {
        let has_ended = |pod: &Pod| {
            change.new.as_ref().is_none_or(|new| is_done(new) || new.metadata.uid != pod.metadata.uid)
        };
        let mut keys = Vec::new();
        for pod in change.both().filter(|pod| has_ended(pod)) {
            keys.extend(claim_names(pod).map(|name| ObjectKey::new(change.key.namespace.clone(), name)));
            // The claim for its extended resources exists before the pod's status names it.
            let owned = claims.by_index(BY_CONTROLLER, uid(&pod.metadata));
            keys.extend(owned.iter().map(|claim| ObjectKey::from_object(&**claim)));
        }
        keys
    });
    let sources = vec![changed_keys(&context.caches.resource_claims), of_pods];
    run_controller(context.clone(), ClaimRelease { context }, sources).await;
}

/// Returns whether no container of the pod runs or will run.
fn is_done(pod: &Pod) -> bool {
    is_terminal(pod) || (is_deleting(pod) && node_name(pod).is_none())
}

/// Returns whether the claim was created for one pod: from a template, or for its extended resources.
fn is_generated(claim: &ResourceClaim) -> bool {
    claim.metadata.annotation(POD_CLAIM_NAME).is_some()
        || extended_resources::owner_uid(&claim.metadata).is_some()
}

/// Returns the status of a claim without these pods; `None` if it does not change.
fn released(claim: &ResourceClaim, ended: &[&str]) -> Option<ResourceClaimStatus> {
    let mut status = claim.status.clone()?;
    let remaining = status.reserved_for.get_or_insert_default();
    remaining.retain(|consumer| !ended.contains(&consumer.uid.as_str()));
    let is_unused =
        remaining.is_empty() && (!ended.is_empty() || claim.metadata.deletion_timestamp.is_some());
    // Without the finalizer, it was not allocated by a scheduler.
    if is_unused && has_finalizer(claim) && allocation(claim).is_some() {
        return Some(ResourceClaimStatus::default());
    }
    (!ended.is_empty()).then_some(status)
}

struct ClaimRelease {
    context: ControllerContext,
}

impl Controller for ClaimRelease {
    fn name(&self) -> &'static str {
        "resource_claim_release"
    }

    /// Makes at most one write, which triggers the next reconciliation.
    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let cache = &self.context.caches.resource_claims;
        let Some(claim) = cache.get(&key.namespace, &key.name) else { return Ok(None) };
        let api: Api<ResourceClaim> = api_in(&self.context.client, &key.namespace);
        let mut ended = Vec::new();
        for consumer in consumers(&claim) {
            let is_pod =
                consumer.resource == "pods" && consumer.api_group.as_deref().is_none_or(str::is_empty);
            if is_pod && self.has_ended(&key.namespace, &consumer.name, &consumer.uid).await? {
                ended.push(consumer.uid.as_str());
            }
        }
        let meta = &claim.metadata;
        let mut changed = ResourceClaim::clone(&claim);
        if let Some(status) = released(&claim, &ended) {
            changed.status = Some(status);
            update_status(&api, cache, &changed).await?;
        } else if meta.deletion_timestamp.is_some() {
            if has_finalizer(&claim) && consumers(&claim).is_empty() {
                changed
                    .metadata
                    .finalizers
                    .get_or_insert_default()
                    .retain(|finalizer| finalizer != FINALIZER);
                ignore_not_found(api.replace(&key.name, &PostParams::default(), &changed).await)?;
            }
        } else if consumers(&claim).is_empty()
            && let Some(owner) = controller_of(meta).filter(|_| is_generated(&claim))
            && let Some(pod) = self.context.caches.pods.get(&key.namespace, &owner.name)
            && uid(&pod.metadata) == owner.uid
            && is_done(&pod)
        {
            // The garbage collector deletes the claims of deleted pods.
            ignore_not_found(api.delete(&key.name, &uid_precondition(meta)).await)?;
        }
        Ok(None)
    }
}

impl ClaimRelease {
    async fn has_ended(&self, namespace: &str, name: &str, pod_uid: &str) -> Result<bool, kube::Error> {
        if let Some(pod) =
            self.context.caches.pods.get(namespace, name).filter(|pod| uid(&pod.metadata) == pod_uid)
        {
            return Ok(is_done(&pod));
        }
        // The cache may not have the pod yet.
        let pod: Option<Pod> = ignore_not_found(api_in(&self.context.client, namespace).get(name).await)?;
        Ok(pod.is_none_or(|pod| uid(&pod.metadata) != pod_uid || is_done(&pod)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, object};
    use serde_json::json;

    #[test]
    fn a_claim_is_deallocated_with_its_last_pod() {
        let own = json!({ "finalizers": [FINALIZER] });
        let deleted = json!({ "finalizers": [FINALIZER], "deletionTimestamp": START });
        // Metadata, pods, ended pods; remaining pods, and whether it stays allocated.
        for (metadata, pods, ended, expected) in [
            (&own, vec!["a", "b"], vec!["a"], Some((1, true))),
            (&own, vec!["a"], vec!["a"], Some((0, false))),
            (&json!({}), vec!["a"], vec!["a"], Some((0, true))),
            (&own, vec![], vec![], None),
            (&deleted, vec!["a"], vec![], None),
            (&deleted, vec![], vec![], Some((0, false))),
        ] {
            let pods: Vec<_> =
                pods.iter().map(|uid| json!({ "resource": "pods", "name": uid, "uid": uid })).collect();
            let claim = json!({ "metadata": metadata, "spec": {}, "status": { "allocation": {}, "reservedFor": pods } });
            let status = released(&object(claim.clone()), &ended);
            let found = status
                .map(|status| (status.reserved_for.unwrap_or_default().len(), status.allocation.is_some()));
            assert_eq!(found, expected, "{claim} {ended:?}");
        }
    }
}
