//! `status.allocation` of a claim, from the devices that were chosen for it.

use super::allocator::Candidate;
use k8s_openapi::api::{
    core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm},
    resource::v1::{
        AllocationResult, DeviceAllocationConfiguration, DeviceAllocationResult,
        DeviceRequestAllocationResult, ResourceClaim,
    },
};
use rules::resource_claims::is_request;

/// Returns the allocation, without its time and with empty IDs for shares of devices.
pub(super) fn allocation(claim: &ResourceClaim, chosen: &[Candidate<'_>], node: &str) -> AllocationResult {
    let own: Vec<&Candidate<'_>> =
        chosen.iter().filter(|device| std::ptr::eq(&*device.request.claim, claim)).collect();
    let results = Some(own.iter().copied().map(result).collect());
    let config = Some(configuration(claim, &own)).filter(|config| !config.is_empty());
    AllocationResult {
        devices: Some(DeviceAllocationResult { results, config }),
        node_selector: node_selector(&own, node),
        allocation_timestamp: None,
    }
}

fn result(Candidate { request, published, consumption }: &Candidate<'_>) -> DeviceRequestAllocationResult {
    let consumed = || consumption.iter().map(|(name, amount)| (name.clone(), amount.into())).collect();
    DeviceRequestAllocationResult {
        request: request.name.clone(),
        driver: published.slice.driver.clone(),
        pool: published.slice.pool.name.clone(),
        device: published.device.name.clone(),
        admin_access: request.spec.admin_access,
        tolerations: request.spec.tolerations.clone(),
        binding_conditions: published.device.binding_conditions.clone(),
        binding_failure_conditions: published.device.binding_failure_conditions.clone(),
        share_id: published.is_shared().then(String::new),
        consumed_capacity: published.is_shared().then(consumed),
    }
}

/// Returns the configuration of the classes, then that of the claim, which overrides it.
fn configuration(claim: &ResourceClaim, chosen: &[&Candidate<'_>]) -> Vec<DeviceAllocationConfiguration> {
    let mut requests: Vec<_> = chosen.iter().map(|device| device.request).collect();
    requests.dedup_by(|a, b| a.name == b.name);
    let mut all = Vec::new();
    for request in &requests {
        let same_class = requests.iter().filter(|other| std::ptr::eq(other.class, request.class));
        let names: Vec<String> = same_class.map(|other| other.name.clone()).collect();
        for config in request.class.spec.config.iter().flatten().filter(|_| names[0] == request.name) {
            all.push(DeviceAllocationConfiguration {
                source: "FromClass".to_owned(),
                requests: Some(names.clone()),
                opaque: config.opaque.clone(),
            });
        }
    }
    for config in claim.spec.devices.iter().flat_map(|devices| devices.config.iter().flatten()) {
        let references = config.requests.as_deref().unwrap_or_default();
        let is_chosen =
            |reference: &String| requests.iter().any(|request| is_request(reference, &request.name));
        if references.is_empty() || references.iter().any(is_chosen) {
            all.push(DeviceAllocationConfiguration {
                source: "FromClaim".to_owned(),
                requests: config.requests.clone(),
                opaque: config.opaque.clone(),
            });
        }
    }
    all
}

/// Returns the nodes that have access to all devices; `None` for all nodes.
fn node_selector(chosen: &[&Candidate<'_>], node: &str) -> Option<NodeSelector> {
    let devices = || chosen.iter().map(|candidate| candidate.published);
    let mut all = NodeSelectorTerm::default();
    if devices()
        .any(|published| published.node_name().is_some() || published.device.binds_to_node == Some(true))
    {
        let key = "metadata.name".to_owned();
        let operator = "In".to_owned();
        all.match_fields =
            Some(vec![NodeSelectorRequirement { key, operator, values: Some(vec![node.to_owned()]) }]);
    } else {
        // The selector of a device has exactly one term.
        for term in devices().filter_map(|published| published.node_selector()?.node_selector_terms.first()) {
            for (from, to) in [
                (&term.match_fields, &mut all.match_fields),
                (&term.match_expressions, &mut all.match_expressions),
            ] {
                for requirement in from.iter().flatten() {
                    let to = to.get_or_insert_default();
                    if !to.contains(requirement) {
                        to.push(requirement.clone());
                    }
                }
            }
        }
    }
    (all != NodeSelectorTerm::default()).then(|| NodeSelector { node_selector_terms: vec![all] })
}
