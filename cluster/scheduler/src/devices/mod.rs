//! Dynamic resource allocation (DRA): filters nodes by a pod's ResourceClaims, and allocates devices on the selected node.
//!
//! `inventory` has the devices and claims of the cluster; `request` matches one request against one device; `allocator`
//! searches devices for all requests; `result` builds the status of a claim; `binding_conditions` waits for drivers;
//! `budget` limits the work.

mod allocator;
pub(crate) mod binding_conditions;
mod budget;
mod inventory;
mod request;
mod result;
#[cfg(test)]
mod tests;

pub(crate) use inventory::DeviceObjects;

use crate::reason::DeviceProblem;
use allocator::Candidate;
use budget::Budget;
use client::{
    ObjectKey,
    resource_claims::{
        MAX_CONSUMERS, allocation, check_owner, claim_name, consumers, entries, is_reserved_for, reserve,
    },
};
use inventory::{Pool, selects};
use k8s_openapi::api::{
    core::v1::{Node, Pod},
    resource::v1::ResourceClaim,
};
use request::Request;
use std::{cell::OnceCell, collections::HashMap};

/// ResourceClaims of a pod.
#[derive(Default)]
pub(crate) struct PodDevices<'a> {
    claims: Vec<&'a ResourceClaim>,
    /// Requests of the claims that are not allocated, each with its alternatives.
    requests: Vec<Vec<Request<'a>>>,
    /// Pools by their only node; the others have the empty name.
    pools: HashMap<String, Vec<Pool<'a>>>,
    budget: Budget,
    /// First error of a selector. It keeps the pod off all nodes, so that the mistake is noticed.
    pub error: OnceCell<String>,
}

impl<'a> PodDevices<'a> {
    /// Collects the pod's claims.
    ///
    /// # Errors
    /// The reason why the pod cannot run on any node.
    pub fn new(pod: &Pod, objects: &'a DeviceObjects) -> Result<Self, String> {
        let claims = usable_claims(pod, objects)?;
        let unallocated: Vec<_> =
            claims.iter().copied().filter(|claim| allocation(claim).is_none()).collect();
        let mut devices = PodDevices { claims, ..PodDevices::default() };
        for claim in unallocated {
            for request in claim.spec.devices.iter().flat_map(|devices| devices.requests.iter().flatten()) {
                devices.requests.push(Request::alternatives(claim, request, objects, &devices.budget)?);
            }
        }
        if !devices.requests.is_empty() {
            for pool in objects.pools() {
                devices.pools.entry(pool.node().unwrap_or("").to_owned()).or_default().push(pool);
            }
        }
        Ok(devices)
    }

    /// Finds devices on the node.
    ///
    /// # Errors
    /// The reason why the claims exclude the node.
    pub fn find(&self, node: &Node) -> Result<NodeDevices<'_>, DeviceProblem> {
        if !self.claims.iter().all(|claim| is_accessible(claim, node)) {
            return Err(DeviceProblem::Inaccessible);
        }
        if self.requests.is_empty() {
            return Ok(NodeDevices { pod: self, chosen: Vec::new() });
        }
        let (mut devices, mut is_complete) = (Vec::new(), true);
        for pool in [node.metadata.name.as_deref().unwrap_or("-"), ""]
            .iter()
            .filter_map(|name| self.pools.get(*name))
            .flatten()
        {
            let accessible: Vec<_> =
                pool.devices().filter(|device| device.is_accessible_from(node)).collect();
            if accessible.is_empty() || pool.is_complete() {
                devices.extend(accessible)
            } else {
                is_complete = false
            }
        }
        // Devices that are ready at once come first.
        devices.sort_by_key(|published| published.device.binding_conditions.is_some());
        self.budget.add_node();
        match allocator::allocate(&self.requests, &devices, is_complete, &self.budget) {
            Ok(Some(chosen)) => return Ok(NodeDevices { pod: self, chosen }),
            Ok(None) if self.budget.is_used_up() => return Err(DeviceProblem::TimedOut),
            Ok(None) => {}
            Err(error) => drop(self.error.set(error)),
        }
        Err(DeviceProblem::Unavailable)
    }

    /// Returns a [`released`] claim whose allocation excludes one of the nodes.
    pub fn deallocation(&self, pod: &Pod, nodes: &[&Node]) -> Option<ResourceClaim> {
        let excluding =
            self.claims.iter().filter(|claim| nodes.iter().any(|node| !is_accessible(claim, node)));
        excluding.filter_map(|claim| released(claim, pod)).next()
    }
}

/// Devices for a pod on one node.
pub(crate) struct NodeDevices<'a> {
    pod: &'a PodDevices<'a>,
    chosen: Vec<Candidate<'a>>,
}

impl NodeDevices<'_> {
    /// Returns the number of preferred subrequests that the node cannot satisfy.
    pub fn skipped_alternatives(&self) -> i64 {
        let is_chosen =
            |request: &Request<'_>| self.chosen.iter().any(|device| std::ptr::eq(device.request, request));
        self.pod
            .requests
            .iter()
            .filter_map(|alternatives| alternatives.iter().position(is_chosen))
            .sum::<usize>() as i64
    }

    /// Returns the claims that have to be written before the pod is bound: allocated, and reserved for it.
    pub fn reservations(&self, pod: &Pod, node: &str) -> Vec<ResourceClaim> {
        let reserved = |claim: &&ResourceClaim| {
            let mut changed = ResourceClaim::clone(claim);
            changed
                .status
                .get_or_insert_default()
                .allocation
                .get_or_insert_with(|| result::allocation(claim, &self.chosen, node));
            reserve(&mut changed, pod);
            changed
        };
        self.pod.claims.iter().filter(|claim| !is_reserved_for(claim, pod)).map(reserved).collect()
    }
}

/// Returns the claim without this pod, and without its allocation if no other pod uses it; `None` if nothing changes.
pub(crate) fn released(claim: &ResourceClaim, pod: &Pod) -> Option<ResourceClaim> {
    let mut status = claim.status.clone()?;
    let others = status.reserved_for.get_or_insert_default();
    others.retain(|consumer| Some(&consumer.uid) != pod.metadata.uid.as_ref());
    let status = Some(if others.is_empty() { Default::default() } else { status });
    (status != claim.status).then(|| ResourceClaim { status, ..claim.clone() })
}

fn is_accessible(claim: &ResourceClaim, node: &Node) -> bool {
    selects(allocation(claim).and_then(|allocation| allocation.node_selector.as_ref()), node)
}

fn usable_claims<'a>(pod: &Pod, objects: &'a DeviceObjects) -> Result<Vec<&'a ResourceClaim>, String> {
    let mut claims: Vec<&ResourceClaim> = Vec::new();
    for entry in entries(pod) {
        let Some(name) = claim_name(pod, entry).map_err(|error| error.to_string())? else { continue };
        let key = ObjectKey::new(pod.metadata.namespace.as_deref().unwrap_or(""), name);
        let claim = objects.claim(&key).ok_or_else(|| format!("could not find ResourceClaim \"{key}\""))?;
        if claim.metadata.deletion_timestamp.is_some() {
            return Err(format!("resourceclaim {name:?} is being deleted"));
        }
        check_owner(pod, entry, claim)?;
        if consumers(claim).len() >= MAX_CONSUMERS && !is_reserved_for(claim, pod) {
            return Err("resourceclaim in use".to_owned());
        }
        // The pod would be evicted at once, and so would each of its replacements.
        if !consumers(claim).is_empty() && !is_reserved_for(claim, pod) && objects.has_no_execute_taint(claim)
        {
            return Err(format!("resourceclaim {name:?} has a device with a NoExecute taint"));
        }
        if !claims.iter().any(|other| std::ptr::eq(*other, claim)) {
            claims.push(claim);
        }
    }
    Ok(claims)
}
