//! Requests of ResourceClaims: which devices they accept, and how much of a shared device they consume.

use super::budget::{Budget, EXCEEDED};
use super::inventory::{DeviceObjects, PublishedDevice};
use api::{
    cel::DeviceSelector,
    formats::quantity::{Format, Quantity},
};
use client::ObjectKey;
use k8s_openapi::api::resource::v1::{
    DeviceCapacity, DeviceClass, DeviceRequest, DeviceSubRequest, ExactDeviceRequest, ResourceClaim,
};
use rules::resource_claims::tolerates;
use std::{collections::BTreeMap, sync::Arc};

/// Work to compile a selector, for the [`Budget`].
const COMPILATION_COST: usize = 2_000;
const COMPILATION_COST_PER_BYTE: usize = 50;

/// A request, or one of its subrequests (`firstAvailable`).
pub struct Request<'a> {
    pub claim: Arc<ResourceClaim>,
    /// `REQUEST` or `REQUEST/SUBREQUEST`.
    pub name: String,
    pub spec: ExactDeviceRequest,
    pub class: &'a DeviceClass,
    /// Selectors of the class and of the request, each with its origin for error messages.
    selectors: Vec<(String, DeviceSelector)>,
}

/// Consumed amounts by the name of the capacity.
pub type Consumption = BTreeMap<String, Quantity>;

impl<'a> Request<'a> {
    /// Returns the alternatives of a request, the preferred one first.
    pub fn alternatives(
        claim: &Arc<ResourceClaim>,
        request: &DeviceRequest,
        objects: &'a DeviceObjects,
        budget: &Budget,
    ) -> Result<Vec<Request<'a>>, String> {
        let subrequests = request.first_available.iter().flatten().map(|subrequest| {
            let DeviceSubRequest {
                name,
                allocation_mode,
                capacity,
                count,
                device_class_name,
                selectors,
                tolerations,
            } = subrequest.clone();
            let spec = ExactDeviceRequest {
                admin_access: None,
                allocation_mode,
                capacity,
                count,
                device_class_name,
                selectors,
                tolerations,
            };
            (format!("{}/{name}", request.name), spec)
        });
        let exact = request.exactly.clone().map(|spec| (request.name.clone(), spec));
        subrequests
            .chain(exact)
            .map(|(name, spec)| Request::new(claim, name, spec, objects, budget))
            .collect()
    }

    fn new(
        claim: &Arc<ResourceClaim>,
        name: String,
        spec: ExactDeviceRequest,
        objects: &'a DeviceObjects,
        budget: &Budget,
    ) -> Result<Request<'a>, String> {
        let class_name = &spec.device_class_name;
        let class = objects
            .classes
            .get(class_name)
            .ok_or_else(|| format!("request {name}: device class {class_name} does not exist"))?;
        let mut selectors = Vec::new();
        for (object, list) in [
            (format!("class {class_name}"), &class.spec.selectors),
            (format!("claim {}", ObjectKey::from_object(&**claim)), &spec.selectors),
        ] {
            for (index, cel) in list.iter().flatten().filter_map(|selector| selector.cel.as_ref()).enumerate()
            {
                if !budget.spend(COMPILATION_COST + COMPILATION_COST_PER_BYTE * cel.expression.len()) {
                    return Err(EXCEEDED.to_owned());
                }
                let origin = format!("{object}: selector #{index}");
                let selector =
                    DeviceSelector::compile(&cel.expression).map_err(|error| format!("{origin}: {error}"))?;
                selectors.push((origin, selector));
            }
        }
        Ok(Request { claim: claim.clone(), name, spec, class, selectors })
    }

    /// Returns the number of devices; `None` for all that it selects.
    pub fn count(&self) -> Option<usize> {
        (self.spec.allocation_mode.as_deref() != Some("All"))
            .then(|| self.spec.count.unwrap_or(1).max(1) as usize)
    }

    pub fn has_admin_access(&self) -> bool {
        self.spec.admin_access == Some(true)
    }

    /// Returns false, too, if the budget is used up.
    pub fn selects(&self, device: &PublishedDevice<'_>, budget: &Budget) -> Result<bool, String> {
        for (origin, selector) in &self.selectors {
            let mut cost = 1;
            let matches = selector.matches(device.variable(), &mut cost);
            let has_budget = budget.spend(cost as usize);
            if !matches.map_err(|error| format!("{origin}: CEL runtime error: {error}"))? || !has_budget {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub fn tolerates(&self, published: &PublishedDevice<'_>) -> bool {
        let taints = published.taints();
        let mut excluding =
            taints.filter(|taint| matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute"));
        excluding.all(|taint| {
            self.spec.tolerations.iter().flatten().any(|toleration| tolerates(toleration, taint))
        })
    }

    /// Returns the consumption of each capacity of a device; `None` if the device is too small even when it is unused.
    pub fn consumption(&self, published: &PublishedDevice<'_>) -> Option<Consumption> {
        let requested = self.spec.capacity.iter().flat_map(|capacity| capacity.requests.iter().flatten());
        let mut requested: BTreeMap<&str, Quantity> =
            requested.map(|(name, amount)| (published.local_name(name), amount.into())).collect();
        let consume = |(name, capacity): (&String, &DeviceCapacity)| {
            let amount = round_up(requested.remove(published.local_name(name)), capacity)?;
            (amount <= Quantity::from(&capacity.value)).then(|| (name.clone(), amount))
        };
        let consumption: Option<Consumption> =
            published.device.capacity.iter().flatten().map(consume).collect();
        consumption.filter(|_| requested.is_empty())
    }
}

/// Returns the least amount that satisfies a request and the `requestPolicy`, if there is one.
fn round_up(requested: Option<Quantity>, capacity: &DeviceCapacity) -> Option<Quantity> {
    let policy = capacity.request_policy.as_ref();
    let Some(requested) = requested else {
        return Some(policy.and_then(|policy| policy.default.as_ref()).unwrap_or(&capacity.value).into());
    };
    if let Some(values) = policy.and_then(|policy| policy.valid_values.as_ref()) {
        return values.iter().map(Quantity::from).filter(|value| *value >= requested).min();
    }
    let Some(range) = policy.and_then(|policy| policy.valid_range.as_ref()) else { return Some(requested) };
    let min = Quantity::from(&range.min);
    let mut amount = requested.max(min);
    if let Some(step) = &range.step {
        let above = (amount.minus(&min).value() as u64)
            .checked_next_multiple_of(Quantity::from(step).value() as u64)?;
        amount = min.plus(&Quantity::from_units(above.try_into().ok()?, Format::Binary));
    }
    range.max.as_ref().is_none_or(|max| amount <= max.into()).then_some(amount)
}
