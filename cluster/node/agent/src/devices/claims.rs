//! Preparation of a pod's ResourceClaims by their drivers.

use std::sync::Arc;

use api::pods::extended_resources::claim_status;
use client::Api;
use k8s_openapi::api::core::v1::{ContainerExtendedResourceRequest, Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::ResourceClaim;
use rules::resource_claims::{
    allocated_devices, check_owner, claim_name, entries, is_request, is_reserved_for,
};

use super::allocation::requests;
use super::checkpoint::{Checkpoint, PreparedClaim};
use super::dra_drivers::DraDrivers;
use super::messages::Claim;
use crate::common::keyed_lock::KeyedLock;
use crate::pod::spec;

pub struct ClaimManager {
    pub client: kube::Client,
    pub drivers: Arc<DraDrivers>,
    pub checkpoint: Arc<Checkpoint>,
    /// By the uid of the claim.
    pub locks: KeyedLock,
}

impl ClaimManager {
    /// Prepares all claims of a pod. After a reboot, this needs no API server.
    pub async fn prepare(&self, pod: &Pod) -> Result<(), String> {
        let extended = self.extended_claim(pod).map(|(name, _)| PodResourceClaim {
            resource_claim_name: Some(name),
            ..PodResourceClaim::default()
        });
        for entry in entries(pod).iter().chain(&extended) {
            let known = self
                .checkpoint
                .state()
                .claims_of(spec::uid(pod))
                .find(|held| held.entry == entry.name)
                .cloned();
            let Some(mut held) = (if known.is_some() { known } else { self.read(pod, entry).await? }) else {
                continue;
            };
            let _lock = self.locks.lock(held.claim.uid.clone()).await;
            self.check_predecessor(&held.claim)?;
            // Otherwise the pod could not be deleted until the driver is installed.
            held.devices.keys().try_for_each(|driver| self.drivers.check(driver))?;
            self.record(held.clone()).await?;
            for (driver, devices) in &mut held.devices {
                *devices = self.drivers.prepare(driver, &held.claim).await?;
            }
            self.record(held).await?;
        }
        Ok(())
    }

    /// Returns whether a claim provides this extended resource of a pod, and not the node.
    pub fn provides(&self, pod: &Pod, resource: &str) -> bool {
        self.extended_claim(pod)
            .is_some_and(|(_, mappings)| mappings.iter().any(|own| own.resource_name == resource))
    }

    /// Returns the name of the claim for the pod's extended resources, and the requests of each container in it.
    fn extended_claim(&self, pod: &Pod) -> Option<(String, Vec<ContainerExtendedResourceRequest>)> {
        let state = self.checkpoint.state();
        let held = state.claims_of(spec::uid(pod)).find(|held| held.entry.is_empty());
        held.map(|held| (held.claim.name.clone(), held.mappings.clone())).or_else(|| {
            claim_status(pod)
                .map(|status| (status.resource_claim_name.clone(), status.request_mappings.clone()))
        })
    }

    /// Reads a claim and checks that the pod may use it. `None`: the entry needs no claim.
    async fn read(&self, pod: &Pod, entry: &PodResourceClaim) -> Result<Option<PreparedClaim>, String> {
        let namespace = spec::namespace(pod);
        let mut newer = None;
        if claim_name(pod, entry).is_err() {
            // Workers do not follow the status of their pod.
            let pods = Api::<Pod>::namespaced(self.client.clone(), namespace);
            newer = Some(pods.get(spec::name(pod)).await.map_err(|error| format!("fetch the pod: {error}"))?);
        }
        let name = claim_name(newer.as_ref().unwrap_or(pod), entry).map_err(|error| error.to_string())?;
        let Some(name) = name else { return Ok(None) };
        let claim = Api::<ResourceClaim>::namespaced(self.client.clone(), namespace).get_opt(name).await;
        let claim = claim.map_err(|error| format!("fetch ResourceClaim {name}: {error}"))?;
        let claim = claim.ok_or_else(|| format!("ResourceClaim {name} not found"))?;
        check_owner(pod, entry, &claim)?;
        let uid = claim.metadata.uid.clone().unwrap_or_default();
        if !is_reserved_for(&claim, pod) {
            return Err(format!(
                "pod {} ({}) is not allowed to use ResourceClaim {name} ({uid})",
                spec::name(pod),
                spec::uid(pod)
            ));
        }
        let extended = claim_status(pod).filter(|_| entry.name.is_empty());
        let mappings = extended.map(|status| status.request_mappings.clone()).unwrap_or_default();
        check_counts(pod, &mappings, &claim).map_err(|lack| format!("ResourceClaim {name} {lack}"))?;
        Ok(Some(PreparedClaim {
            mappings,
            pod_uid: spec::uid(pod).to_owned(),
            entry: entry.name.clone(),
            claim: Claim { namespace: namespace.to_owned(), uid, name: name.to_owned() },
            devices: allocated_devices(&claim)
                .iter()
                .map(|device| (device.driver.clone(), Vec::new()))
                .collect(),
        }))
    }

    /// Checks that a deleted claim of the same name is not prepared any more.
    fn check_predecessor(&self, new: &Claim) -> Result<(), String> {
        let state = self.checkpoint.state();
        let mut claims = state.claims.iter().map(|held| &held.claim);
        match claims.find(|old| old.namespace == new.namespace && old.name == new.name && old.uid != new.uid)
        {
            Some(Claim { name, uid, .. }) => Err(format!(
                "old ResourceClaim with same name {name} and different UID {uid} still exists (previous pod force-deleted?!)"
            )),
            None => Ok(()),
        }
    }

    async fn record(&self, new: PreparedClaim) -> Result<(), String> {
        self.checkpoint
            .update(move |state| {
                state.claims.retain(|held| held.pod_uid != new.pod_uid || held.entry != new.entry);
                state.claims.push(new);
            })
            .await
    }

    /// Unprepares the claims of a pod, unless other pods of this node use them.
    pub async fn release(&self, uid: &str) -> Result<(), String> {
        let claims: Vec<PreparedClaim> = self.checkpoint.state().claims_of(uid).cloned().collect();
        for held in claims {
            let _lock = self.locks.lock(held.claim.uid.clone()).await;
            if self.checkpoint.state().claims.iter().all(|other| other.claim != held.claim || *other == held)
            {
                for driver in held.devices.keys() {
                    self.drivers.unprepare(driver, &held.claim).await?;
                }
            }
            self.checkpoint.update(move |state| state.claims.retain(|other| *other != held)).await?;
        }
        Ok(())
    }
}

/// Checks that a claim has the devices of all containers, for each extended resource that it provides.
fn check_counts(
    pod: &Pod,
    mappings: &[ContainerExtendedResourceRequest],
    claim: &ResourceClaim,
) -> Result<(), String> {
    for (_, container) in spec::all_containers(pod) {
        for (resource, wanted) in requests(&container) {
            let of_resource = || mappings.iter().filter(|own| own.resource_name == resource);
            let is_own = |request: &str| {
                of_resource()
                    .any(|own| own.container_name == container.name && is_request(&own.request_name, request))
            };
            let count = allocated_devices(claim).iter().filter(|device| is_own(&device.request)).count();
            if count < wanted && of_resource().next().is_some() {
                return Err(format!(
                    "has {count} of the {wanted} {resource} that container {} requests",
                    container.name
                ));
            }
        }
    }
    Ok(())
}
