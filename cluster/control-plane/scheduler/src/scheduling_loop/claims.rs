//! Writes of ResourceClaims: they are assumed at once, executed by a task, and replaced with their results.

use super::requests::{self, BindError};
use crate::{
    devices::{DeviceObjects, extended::ClassResources},
    metrics::FrameworkMetrics,
    state::{ClusterState, pod_info::PodInfo},
};
use api::pods::extended_resources::{claim_status, owner_uid};
use client::{Cache, ObjectKey};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimConsumerReference};
use rules::resource_claims::{allocation, consumers};
use serde_json::{Value, json};

/// Each claim with the result of its write.
pub type Written = Vec<(ObjectKey, Option<ResourceClaim>)>;

/// Claims to write, each with the pods that lose their reservation.
pub struct ClaimWrites(Vec<(ResourceClaim, Vec<ResourceClaimConsumerReference>)>);

impl ClaimWrites {
    pub fn assume(claims: Vec<ResourceClaim>, objects: &mut DeviceObjects) -> Self {
        let assume = |mut claim: ResourceClaim| {
            let old = objects.claim(&ObjectKey::from_object(&claim));
            if old.and_then(allocation).is_none() {
                requests::complete_allocation(&mut claim);
            }
            let before = old.map(consumers).unwrap_or_default();
            let leaving = before.iter().filter(|own| !consumers(&claim).contains(own)).cloned().collect();
            objects.assume(&claim);
            (claim, leaving)
        };
        Self(claims.into_iter().map(assume).collect())
    }

    /// Writes the claims in their order, until one write fails.
    pub async fn execute(
        self,
        client: &kube::Client,
        metrics: &FrameworkMetrics,
    ) -> (Written, Result<(), BindError>) {
        let mut written: Written =
            self.0.iter().map(|(claim, _)| (ObjectKey::from_object(claim), None)).collect();
        for (index, (claim, leaving)) in self.0.into_iter().enumerate() {
            match write(client, metrics, claim, &leaving).await {
                Ok(claim) => written[index].1 = Some(claim),
                Err(error) => {
                    written[index].1 = requests::read_after_failure(client, &written[index].0, &error).await;
                    return (written, Err(error));
                }
            }
        }
        (written, Ok(()))
    }
}

async fn write(
    client: &kube::Client,
    metrics: &FrameworkMetrics,
    mut claim: ResourceClaim,
    leaving: &[ResourceClaimConsumerReference],
) -> Result<ResourceClaim, BindError> {
    for consumer in leaving {
        requests::check_unbound(client, claim.metadata.namespace.as_deref().unwrap_or(""), consumer).await?;
    }
    if claim.metadata.uid.is_none() {
        let created = requests::create_claim(client, &claim).await;
        metrics.observe_claim_creation(created.is_ok());
        claim = ResourceClaim { status: claim.status, ..created? };
    }
    let claim = requests::write_claim(client, claim).await?;
    match owner_uid(&claim.metadata) {
        Some(_) if allocation(&claim).is_none() => requests::delete_claim(client, claim).await,
        _ => Ok(claim),
    }
}

/// Replaces assumed claims with the results of their writes.
pub(super) fn finish(written: &Written, objects: &mut DeviceObjects, cache: &Cache<ResourceClaim>) {
    for (key, claim) in written {
        // The watch may not have shown a new claim yet, or has shown its deletion already. The cache can tell.
        if let Some(claim) = claim.as_ref().filter(|_| objects.claim(key).is_none()) {
            cache.record_write(claim.clone());
            objects.set_claim(key, cache.get(&key.namespace, &key.name));
        }
        objects.finish_write(key, claim.clone());
    }
}

/// Returns the patch of the pod's status that has to precede its binding: it names the claim for its extended resources,
/// or removes the name that an earlier attempt may have written.
pub(super) fn status_patch(pod: &PodInfo, node: &str, cluster: &ClusterState) -> Option<Value> {
    let key = pod.extended_claim.as_ref()?;
    let resources = ClassResources::new(&pod.pod, &cluster.devices);
    if resources.is_empty() && claim_status(&pod.pod).is_none() {
        return None;
    }
    let node = cluster.nodes.object(cluster.nodes.registered_id(node)?);
    let status = cluster.devices.claim(key).and_then(|_| resources.status(key, node));
    Some(json!({ "extendedResourceClaimStatus": status }))
}
