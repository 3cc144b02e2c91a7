//! Endpoints that TCP frontends have lost, and that may still have unanswered flows. Pure.

use std::collections::{BTreeSet, HashSet};
use std::net::SocketAddr;

use super::service::{Frontend, Target};
use super::state::{Delta, InstalledTarget};
use crate::Protocol;

#[derive(Default)]
pub struct Removals {
    endpoints: HashSet<SocketAddr>,
    /// Frontends that have lost these endpoints. Some may no longer exist.
    pub frontends: BTreeSet<Frontend>,
    /// The table of an earlier process was replaced, so any endpoint may be among them.
    pub are_unknown: bool,
}

impl Removals {
    pub fn add(&mut self, delta: &Delta) {
        for (slot, (old, new)) in
            delta.slots.iter().filter(|(slot, _)| slot.frontend.protocol == Protocol::Tcp)
        {
            let lost = &endpoints(old.as_ref()) - &endpoints(new.as_ref());
            if !lost.is_empty() {
                self.endpoints.extend(lost);
                self.frontends.insert(slot.frontend);
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        !self.are_unknown && self.endpoints.is_empty()
    }

    pub fn may_contain(&self, endpoint: SocketAddr) -> bool {
        self.are_unknown || self.endpoints.contains(&endpoint)
    }
}

fn endpoints(installed: Option<&InstalledTarget>) -> HashSet<SocketAddr> {
    match installed {
        Some(InstalledTarget { target: Target::Balance(backend), .. }) => {
            backend.endpoints.iter().copied().collect()
        }
        _ => HashSet::new(),
    }
}
