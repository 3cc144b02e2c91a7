//! Devices, DeviceClasses and ResourceClaims of the cluster, assumed allocations included.

use api::{cel::DeviceVariable, pods::extended_resources::CLASS_PREFIX};
use client::{
    ObjectKey,
    newer_kinds::{DeviceTaintRule, DeviceTaintRuleSpec},
};
use k8s_openapi::api::{
    core::v1::{Node, NodeSelector},
    resource::v1::{
        Device, DeviceClass, DeviceRequestAllocationResult, DeviceTaint, ResourceClaim, ResourceSlice,
        ResourceSliceSpec,
    },
};
use rules::{
    placement::matches_term,
    resource_claims::{allocated_devices, tolerates},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap, HashSet},
    sync::{Arc, OnceLock},
};

#[derive(Clone, Debug, Default)]
pub struct DeviceObjects {
    pub classes: BTreeMap<String, Arc<DeviceClass>>,
    pub taint_rules: BTreeMap<String, Arc<DeviceTaintRule>>,
    /// Names of the nodes on which a claim must not be allocated. Only while a gang is decided.
    pub excluded_nodes: HashMap<ObjectKey, HashSet<String>>,
    slices: BTreeMap<String, Arc<Slice>>,
    claims: HashMap<ObjectKey, Arc<ResourceClaim>>,
    /// Claims as they are being written.
    assumed: HashMap<ObjectKey, Arc<ResourceClaim>>,
}

/// A ResourceSlice with the variables for selectors, which are built at their first use.
#[derive(Debug)]
struct Slice {
    object: Arc<ResourceSlice>,
    variables: Vec<OnceLock<DeviceVariable>>,
}

impl DeviceObjects {
    pub fn set_slice(&mut self, name: &str, slice: Option<Arc<ResourceSlice>>) {
        let Some(object) = slice else { return drop(self.slices.remove(name)) };
        let variables = object.spec.devices.iter().flatten().map(|_| OnceLock::new()).collect();
        self.slices.insert(name.to_owned(), Arc::new(Slice { object, variables }));
    }

    /// Applies a watch event, unless the result of a later write is known.
    pub fn set_claim(&mut self, key: &ObjectKey, claim: Option<Arc<ResourceClaim>>) {
        let Some(claim) = claim else { return drop(self.claims.remove(key)) };
        let revision = |claim: &ResourceClaim| claim.metadata.resource_version.as_ref()?.parse::<u64>().ok();
        if self.claims.get(key).is_none_or(|known| revision(known) <= revision(&claim)) {
            self.claims.insert(key.clone(), claim);
        }
    }

    /// Counts the devices of a claim as allocated while it is written.
    pub fn assume(&mut self, claim: &ResourceClaim) {
        self.assumed.insert(ObjectKey::from_object(claim), Arc::new(claim.clone()));
    }

    /// Ends [`DeviceObjects::assume`], with the result of the write if it succeeded.
    pub fn finish_write(&mut self, key: &ObjectKey, written: Option<ResourceClaim>) {
        self.assumed.remove(key);
        if let Some(claim) = written.filter(|_| self.claims.contains_key(key)) {
            self.set_claim(key, Some(Arc::new(claim)));
        }
    }

    pub fn claim(&self, key: &ObjectKey) -> Option<&ResourceClaim> {
        self.claims.get(key).map(|claim| &**claim)
    }

    pub fn shared_claim(&self, key: &ObjectKey) -> Option<&Arc<ResourceClaim>> {
        self.claims.get(key)
    }

    /// Sets a claim regardless of its revision. Returns the previous one.
    pub fn replace_claim(
        &mut self,
        key: &ObjectKey,
        claim: Option<Arc<ResourceClaim>>,
    ) -> Option<Arc<ResourceClaim>> {
        match claim {
            Some(claim) => self.claims.insert(key.clone(), claim),
            None => self.claims.remove(key),
        }
    }

    /// Returns the name of the DeviceClass that provides an extended resource: the newest one, then the first by name.
    pub fn class_of(&self, resource: &str) -> Option<&str> {
        let found = match resource.strip_prefix(CLASS_PREFIX) {
            Some(name) => self.classes.get_key_value(name),
            None => {
                let classes = self.classes.iter();
                let named = classes
                    .filter(|(_, class)| class.spec.extended_resource_name.as_deref() == Some(resource));
                named.min_by_key(|(_, class)| {
                    Reverse(class.metadata.creation_timestamp.as_ref().map(|at| at.0))
                })
            }
        };
        found.map(|(name, _)| name.as_str())
    }

    pub fn is_being_written(&self, key: &ObjectKey) -> bool {
        self.assumed.contains_key(key)
    }

    /// Returns whether a device of the claim has a `NoExecute` taint that it does not tolerate for ever.
    pub fn has_no_execute_taint(&self, claim: &ResourceClaim) -> bool {
        allocated_devices(claim).iter().any(|allocated| {
            let slices = self.slices.values().map(|slice| &slice.object.spec);
            let slices =
                slices.filter(|slice| slice.driver == allocated.driver && slice.pool.name == allocated.pool);
            let devices = slices
                .flat_map(|slice| slice.devices.iter().flatten())
                .filter(|device| device.name == allocated.device);
            let lasting = || {
                allocated
                    .tolerations
                    .iter()
                    .flatten()
                    .filter(|toleration| toleration.toleration_seconds.is_none())
            };
            let rules = self.taint_rules.values().map(|rule| &rule.spec);
            let rules =
                rules.filter(|rule| rule.selects(&allocated.driver, &allocated.pool, &allocated.device));
            let mut taints = devices
                .flat_map(|device| device.taints.iter().flatten())
                .chain(rules.map(|rule| &rule.taint));
            taints.any(|taint| {
                taint.effect == "NoExecute" && !lasting().any(|toleration| tolerates(toleration, taint))
            })
        })
    }

    /// Returns all pools with the slices of their newest generation, and their allocations.
    pub(super) fn pools(&self) -> Vec<Pool<'_>> {
        let mut pools: BTreeMap<(&str, &str), Pool<'_>> = BTreeMap::new();
        for slice in self.slices.values() {
            let spec = &slice.object.spec;
            let new = || Pool {
                taint_rules: self.taint_rules.values().map(|rule| &rule.spec).collect(),
                ..Pool::default()
            };
            let slices = &mut pools.entry((&spec.driver, &spec.pool.name)).or_insert_with(new).slices;
            if slices.first().is_some_and(|other| other.object.spec.pool.generation < spec.pool.generation) {
                slices.clear();
            }
            if slices.first().is_none_or(|other| other.object.spec.pool.generation == spec.pool.generation) {
                slices.push(slice);
            }
        }
        // Devices that are being deallocated are not free yet.
        let assumed = self
            .assumed
            .iter()
            .filter(|(key, _)| self.claim(key).is_none_or(|claim| allocated_devices(claim).is_empty()));
        for allocated in self.claims.iter().chain(assumed).flat_map(|(_, claim)| allocated_devices(claim)) {
            if allocated.admin_access != Some(true)
                && let Some(pool) = pools.get_mut(&(&allocated.driver, &allocated.pool))
            {
                pool.allocations.entry(&allocated.device).or_default().push(allocated);
            }
        }
        pools.into_values().collect()
    }
}

/// Devices of one driver that are published together.
#[derive(Default)]
pub struct Pool<'a> {
    slices: Vec<&'a Slice>,
    taint_rules: Vec<&'a DeviceTaintRuleSpec>,
    /// By the name of the device.
    pub allocations: HashMap<&'a str, Vec<&'a DeviceRequestAllocationResult>>,
}

impl Pool<'_> {
    pub fn slices(&self) -> impl Iterator<Item = &ResourceSliceSpec> {
        self.slices.iter().map(|slice| &slice.object.spec)
    }

    /// Returns the only node that has access to the pool, if there is one.
    pub fn node(&self) -> Option<&str> {
        let name = self.slices().next()?.node_name.as_deref()?;
        self.slices().all(|slice| slice.node_name.as_deref() == Some(name)).then_some(name)
    }

    /// Returns whether the driver has published all slices, and each device once.
    pub fn is_complete(&self) -> bool {
        let mut names = HashSet::new();
        self.slices().all(|slice| slice.pool.resource_slice_count == self.slices.len() as i64)
            && self.devices().all(|published| names.insert(&published.device.name))
    }

    pub fn devices(&self) -> impl Iterator<Item = PublishedDevice<'_>> {
        self.slices.iter().flat_map(move |slice| {
            let devices = slice.object.spec.devices.iter().flatten().zip(&slice.variables);
            devices.map(move |(device, variable)| PublishedDevice {
                pool: self,
                slice: &slice.object.spec,
                device,
                variable,
            })
        })
    }
}

#[derive(Clone, Copy)]
pub struct PublishedDevice<'a> {
    pub pool: &'a Pool<'a>,
    pub slice: &'a ResourceSliceSpec,
    pub device: &'a Device,
    variable: &'a OnceLock<DeviceVariable>,
}

impl<'a> PublishedDevice<'a> {
    pub fn variable(&self) -> &DeviceVariable {
        self.variable.get_or_init(|| DeviceVariable::new(&self.slice.driver, self.device))
    }

    pub fn is(&self, other: &PublishedDevice<'_>) -> bool {
        std::ptr::eq(self.device, other.device)
    }

    /// Returns the taints from the driver and from rules.
    pub fn taints(&self) -> impl Iterator<Item = &DeviceTaint> {
        let rules = self.pool.taint_rules.iter();
        let rules =
            rules.filter(|rule| rule.selects(&self.slice.driver, &self.slice.pool.name, &self.device.name));
        self.device.taints.iter().flatten().chain(rules.map(|rule| &rule.taint))
    }

    pub fn is_shared(&self) -> bool {
        self.device.allow_multiple_allocations == Some(true)
    }

    /// Returns the allocations of this device in existing claims.
    pub fn allocations(&self) -> &'a [&'a DeviceRequestAllocationResult] {
        self.pool.allocations.get(self.device.name.as_str()).map_or(&[], Vec::as_slice)
    }

    pub fn node_name(&self) -> Option<&'a String> {
        self.slice.node_name.as_ref().or(self.device.node_name.as_ref())
    }

    pub fn node_selector(&self) -> Option<&'a NodeSelector> {
        self.slice.node_selector.as_ref().or(self.device.node_selector.as_ref())
    }

    pub fn is_accessible_from(&self, node: &Node) -> bool {
        self.node_name().is_none_or(|name| node.metadata.name.as_ref() == Some(name))
            && selects(self.node_selector(), node)
    }

    /// Returns a name of an attribute or capacity without the driver's domain, which is optional.
    pub fn local_name<'n>(&self, name: &'n str) -> &'n str {
        name.split_once('/').filter(|(domain, _)| *domain == self.slice.driver).map_or(name, |(_, name)| name)
    }
}

/// Returns whether a node matches a selector; without one, all do.
pub(super) fn selects(selector: Option<&NodeSelector>, node: &Node) -> bool {
    selector.is_none_or(|selector| selector.node_selector_terms.iter().any(|term| matches_term(term, node)))
}
