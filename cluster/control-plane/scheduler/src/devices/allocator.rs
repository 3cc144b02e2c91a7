//! Search for devices of one node that satisfy all requests of a pod together: depth first, with backtracking.

use super::{
    budget::Budget,
    inventory::PublishedDevice,
    request::{Consumption, Request},
};
use api::formats::quantity::Quantity;
use api::pods::MAX_CLAIMED_DEVICES;
use k8s_openapi::api::resource::v1::{DeviceAttribute, DeviceConstraint};
use rules::resource_claims::is_request;
use std::ptr;

/// Maximum number of devices that are allocated for one pod: limits the depth of the recursion.
const MAX_DEVICES: usize = 256;

/// A device that a request accepts.
#[derive(Clone)]
pub struct Candidate<'a> {
    pub request: &'a Request<'a>,
    pub published: PublishedDevice<'a>,
    pub consumption: Consumption,
}

/// A request or subrequest that the node may be able to satisfy.
struct Alternative<'a> {
    count: usize,
    candidates: Vec<Candidate<'a>>,
}

/// Returns devices for all requests, or `None`. `is_complete`: the node has no other devices than these.
///
/// # Errors
/// A selector failed.
pub(super) fn allocate<'a>(
    requests: &'a [Vec<Request<'a>>],
    devices: &[PublishedDevice<'a>],
    is_complete: bool,
    budget: &Budget,
) -> Result<Option<Vec<Candidate<'a>>>, String> {
    let mut possible = Vec::new();
    for alternatives in requests {
        let usable = alternatives.iter().filter(|request| is_complete || request.count().is_some());
        let found: Result<Vec<_>, _> =
            usable.filter_map(|request| alternative(request, devices, budget).transpose()).collect();
        possible.push(found?);
    }
    let mut search = Search { chosen: Vec::new(), budget };
    let is_found = possible.iter().all(|alternatives| !alternatives.is_empty()) && search.satisfy(&possible);
    Ok(is_found.then(|| search.chosen.into_iter().cloned().collect()))
}

fn alternative<'a>(
    request: &'a Request<'a>,
    devices: &[PublishedDevice<'a>],
    budget: &Budget,
) -> Result<Option<Alternative<'a>>, String> {
    let mut candidates = Vec::new();
    for published in devices {
        if budget.is_used_up() {
            return Ok(None);
        }
        budget.spend(1);
        let is_free =
            published.allocations().iter().all(|other| published.is_shared() && other.share_id.is_some());
        let is_usable = (is_free || request.has_admin_access()) && request.tolerates(published);
        if (is_usable || request.count().is_none())
            && request.selects(published, budget)?
            && let Some(consumption) = request.consumption(published)
        {
            if !is_usable {
                return Ok(None);
            }
            candidates.push(Candidate { request, published: *published, consumption });
        }
    }
    let count = request.count().unwrap_or(candidates.len().max(1));
    Ok((count <= candidates.len()).then_some(Alternative { count, candidates }))
}

struct Search<'s, 'a> {
    chosen: Vec<&'s Candidate<'a>>,
    budget: &'s Budget,
}

impl<'s, 'a> Search<'s, 'a> {
    fn satisfy(&mut self, requests: &'s [Vec<Alternative<'a>>]) -> bool {
        let Some((alternatives, rest)) = requests.split_first() else { return true };
        alternatives.iter().any(|alternative| self.choose(alternative.count, &alternative.candidates, rest))
    }

    /// Chooses `count` of the candidates, and then devices for the remaining requests.
    fn choose(
        &mut self,
        count: usize,
        mut candidates: &'s [Candidate<'a>],
        rest: &'s [Vec<Alternative<'a>>],
    ) -> bool {
        if count == 0 {
            return self.satisfy(rest);
        }
        while candidates.len() >= count
            && self.chosen.len() < MAX_DEVICES
            && !self.budget.is_used_up()
            && let Some(candidate) = candidates.split_off_first()
        {
            self.budget.spend(1 + self.chosen.len());
            if self.fits_claim(candidate)
                && (candidate.request.has_admin_access() || self.is_available(candidate))
            {
                self.chosen.push(candidate);
                if self.choose(count - 1, candidates, rest) {
                    return true;
                }
                self.chosen.pop();
            }
        }
        false
    }

    /// Checks the constraints of the claim, and that it has no device twice.
    fn fits_claim(&self, new: &Candidate<'_>) -> bool {
        let claim = &*new.request.claim;
        let others = || self.chosen.iter().filter(|other| ptr::eq(&*other.request.claim, claim));
        let constraints = claim.spec.devices.iter().flat_map(|devices| devices.constraints.iter().flatten());
        let holds = |constraint: &DeviceConstraint| {
            self.budget.spend(1 + self.chosen.len());
            let Some(value) = attribute(constraint, &new.published) else { return false };
            let mut others = others().filter(|other| applies(constraint, other.request));
            others.all(|other| {
                (attribute(constraint, &other.published) == Some(value))
                    == constraint.match_attribute.is_some()
            })
        };
        others().count() < MAX_CLAIMED_DEVICES
            && (new.published.is_shared() || !others().any(|other| other.published.is(&new.published)))
            && constraints.filter(|constraint| applies(constraint, new.request)).all(holds)
    }

    /// Returns the chosen candidates that consume this device.
    fn users(&self, device: &PublishedDevice<'_>) -> impl Iterator<Item = &&'s Candidate<'a>> {
        self.chosen.iter().filter(|other| other.published.is(device) && !other.request.has_admin_access())
    }

    fn is_in_use(&self, device: &PublishedDevice<'_>) -> bool {
        self.budget.spend(1);
        !device.allocations().is_empty() || self.users(device).next().is_some()
    }

    fn is_available(&self, new: &Candidate<'_>) -> bool {
        if !self.is_in_use(&new.published) {
            return self.has_counters(&new.published);
        }
        new.published.is_shared()
            && new.published.device.capacity.iter().flatten().all(|(name, capacity)| {
                let allocated = new
                    .published
                    .allocations()
                    .iter()
                    .filter_map(|other| other.consumed_capacity.as_ref()?.get(name));
                let used = allocated
                    .map(Quantity::from)
                    .chain(self.users(&new.published).map(|other| other.consumption[name]));
                used.fold(new.consumption[name], |sum, amount| sum.plus(&amount))
                    <= Quantity::from(&capacity.value)
            })
    }

    /// Checks the counters that the partitions of a device share.
    fn has_counters(&self, new: &PublishedDevice<'_>) -> bool {
        new.device.consumes_counters.iter().flatten().all(|wanted| {
            let mut sets = new.pool.slices().flat_map(|slice| slice.shared_counters.iter().flatten());
            let Some(set) = sets.find(|set| set.name == wanted.counter_set) else { return false };
            let in_use = new.pool.devices().filter(|other| other.is(new) || self.is_in_use(other));
            let consumed = in_use.flat_map(|other| other.device.consumes_counters.iter().flatten());
            let consumed: Vec<_> = consumed.filter(|other| other.counter_set == set.name).collect();
            wanted.counters.keys().all(|name| {
                let amounts = consumed.iter().filter_map(|other| other.counters.get(name));
                let sum = amounts
                    .fold(Quantity::default(), |sum, counter| sum.plus(&Quantity::from(&counter.value)));
                set.counters.get(name).is_some_and(|total| sum <= Quantity::from(&total.value))
            })
        })
    }
}

fn applies(constraint: &DeviceConstraint, request: &Request<'_>) -> bool {
    let references = constraint.requests.as_deref().unwrap_or_default();
    references.is_empty() || references.iter().any(|reference| is_request(reference, &request.name))
}

fn attribute<'a>(
    constraint: &DeviceConstraint,
    published: &PublishedDevice<'a>,
) -> Option<&'a DeviceAttribute> {
    let name = constraint.match_attribute.as_ref().or(constraint.distinct_attribute.as_ref())?;
    let attributes = published.device.attributes.as_ref()?;
    attributes.get(name).or_else(|| attributes.get(published.local_name(name)))
}
