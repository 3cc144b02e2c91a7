//! A claim gets a volume only while a pod uses it. Any tenant can select a node for a claim, and would take the node's space
//! without running anything.
//!
//! Such a claim keeps its node, because its pod may follow and bypass the scheduler. It is marked as refused meanwhile, so
//! that its size is not promised.

use crate::{
    caches::{BY_CLAIM, claim_key},
    common::{
        api_errors::ignore_not_found,
        objects::{api_in, name, namespace},
        pods::is_terminal,
    },
    context::ControllerContext,
    controller::{Keys, pod_keys},
};
use client::{Api, ObjectKey};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::{ResourceExt, api::PostParams};
use rules::volumes::{PROVISIONING_FAILURE, annotate, claims_of};

const NO_POD: &str = "no pod uses the claim";

/// Returns the keys of the claims of changed pods.
pub(super) fn keys(context: &ControllerContext) -> Keys {
    pod_keys(&context.caches.pods, |change| {
        let pod = change.latest();
        let claims = claims_of(pod).filter(|_| change.new.is_some() && !is_terminal(pod));
        claims.map(|claim| ObjectKey::new(namespace(&pod.metadata), claim)).collect::<Vec<_>>()
    })
}

/// Returns whether the volume of a claim with a selected node may be created. Otherwise adds or removes its mark, which
/// causes another reconciliation.
pub(super) async fn confirm(
    context: &ControllerContext,
    claim: &PersistentVolumeClaim,
) -> Result<bool, kube::Error> {
    let (namespace, name) = (namespace(&claim.metadata), name(&claim.metadata));
    let is_used = context
        .caches
        .pods
        .by_index(BY_CLAIM, &claim_key(namespace, name))
        .iter()
        .any(|pod| !is_terminal(pod));
    let mut changed = claim.clone();
    match (is_used, claim.annotations().contains_key(PROVISIONING_FAILURE)) {
        (true, false) => return Ok(true),
        (false, true) => return Ok(false),
        (true, true) => drop(changed.annotations_mut().remove(PROVISIONING_FAILURE)),
        (false, false) => annotate(&mut changed.metadata, PROVISIONING_FAILURE, NO_POD),
    }
    let api: Api<PersistentVolumeClaim> = api_in(&context.client, namespace);
    if let Some(written) = ignore_not_found(api.replace(name, &PostParams::default(), &changed).await)? {
        context.caches.claims.record_write(written);
    }
    Ok(false)
}
