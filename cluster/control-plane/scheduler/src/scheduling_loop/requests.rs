//! API requests that execute decisions.

use crate::{extenders::ExtenderError, preemption, state::storage::VolumeStep};
use client::{ObjectKey, Requests};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        core::v1::{Binding, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod},
        resource::v1::{ResourceClaim, ResourceClaimConsumerReference},
        scheduling::v1alpha2::PodGroup,
    },
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
};
use kube::{
    ResourceExt,
    api::{DeleteParams, ObjectMeta, Patch, Preconditions},
};
use rules::resource_claims::{FINALIZER, allocation, has_finalizer};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::timeout;

/// Timeout of one API request of a binding. The watch then shows whether the request was applied.
const BINDING_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error("{}", client::error_message(.0))]
    Api(#[from] kube::Error),
    #[error(transparent)]
    Extender(#[from] ExtenderError),
    #[error("request to the API server timed out after {} s", BINDING_TIMEOUT.as_secs())]
    Timeout(#[from] tokio::time::error::Elapsed),
    #[error("pod {0} is bound already and keeps its devices")]
    Bound(String),
}

impl BindError {
    /// Returns whether the request was certainly not applied.
    pub fn is_refusal(&self) -> bool {
        matches!(self, BindError::Api(kube::Error::Api(status)) if status.code < 500)
            || matches!(self, BindError::Bound(_))
    }
}

pub(super) async fn execute_volume_steps(
    client: &kube::Client,
    steps: &[VolumeStep],
) -> Result<(), BindError> {
    for step in steps {
        match step {
            VolumeStep::Bind(volume) => {
                let api = Requests::<PersistentVolume>::new(client, None);
                timeout(BINDING_TIMEOUT, api.replace(volume)).await??;
            }
            VolumeStep::Provision(claim) => {
                let api = Requests::<PersistentVolumeClaim>::for_object(client, claim);
                timeout(BINDING_TIMEOUT, api.replace(claim)).await??;
            }
        }
    }
    Ok(())
}

pub(super) async fn create_binding(client: &kube::Client, pod: &Pod, node: &str) -> Result<(), BindError> {
    let target = ObjectReference {
        api_version: Some("v1".into()),
        kind: Some("Node".into()),
        name: Some(node.to_owned()),
        ..ObjectReference::default()
    };
    let metadata = ObjectMeta {
        name: pod.metadata.name.clone(),
        namespace: pod.metadata.namespace.clone(),
        uid: pod.metadata.uid.clone(),
        ..ObjectMeta::default()
    };
    let binding = Binding { metadata, target };
    let name = pod.metadata.name.as_deref().unwrap_or("");
    let api = Requests::for_object(client, pod);
    let request = api.create_subresource("binding", name, &binding);
    timeout(BINDING_TIMEOUT, request).await??;
    Ok(())
}

pub(super) async fn patch_status(client: &kube::Client, pod: &Pod, status: Value) -> Result<(), BindError> {
    let patch = Patch::Strategic(json!({ "metadata": { "uid": pod.metadata.uid }, "status": status }));
    timeout(BINDING_TIMEOUT, Requests::for_object(client, pod).patch_status(&pod.name_any(), &patch))
        .await??;
    Ok(())
}

pub(super) async fn patch_group_status(
    client: &kube::Client,
    group: &PodGroup,
    condition: Condition,
) -> Result<(), BindError> {
    let api = Requests::for_object(client, group);
    // The report of a failure must not overwrite that of a later success.
    let version = group.resource_version().filter(|_| condition.status == "False");
    let mut patch = json!({ "metadata": { "uid": group.uid() }, "status": { "conditions": [condition] } });
    if let Some(version) = version {
        patch["metadata"]["resourceVersion"] = version.into();
    }
    timeout(BINDING_TIMEOUT, api.patch_status(&group.name_any(), &Patch::Strategic(patch))).await??;
    Ok(())
}

/// Sets the condition `DisruptionTarget` on a victim of preemption, and deletes it with its grace period.
pub(super) async fn delete_victim(
    client: &kube::Client,
    victim: &Pod,
    scheduler: &str,
) -> Result<(), BindError> {
    let message = format!("{scheduler}: preempting to accommodate a higher priority pod");
    let condition = json!({ "type": "DisruptionTarget", "status": "True", "reason": preemption::REASON, "message": message,
        "observedGeneration": victim.metadata.generation, "lastTransitionTime": Time(Timestamp::now()) });
    let preconditions = Some(Preconditions { uid: victim.metadata.uid.clone(), resource_version: None });
    let params = DeleteParams { preconditions, ..DeleteParams::default() };
    let deleted = async {
        patch_status(client, victim, json!({ "conditions": [condition] })).await?;
        timeout(BINDING_TIMEOUT, Requests::for_object(client, victim).delete(&victim.name_any(), &params))
            .await??;
        Ok(())
    };
    match deleted.await {
        Err(BindError::Api(kube::Error::Api(status))) if status.code == 404 => Ok(()),
        result => result,
    }
}

/// Completes a new allocation with what a deterministic decision cannot contain: its time, and the IDs of shares.
pub(super) fn complete_allocation(claim: &mut ResourceClaim) {
    let Some(allocation) = claim.status.as_mut().and_then(|status| status.allocation.as_mut()) else {
        return;
    };
    allocation.allocation_timestamp = Some(Time(Timestamp::now()));
    let devices = allocation.devices.iter_mut().flat_map(|devices| devices.results.iter_mut().flatten());
    devices
        .filter_map(|device| device.share_id.as_mut())
        .for_each(|id| *id = uuid::Uuid::new_v4().to_string());
}

/// Checks that a pod has no node. A binding whose request has timed out may have been applied.
pub(super) async fn check_unbound(
    client: &kube::Client,
    namespace: &str,
    consumer: &ResourceClaimConsumerReference,
) -> Result<(), BindError> {
    let api = Requests::<Pod>::new(client, Some(namespace));
    let pod = timeout(BINDING_TIMEOUT, api.get(&consumer.name)).await??;
    let node = pod
        .filter(|pod| pod.metadata.uid.as_ref() == Some(&consumer.uid))
        .and_then(|pod| pod.spec?.node_name);
    if node.is_some_and(|name| !name.is_empty()) {
        Err(BindError::Bound(consumer.name.clone()))
    } else {
        Ok(())
    }
}

/// Creates a claim with the finalizer, and without its status.
pub(super) async fn create_claim(
    client: &kube::Client,
    claim: &ResourceClaim,
) -> Result<ResourceClaim, BindError> {
    let api = Requests::for_object(client, claim);
    let mut new = ResourceClaim { status: None, ..claim.clone() };
    new.finalizers_mut().push(FINALIZER.to_owned());
    Ok(timeout(BINDING_TIMEOUT, api.create(&new)).await??)
}

/// Deletes a claim unless it has changed. Returns its last known state. A controller removes its finalizer.
pub(super) async fn delete_claim(
    client: &kube::Client,
    claim: ResourceClaim,
) -> Result<ResourceClaim, BindError> {
    let api = Requests::for_object(client, &claim);
    let preconditions = Some(Preconditions { uid: claim.uid(), resource_version: claim.resource_version() });
    let params = DeleteParams { preconditions, ..DeleteParams::default() };
    let deleted = timeout(BINDING_TIMEOUT, api.delete(&claim.name_any(), &params)).await??;
    Ok(deleted.unwrap_or(claim))
}

/// Writes the status of a claim. An allocated one gets the finalizer first.
pub(super) async fn write_claim(
    client: &kube::Client,
    mut claim: ResourceClaim,
) -> Result<ResourceClaim, BindError> {
    let api = Requests::for_object(client, &claim);
    if allocation(&claim).is_some() && !has_finalizer(&claim) {
        claim.finalizers_mut().push(FINALIZER.to_owned());
        claim.metadata = timeout(BINDING_TIMEOUT, api.replace(&claim)).await??.metadata;
    }
    Ok(timeout(BINDING_TIMEOUT, api.replace_status(&claim)).await??)
}

/// Returns the claim as it is after a write that may have been applied despite its error: its devices must not be given to
/// another claim before that is known. `None` if the write was refused, or the claim is deleted.
pub(super) async fn read_after_failure(
    client: &kube::Client,
    key: &ObjectKey,
    error: &BindError,
) -> Option<ResourceClaim> {
    if error.is_refusal() {
        return None;
    }
    let api = Requests::<ResourceClaim>::new(client, Some(&key.namespace));
    loop {
        // The write may still be on its way to a quorum.
        tokio::time::sleep(BINDING_TIMEOUT).await;
        if let Ok(Ok(claim)) = timeout(BINDING_TIMEOUT, api.get(&key.name)).await {
            return claim;
        }
    }
}
