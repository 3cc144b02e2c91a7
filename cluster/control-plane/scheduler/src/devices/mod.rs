//! Dynamic resource allocation (DRA): filters nodes by a pod's ResourceClaims, and allocates devices on the selected node.
//!
//! `inventory` has the devices and claims of the cluster; `request` matches one request against one device; `allocator`
//! searches devices for all requests; `result` builds the status of a claim; `binding_conditions` waits for drivers;
//! `budget` limits the work; `extended` builds the claim for extended resources.

mod allocator;
pub(crate) mod binding_conditions;
mod budget;
pub(crate) mod extended;
mod inventory;
mod request;
mod result;
#[cfg(test)]
mod tests;

pub(crate) use inventory::DeviceObjects;

use crate::reason::DeviceProblem;
use allocator::Candidate;
use budget::Budget;
use client::ObjectKey;
use extended::ClassResources;
use inventory::{Pool, selects};
use k8s_openapi::api::{
    core::v1::{Node, Pod},
    resource::v1::ResourceClaim,
};
use request::Request;
use rules::resource_claims::{
    MAX_CONSUMERS, allocation, check_owner, claim_name, consumers, entries, is_reserved_for, reserve,
};
use std::{
    cell::OnceCell,
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

/// ResourceClaims of a pod.
pub struct PodDevices<'a> {
    objects: &'a DeviceObjects,
    /// Claims in `spec.resourceClaims`.
    claims: Vec<Arc<ResourceClaim>>,
    extended: ClassResources<'a>,
    /// By the extended resources that a node needs in a claim. No entry: the existing claim has other ones.
    variants: HashMap<Vec<&'a str>, Variant<'a>>,
    /// Pools by their only node; the others have the empty name.
    pools: HashMap<String, Vec<Pool<'a>>>,
    budget: Budget,
    /// First error of a selector. It keeps the pod off all nodes, so that the mistake is noticed.
    pub error: OnceCell<String>,
}

/// All claims that a pod needs on some of the nodes.
struct Variant<'a> {
    claims: Vec<Arc<ResourceClaim>>,
    /// Requests of the claims that are not allocated, each with its alternatives.
    requests: Vec<Vec<Request<'a>>>,
}

impl<'a> PodDevices<'a> {
    /// Collects the pod's claims; `None` if it needs none on any node. `extended_key`: see [`extended::claim_key`].
    ///
    /// # Errors
    /// The reason why the pod cannot run on any node.
    pub fn new<'n>(
        pod: &'a Pod,
        extended_key: Option<&ObjectKey>,
        objects: &'a DeviceObjects,
        nodes: impl Iterator<Item = &'n Node>,
    ) -> Result<Option<Self>, String> {
        let extended = ClassResources::new(pod, objects);
        let stored = extended_key.and_then(|key| extended::stored_claim(key, pod, objects));
        if entries(pod).is_empty() && extended.is_empty() && stored.is_none() {
            return Ok(None);
        }
        stored.map_or(Ok(()), |claim| check_usable(claim, pod, objects))?;
        let claims = usable_claims(pod, objects)?;
        let budget = Budget::default();
        let distinct: BTreeSet<_> = nodes.map(|node| extended.claimed_on(node)).collect();
        let mut variants = HashMap::new();
        for claimed in distinct {
            let new = extended_key
                .filter(|_| !claimed.is_empty())
                .map(|key| (key, extended.new_claim(key, &claimed)));
            let own = match (stored, new) {
                (Some(stored), Some((_, new))) if extended::has_same_requests(stored, &new) => {
                    Some(stored.clone())
                }
                (Some(_), _) => continue,
                (None, Some((key, _))) if objects.claim(key).is_some() => {
                    let pod = ObjectKey::from_object(pod);
                    return Err(format!(
                        "ResourceClaim {key} was not created for pod {pod} (pod is not owner)"
                    ));
                }
                (None, new) => new.map(|(_, claim)| Arc::new(claim)),
            };
            variants.insert(
                claimed,
                Variant::new(claims.iter().cloned().chain(own).collect(), objects, &budget)?,
            );
        }
        let mut pools: HashMap<String, Vec<Pool<'a>>> = HashMap::new();
        if variants.values().any(|variant| !variant.requests.is_empty()) {
            for pool in objects.pools() {
                pools.entry(pool.node().unwrap_or("").to_owned()).or_default().push(pool);
            }
        }
        Ok(Some(PodDevices { objects, claims, extended, variants, pools, budget, error: OnceCell::new() }))
    }

    /// Finds devices on the node.
    ///
    /// # Errors
    /// The reason why the claims exclude the node.
    pub fn find(&self, node: &Node) -> Result<NodeDevices<'_>, DeviceProblem> {
        let variant = self.variants.get(&self.extended.claimed_on(node));
        let variant = variant
            .filter(|variant| variant.claims.iter().all(|claim| is_accessible(claim, node)))
            .ok_or(DeviceProblem::Inaccessible)?;
        if variant.requests.is_empty() {
            return Ok(NodeDevices { variant, chosen: Vec::new() });
        }
        if self.is_excluded(node) {
            return Err(DeviceProblem::Unavailable);
        }
        let mut devices = Vec::new();
        let mut is_complete = true;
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
        match allocator::allocate(&variant.requests, &devices, is_complete, &self.budget) {
            Ok(Some(chosen)) => return Ok(NodeDevices { variant, chosen }),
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

    fn is_excluded(&self, node: &Node) -> bool {
        let excluded = &self.objects.excluded_nodes;
        let mut of_claims =
            self.claims.iter().filter_map(|claim| excluded.get(&ObjectKey::from_object(&**claim)));
        !excluded.is_empty()
            && of_claims.any(|names| names.contains(node.metadata.name.as_deref().unwrap_or("")))
    }
}

impl<'a> Variant<'a> {
    fn new(
        claims: Vec<Arc<ResourceClaim>>,
        objects: &'a DeviceObjects,
        budget: &Budget,
    ) -> Result<Self, String> {
        let mut requests = Vec::new();
        for claim in claims.iter().filter(|claim| allocation(claim).is_none()) {
            for request in claim.spec.devices.iter().flat_map(|devices| devices.requests.iter().flatten()) {
                requests.push(Request::alternatives(claim, request, objects, budget)?);
            }
        }
        Ok(Self { claims, requests })
    }
}

/// Devices for a pod on one node.
pub struct NodeDevices<'a> {
    variant: &'a Variant<'a>,
    chosen: Vec<Candidate<'a>>,
}

impl NodeDevices<'_> {
    /// Returns the number of preferred subrequests that the node cannot satisfy.
    pub fn skipped_alternatives(&self) -> i64 {
        let is_chosen =
            |request: &Request<'_>| self.chosen.iter().any(|device| std::ptr::eq(device.request, request));
        self.variant
            .requests
            .iter()
            .filter_map(|alternatives| alternatives.iter().position(is_chosen))
            .sum::<usize>() as i64
    }

    /// Returns the claims that have to be written before the pod is bound: allocated, and reserved for it.
    pub fn reservations(&self, pod: &Pod, node: &str) -> Vec<ResourceClaim> {
        let reserved = |claim: &Arc<ResourceClaim>| {
            let mut changed = ResourceClaim::clone(claim);
            changed
                .status
                .get_or_insert_default()
                .allocation
                .get_or_insert_with(|| result::allocation(claim, &self.chosen, node));
            reserve(&mut changed, pod);
            changed
        };
        self.variant.claims.iter().filter(|claim| !is_reserved_for(claim, pod)).map(reserved).collect()
    }
}

/// Returns the claim without this pod, and without its allocation if no other pod uses it; `None` if nothing changes.
pub fn released(claim: &ResourceClaim, pod: &Pod) -> Option<ResourceClaim> {
    let mut status = claim.status.clone()?;
    let others = status.reserved_for.get_or_insert_default();
    others.retain(|consumer| Some(&consumer.uid) != pod.metadata.uid.as_ref());
    let status = Some(if others.is_empty() { Default::default() } else { status });
    (status != claim.status).then(|| ResourceClaim { status, ..claim.clone() })
}

/// Returns the claim for a pod's extended resources as it is written to delete it, if there is one. Without a node, the
/// pod must not keep devices, and its next node may need other ones.
pub(crate) fn discarded(key: &ObjectKey, pod: &Pod, objects: &DeviceObjects) -> Option<ResourceClaim> {
    let claim = extended::stored_claim(key, pod, objects)?;
    let is_unused = consumers(claim).is_empty() && claim.metadata.deletion_timestamp.is_none();
    released(claim, pod).or_else(|| is_unused.then(|| ResourceClaim::clone(claim)))
}

fn is_accessible(claim: &ResourceClaim, node: &Node) -> bool {
    selects(allocation(claim).and_then(|allocation| allocation.node_selector.as_ref()), node)
}

fn usable_claims(pod: &Pod, objects: &DeviceObjects) -> Result<Vec<Arc<ResourceClaim>>, String> {
    let mut claims = Vec::new();
    for entry in entries(pod) {
        let Some(name) = claim_name(pod, entry).map_err(|error| error.to_string())? else { continue };
        let key = ObjectKey::new(pod.metadata.namespace.as_deref().unwrap_or(""), name);
        let claim =
            objects.shared_claim(&key).ok_or_else(|| format!("could not find ResourceClaim \"{key}\""))?;
        check_usable(claim, pod, objects)?;
        check_owner(pod, entry, claim)?;
        if !claims.iter().any(|other| Arc::ptr_eq(other, claim)) {
            claims.push(claim.clone());
        }
    }
    Ok(claims)
}

fn check_usable(claim: &ResourceClaim, pod: &Pod, objects: &DeviceObjects) -> Result<(), String> {
    let name = claim.metadata.name.as_deref().unwrap_or("");
    if claim.metadata.deletion_timestamp.is_some() {
        return Err(format!("resourceclaim {name:?} is being deleted"));
    }
    if consumers(claim).len() >= MAX_CONSUMERS && !is_reserved_for(claim, pod) {
        return Err("resourceclaim in use".to_owned());
    }
    // The pod would be evicted at once, and so would each of its replacements.
    if !consumers(claim).is_empty() && !is_reserved_for(claim, pod) && objects.has_no_execute_taint(claim) {
        return Err(format!("resourceclaim {name:?} has a device with a NoExecute taint"));
    }
    Ok(())
}
