//! Changes of the kernel's sets that apply a delta. Pure.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ipnet::IpNet;

use super::encoding::{endpoint_bytes, endpoint_key_bytes, frontend_bytes, number, source_bytes};
use super::service::Target;
use super::state::{InstalledTarget, Scope, Slot};
use crate::kernel::nft::{Element, Value};

/// Names of the sets of one scope.
pub struct Sets {
    /// Frontend -> class.
    pub frontends: &'static str,
    /// Frontend and number -> endpoint.
    pub endpoints: &'static str,
    /// Frontend and number -> number of the endpoint in @sticky-endpoints, for session affinity.
    pub sticky: &'static str,
}

/// Returns the sets of a scope.
pub fn sets(scope: Scope) -> Sets {
    match scope {
        Scope::Inside => Sets { frontends: "services", endpoints: "endpoints", sticky: "sticky" },
        Scope::Outside => {
            Sets { frontends: "outside-services", endpoints: "outside-endpoints", sticky: "outside-sticky" }
        }
        Scope::HostPort => {
            Sets { frontends: "host-ports", endpoints: "host-endpoints", sticky: "host-sticky" }
        }
    }
}

/// Element changes, grouped by set.
#[derive(Default)]
pub struct Changes {
    pub deleted: BTreeMap<&'static str, Vec<Vec<u8>>>,
    pub added: BTreeMap<&'static str, Vec<Element>>,
}

impl Changes {
    pub fn delete(&mut self, set: &'static str, key: Vec<u8>) {
        self.deleted.entry(set).or_default().push(key);
    }

    pub fn add(&mut self, set: &'static str, key: Vec<u8>, value: Value) {
        self.added.entry(set).or_default().push(Element { key, value });
    }

    /// Adds the changes that replace the target of a frontend.
    pub fn slot(&mut self, slot: Slot, old: Option<&InstalledTarget>, new: Option<&InstalledTarget>) {
        let old_entry = entry(slot, old);
        let new_entry = entry(slot, new);
        if old_entry != new_entry {
            self.replace(frontend_bytes(slot.frontend), old_entry, new_entry);
        }
        self.sources(slot, sources(slot, old), sources(slot, new));
        let before = endpoint_values(old);
        let after = endpoint_values(new);
        for index in 0..before.len().max(after.len()) {
            let old = before.get(index);
            let new = after.get(index);
            if old != new {
                let element = |value: &EndpointValue| value.element(sets(slot.scope));
                self.replace(endpoint_key_bytes(slot, index), old.map(element), new.map(element));
            }
        }
        let ids = |installed: Option<&InstalledTarget>| {
            installed.map(|p| p.endpoint_ids.clone()).unwrap_or_default()
        };
        let old_ids = ids(old);
        let new_ids = ids(new);
        for id in old_ids.iter().filter(|id| !new_ids.contains(id)) {
            self.delete("sticky-endpoints", number(*id));
        }
        for (id, endpoint) in new_ids.iter().zip(endpoints(new)).filter(|(id, _)| !old_ids.contains(id)) {
            self.add("sticky-endpoints", number(*id), Value::Bytes(endpoint_bytes(*endpoint)));
        }
    }

    /// Restricts the clients of a frontend to the networks `new`; empty: no restriction.
    fn sources(&mut self, slot: Slot, old: &[IpNet], new: &[IpNet]) {
        let key = || frontend_bytes(slot.frontend);
        match (old.is_empty(), new.is_empty()) {
            (true, false) => self.add("restricted", key(), Value::Nothing),
            (false, true) => self.delete("restricted", key()),
            _ => {}
        }
        for network in old.iter().filter(|network| !new.contains(network)) {
            let [first, _] = source_bytes(slot.frontend, *network);
            self.delete("allowed-sources", first);
        }
        for network in new.iter().filter(|network| !old.contains(network)) {
            let [first, last] = source_bytes(slot.frontend, *network);
            self.add("allowed-sources", first, Value::UpTo(last));
        }
    }

    fn replace(
        &mut self,
        key: Vec<u8>,
        old: Option<(&'static str, Value)>,
        new: Option<(&'static str, Value)>,
    ) {
        if let Some((set, _)) = old {
            self.delete(set, key.clone());
        }
        if let Some((set, value)) = new {
            self.add(set, key, value);
        }
    }
}

/// Value for the index of an endpoint.
#[derive(PartialEq, Eq)]
enum EndpointValue {
    Endpoint(SocketAddr),
    /// Number of the endpoint in @sticky-endpoints.
    Sticky(u32),
}

impl EndpointValue {
    fn element(&self, sets: Sets) -> (&'static str, Value) {
        match self {
            EndpointValue::Endpoint(endpoint) => (sets.endpoints, Value::Bytes(endpoint_bytes(*endpoint))),
            EndpointValue::Sticky(id) => (sets.sticky, Value::Bytes(number(*id))),
        }
    }
}

fn endpoint_values(installed: Option<&InstalledTarget>) -> Vec<EndpointValue> {
    match installed {
        Some(installed) if !installed.endpoint_ids.is_empty() => {
            installed.endpoint_ids.iter().copied().map(EndpointValue::Sticky).collect()
        }
        _ => endpoints(installed).iter().copied().map(EndpointValue::Endpoint).collect(),
    }
}

fn endpoints(installed: Option<&InstalledTarget>) -> &[SocketAddr] {
    match installed {
        Some(InstalledTarget { target: Target::Balance(backend), .. }) => &backend.endpoints,
        _ => &[],
    }
}

/// Returns the networks whose clients may connect to the frontend; empty: all.
fn sources(slot: Slot, installed: Option<&InstalledTarget>) -> &[IpNet] {
    match installed {
        Some(InstalledTarget { target: Target::Balance(backend), .. }) if slot.scope == Scope::Inside => {
            &backend.sources
        }
        _ => &[],
    }
}

/// Returns the set and value with which packets find the target.
fn entry(slot: Slot, installed: Option<&InstalledTarget>) -> Option<(&'static str, Value)> {
    let installed = installed?;
    match installed.target {
        Target::Balance(_) | Target::Drop => {
            Some((sets(slot.scope).frontends, Value::Bytes(number(installed.class_id))))
        }
        Target::Reject => Some(("rejected", Value::Nothing)),
    }
}
