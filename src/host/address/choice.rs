//! Chooses the address of a machine, and decides when a running process changes it. Pure.
//!
//! Invariants:
//! - An address from the default route or from the previous run is kept for as long as the machine has it.
//! - The placeholder is chosen only if the machine has no usable address.
//! - A network that does not change causes at most one restart.

use std::net::IpAddr;

use network::placeholder::{self, is_placeholder};

/// Consecutive observations before a move to another address, and to the placeholder. A DHCP client sets address, routes
/// and name servers one after the other. Observations are counted, so neither the clock nor a pause has an effect.
const OBSERVATIONS: u32 = 2;
const OBSERVATIONS_WITHOUT_NETWORK: u32 = 5;

/// The machine's addresses of one family.
#[derive(Debug, Default)]
pub struct Observation {
    /// Source address of the default route.
    pub routed: Option<IpAddr>,
    /// Addresses of all interfaces.
    pub assigned: Vec<IpAddr>,
    /// Addresses that other machines probably reach, the best one first.
    pub candidates: Vec<IpAddr>,
}

/// The address of a process.
#[derive(Clone, Copy, Debug)]
pub struct Choice {
    pub address: IpAddr,
    /// It yields to a default route: the interfaces of a machine come up in any order.
    pub is_provisional: bool,
    /// The address that would replace it, with the number of consecutive observations.
    pending: Option<(IpAddr, u32)>,
}

impl Choice {
    /// `last`: the address of the previous run.
    pub fn new(seen: &Observation, last: Option<IpAddr>, is_ipv6: bool) -> Choice {
        let known = seen.routed.or(last.filter(|last| seen.assigned.contains(last)));
        let address = known.or(seen.candidates.first().copied()).unwrap_or(placeholder::address(is_ipv6));
        Choice { address, is_provisional: known.is_none(), pending: None }
    }

    /// Returns the next address once the process must restart.
    pub fn step(&mut self, seen: &Observation) -> Option<IpAddr> {
        let own = Some(self.address).filter(|own| !is_placeholder(*own));
        let next = Choice::new(seen, own, self.address.is_ipv6()).address;
        self.is_provisional &= seen.routed != Some(self.address);
        if next == self.address || (!self.is_provisional && seen.assigned.contains(&self.address)) {
            self.pending = None;
            return None;
        }
        let count = self.pending.filter(|(address, _)| *address == next).map_or(1, |(_, count)| count + 1);
        self.pending = Some((next, count));
        let needed = if is_placeholder(next) { OBSERVATIONS_WITHOUT_NETWORK } else { OBSERVATIONS };
        (count >= needed).then_some(next)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn ip(number: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, number])
    }

    fn observation(routed: Option<u8>, all: &[u8]) -> Observation {
        let assigned = Vec::from_iter(all.iter().copied().map(ip));
        Observation { routed: routed.map(ip), candidates: assigned.clone(), assigned }
    }

    #[test]
    fn the_default_route_comes_before_the_last_address_and_that_before_others() {
        for (routed, last, expected) in [(Some(3), 2, 3), (None, 2, 2), (None, 9, 1)] {
            assert_eq!(
                Choice::new(&observation(routed, &[1, 2, 3]), Some(ip(last)), false).address,
                ip(expected)
            );
        }
    }

    #[test]
    fn a_provisional_address_yields_to_a_default_route() {
        let mut choice = Choice::new(&observation(None, &[1]), None, false);
        let later = observation(Some(2), &[1, 2]);
        assert_eq!([choice.step(&later), choice.step(&later)], [None, Some(ip(2))]);
    }

    #[test]
    fn seeded_changes_of_the_network_keep_the_invariants() {
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut choice = Choice::new(&Observation::default(), None, false);
            let mut last = None;
            let mut was_routed = false;
            for _ in 0..50 {
                let all = Vec::from_iter((1..=3u8).filter(|_| random.random_bool(0.4)));
                let seen = observation(all.get(random.random_range(0..3usize)).copied(), &all);
                let rounds = random.random_range(1..12u32);
                let mut restarts = 0;
                for _ in 0..rounds {
                    if choice.step(&seen).is_some() {
                        assert!(!(was_routed && seen.assigned.contains(&choice.address)), "seed {seed}");
                        choice = Choice::new(&seen, last, false);
                        assert_eq!(is_placeholder(choice.address), all.is_empty(), "seed {seed}");
                        last = Some(choice.address).filter(|_| !all.is_empty()).or(last);
                        was_routed = false;
                        restarts += 1;
                    }
                    was_routed |= seen.routed == Some(choice.address);
                }
                let works = if all.is_empty() {
                    is_placeholder(choice.address)
                } else {
                    seen.assigned.contains(&choice.address)
                };
                assert!(restarts <= 1 && (works || rounds < OBSERVATIONS_WITHOUT_NETWORK), "seed {seed}");
            }
        }
    }
}
