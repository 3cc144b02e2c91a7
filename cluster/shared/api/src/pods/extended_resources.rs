//! Extended resources that are backed by DRA: containers request devices of a DeviceClass like those of a device plugin,
//! and the scheduler creates one ResourceClaim for the pod.

use k8s_openapi::api::core::v1::{Pod, PodExtendedResourceClaimStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// Prefix of the resource name that every DeviceClass has; the name of the class follows.
pub const CLASS_PREFIX: &str = "deviceclass.resource.kubernetes.io/";
/// Annotation with the value `true` on the claim for the extended resources of a pod.
pub const CLAIM_ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";

/// Maximum length of [`claim_prefix`]: with a suffix of 10 characters, the name is still a valid label value.
const MAX_PREFIX_LENGTH: usize = 53;

/// Returns whether a DeviceClass can provide a resource of this name.
pub fn is_device_resource(name: &str) -> bool {
    name.starts_with(CLASS_PREFIX) || (name.contains('/') && !name.contains("kubernetes.io/"))
}

/// Returns the start of the name of a pod's claim.
pub fn claim_prefix(pod_name: &str) -> String {
    pod_name.chars().chain("-extended-resources-".chars()).take(MAX_PREFIX_LENGTH).collect()
}

/// Returns the uid of the pod for whose extended resources a claim with this metadata was created.
pub fn owner_uid(claim: &ObjectMeta) -> Option<&str> {
    claim.annotations.as_ref()?.get(CLAIM_ANNOTATION).filter(|value| *value == "true")?;
    let owner = claim.owner_references.as_ref()?.iter().find(|owner| owner.controller == Some(true))?;
    (owner.kind == "Pod" && owner.api_version == "v1").then_some(owner.uid.as_str())
}

/// Returns `status.extendedResourceClaimStatus`.
pub fn claim_status(pod: &Pod) -> Option<&PodExtendedResourceClaimStatus> {
    pod.status.as_ref()?.extended_resource_claim_status.as_ref()
}
