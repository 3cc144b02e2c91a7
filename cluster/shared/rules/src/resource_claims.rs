//! Rules of dynamic resource allocation (DRA) that scheduler, controllers and agents share.

use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceRequestAllocationResult, DeviceTaint, DeviceToleration, ResourceClaim,
    ResourceClaimConsumerReference,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// Finalizer of allocated claims.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// Maximum number of pods that share a claim.
pub const MAX_CONSUMERS: usize = 256;

/// The claim for a `resourceClaimTemplateName` does not exist yet.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("pod \"{0}\": ResourceClaim not created yet")]
pub struct NotCreated(String);

/// Returns the entries of a pod's `spec.resourceClaims`.
pub fn entries(pod: &Pod) -> &[PodResourceClaim] {
    pod.spec.as_ref().and_then(|spec| spec.resource_claims.as_deref()).unwrap_or_default()
}

/// Returns the name of the claim for an entry; `None` if the pod's status says that none is needed.
///
/// # Errors
/// The claim was not created yet.
pub fn claim_name<'a>(pod: &'a Pod, entry: &'a PodResourceClaim) -> Result<Option<&'a str>, NotCreated> {
    if let Some(name) = &entry.resource_claim_name {
        return Ok(Some(name));
    }
    let mut statuses = pod.status.iter().flat_map(|status| status.resource_claim_statuses.iter().flatten());
    let status = statuses.find(|status| status.name == entry.name);
    let not_created = || NotCreated(qualified_name(&pod.metadata));
    status.map(|status| status.resource_claim_name.as_deref()).ok_or_else(not_created)
}

/// Returns the known names of a pod's claims.
pub fn claim_names(pod: &Pod) -> impl Iterator<Item = &str> {
    entries(pod).iter().filter_map(|entry| claim_name(pod, entry).ok().flatten())
}

/// Checks that a claim from a template was created for this pod.
///
/// # Errors
/// The message of Kubernetes.
pub fn check_owner(pod: &Pod, entry: &PodResourceClaim, claim: &ResourceClaim) -> Result<(), String> {
    let mut owners = claim.metadata.owner_references.iter().flatten();
    if entry.resource_claim_name.is_some()
        || owners.any(|owner| owner.controller == Some(true) && Some(&owner.uid) == pod.metadata.uid.as_ref())
    {
        return Ok(());
    }
    let claim = qualified_name(&claim.metadata);
    let pod = qualified_name(&pod.metadata);
    Err(format!("ResourceClaim {claim} was not created for pod {pod} (pod is not owner)"))
}

/// Returns `NAMESPACE/NAME`.
fn qualified_name(metadata: &ObjectMeta) -> String {
    let parts = [&metadata.namespace, &metadata.name];
    parts.into_iter().filter_map(Option::as_deref).collect::<Vec<_>>().join("/")
}

pub fn allocation(claim: &ResourceClaim) -> Option<&AllocationResult> {
    claim.status.as_ref()?.allocation.as_ref()
}

/// Returns the allocated devices of a claim.
pub fn allocated_devices(claim: &ResourceClaim) -> &[DeviceRequestAllocationResult] {
    allocation(claim)
        .and_then(|allocation| allocation.devices.as_ref()?.results.as_deref())
        .unwrap_or_default()
}

/// Returns `status.reservedFor`.
pub fn consumers(claim: &ResourceClaim) -> &[ResourceClaimConsumerReference] {
    claim.status.as_ref().and_then(|status| status.reserved_for.as_deref()).unwrap_or_default()
}

pub fn is_reserved_for(claim: &ResourceClaim, pod: &Pod) -> bool {
    consumers(claim).iter().any(|consumer| Some(&consumer.uid) == pod.metadata.uid.as_ref())
}

/// Adds a pod to `status.reservedFor`.
pub fn reserve(claim: &mut ResourceClaim, pod: &Pod) {
    claim.status.get_or_insert_default().reserved_for.get_or_insert_default().push(
        ResourceClaimConsumerReference {
            api_group: None,
            resource: "pods".to_owned(),
            name: pod.metadata.name.clone().unwrap_or_default(),
            uid: pod.metadata.uid.clone().unwrap_or_default(),
        },
    );
}

pub fn has_finalizer(claim: &ResourceClaim) -> bool {
    claim.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == FINALIZER)
}

/// Returns whether `request`, which may be `REQUEST/SUBREQUEST`, is meant by a reference to a request or subrequest.
pub fn is_request(reference: &str, request: &str) -> bool {
    reference == request || request.split_once('/').is_some_and(|(parent, _)| parent == reference)
}

pub fn tolerates(toleration: &DeviceToleration, taint: &DeviceTaint) -> bool {
    let matches = |given: &Option<String>, actual: &str| {
        given.as_deref().is_none_or(|given| given.is_empty() || given == actual)
    };
    let has_value = toleration.value.as_deref().unwrap_or("") == taint.value.as_deref().unwrap_or("");
    matches(&toleration.effect, &taint.effect)
        && matches(&toleration.key, &taint.key)
        && (has_value || toleration.operator.as_deref() == Some("Exists"))
}
