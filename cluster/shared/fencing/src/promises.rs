//! Promises that a node has received.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::terms::Terms;

/// The latest promises. Each is the time at which the node sent its request, by a clock that counts suspension.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Promises {
    /// The servers grant a promise by storing the node's Lease.
    pub servers: Option<Duration>,
    pub witnesses: BTreeMap<SocketAddr, Duration>,
}

impl Promises {
    /// Records the promise of a witness. Responses may overtake each other.
    pub fn record(&mut self, witness: SocketAddr, sent: Duration) {
        let latest = self.witnesses.entry(witness).or_default();
        *latest = sent.max(*latest);
    }

    /// Returns the latest time since which a majority of the witnesses have each granted a promise.
    pub fn of_witnesses(&self, terms: &Terms) -> Option<Duration> {
        let mut times: Vec<Duration> = terms
            .witnesses
            .iter()
            .filter_map(|witness| self.witnesses.get(&witness.address))
            .copied()
            .collect();
        times.sort_unstable();
        times.into_iter().nth_back(terms.promises_needed() - 1)
    }

    /// Returns the latest promise that counts under the terms.
    pub fn latest(&self, terms: &Terms) -> Option<Duration> {
        self.servers.max(self.of_witnesses(terms))
    }
}
