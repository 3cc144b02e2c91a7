//! Binding conditions: a pod is bound only when the drivers report that its devices are ready, for example attached.

use super::DeviceObjects;
use client::ObjectKey;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{core::v1::Pod, resource::v1::ResourceClaim};
use rules::resource_claims::{allocated_devices, allocation, claim_names};

/// Time after which devices that are not ready are deallocated.
const TIMEOUT: SignedDuration = SignedDuration::from_mins(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Readiness {
    Ready,
    Pending,
    Failed,
}

/// Returns the claim of the pod that is least ready. `extended` is the one for its extended resources.
pub(crate) fn least_ready<'a>(
    pod: &Pod,
    extended: Option<&'a ResourceClaim>,
    objects: &'a DeviceObjects,
    now: Timestamp,
) -> Option<(Readiness, &'a ResourceClaim)> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or("");
    let claims = claim_names(pod).filter_map(|name| objects.claim(&ObjectKey::new(namespace, name)));
    claims.chain(extended).map(|claim| (readiness(claim, now), claim)).max_by_key(|(readiness, _)| *readiness)
}

fn readiness(claim: &ResourceClaim, now: Timestamp) -> Readiness {
    let allocated_at = allocation(claim).and_then(|allocation| allocation.allocation_timestamp.as_ref());
    let is_late = allocated_at.is_some_and(|at| now.duration_since(at.0) > TIMEOUT);
    let of_devices = allocated_devices(claim).iter().map(|device| {
        let is_true = |name: &String| {
            let statuses = claim.status.iter().flat_map(|status| status.devices.iter().flatten());
            let own = statuses.filter(|s| {
                (&s.driver, &s.pool, &s.device) == (&device.driver, &device.pool, &device.device)
            });
            own.flat_map(|status| status.conditions.iter().flatten())
                .any(|c| c.type_ == *name && c.status == "True")
        };
        match device.binding_conditions.iter().flatten().all(is_true) {
            _ if device.binding_failure_conditions.iter().flatten().any(is_true) => Readiness::Failed,
            true => Readiness::Ready,
            false if is_late => Readiness::Failed,
            false => Readiness::Pending,
        }
    });
    of_devices.max().unwrap_or(Readiness::Ready)
}
