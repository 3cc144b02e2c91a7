//! Chooses the address of a machine, and decides when a running process changes it. Pure.
//!
//! The first address of a machine is its *primary* one. While that and a successor are missing, it uses a *fallback*.
//!
//! Invariants:
//! - The primary address is used whenever the machine has it, whatever the routes are.
//! - Its successor is on the same interface, unless that interface is gone.
//! - A running process that has joined other machines never leaves its interface.
//! - The placeholder is chosen only if the machine has no usable address.
//! - A network that does not change causes at most one restart.

use std::net::IpAddr;

use network::kernel::placeholder::{self, is_placeholder};
use serde::{Deserialize, Serialize};

/// Consecutive observations before a move. A DHCP client sets address, routes and name servers one after the other.
/// Observations are counted, so neither the clock nor a pause has an effect.
const OBSERVATIONS: u32 = 2;
/// The same before a process leaves its interface. A link that flaps loses its addresses for some seconds.
const OBSERVATIONS_TO_LEAVE: u32 = 30;

/// An address of an interface.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    pub ip: IpAddr,
    pub interface: String,
    /// Virtual IPs and the addresses of most tunnels have none.
    pub has_subnet: bool,
}

/// The machine's addresses of one family.
#[derive(Debug)]
pub struct Observation {
    /// Source address of the default route.
    pub routed: Option<Address>,
    /// Addresses of all interfaces.
    pub assigned: Vec<Address>,
    /// Addresses that other machines probably reach, the best one first.
    pub candidates: Vec<Address>,
    /// Names of all interfaces, also of those without an address.
    pub interfaces: Vec<String>,
}

impl Observation {
    fn find(&self, ip: IpAddr) -> Option<&Address> {
        self.assigned.iter().chain(&self.routed).find(|assigned| assigned.ip == ip)
    }
}

/// The primary address, which is stored for the next process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Primary {
    pub address: Address,
    /// The candidates at that time. A further address of the interface does not replace a lease that is late.
    known: Vec<IpAddr>,
}

impl Primary {
    /// Returns this address, or its successor on the same interface.
    fn current<'a>(&self, seen: &'a Observation) -> Option<&'a Address> {
        let old = &self.address;
        let new = seen.candidates.iter().filter(|candidate| !self.known.contains(&candidate.ip));
        let fits = |own: &&Address| own.interface == old.interface && (own.has_subnet || !old.has_subnet);
        seen.find(old.ip).or_else(|| seen.routed.iter().chain(new).find(fits))
    }
}

/// The address of a process.
#[derive(Clone, Debug)]
pub struct Choice {
    pub address: IpAddr,
    /// `None` if the machine has never had an address.
    pub primary: Option<Primary>,
    /// The address that would replace it, with the number of consecutive observations.
    pending: Option<(IpAddr, u32)>,
}

impl Choice {
    /// `last`: the primary address of the previous run.
    pub fn new(seen: &Observation, last: Option<Primary>, is_ipv6: bool) -> Choice {
        let best = seen.routed.as_ref().or(seen.candidates.first());
        let found = match &last {
            Some(last) if seen.interfaces.contains(&last.address.interface) => last.current(seen),
            Some(last) => last.current(seen).or(seen.routed.as_ref()),
            None => best,
        };
        let known = Vec::from_iter(seen.candidates.iter().map(|candidate| candidate.ip));
        Choice {
            address: found.or(best).map_or(placeholder::address(is_ipv6), |chosen| chosen.ip),
            primary: found.map(|chosen| Primary { address: chosen.clone(), known }).or(last),
            pending: None,
        }
    }

    /// Returns whether the address is not the primary one. The placeholder never is.
    pub fn is_fallback(&self) -> bool {
        self.primary.as_ref().is_none_or(|primary| primary.address.ip != self.address)
    }

    /// Records an observation that asks for no change.
    pub fn confirm(&mut self) {
        self.pending = None;
    }

    /// Returns the next address once the process must restart. `is_alone`: it joins no other machine.
    pub fn step(&mut self, seen: &Observation, is_alone: bool) -> Option<IpAddr> {
        let next = Choice::new(seen, self.primary.clone(), self.address.is_ipv6());
        let works = !is_placeholder(self.address) && seen.find(self.address).is_some();
        let leaves = !self.is_fallback()
            && self.primary.as_ref().is_some_and(|primary| primary.current(seen).is_none());
        let is_same = next.address == self.address && next.is_fallback() == self.is_fallback();
        if is_same || (works && next.is_fallback()) || (leaves && !is_alone) {
            self.confirm();
            return None;
        }
        let count = self.pending.filter(|(ip, _)| *ip == next.address).map_or(1, |(_, count)| count + 1);
        self.pending = Some((next.address, count));
        let needed = if leaves { OBSERVATIONS_TO_LEAVE } else { OBSERVATIONS };
        (count >= needed).then_some(next.address)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const VIRTUAL_IP: u8 = 19;

    /// The first digit is the number of the interface.
    fn address(number: u8) -> Address {
        let interface = format!("eth{}", number / 10);
        Address { ip: IpAddr::from([192, 0, 2, number]), interface, has_subnet: number != VIRTUAL_IP }
    }

    fn observation(routed: Option<u8>, all: &[u8]) -> Observation {
        let assigned = Vec::from_iter(all.iter().copied().map(address));
        let interfaces = vec!["eth1".to_owned(), "eth2".to_owned()];
        Observation { routed: routed.map(address), candidates: assigned.clone(), assigned, interfaces }
    }

    #[test]
    fn only_a_successor_replaces_the_primary_address() {
        for (case, first, routed, all, expected, is_fallback) in [
            ("a VPN", 11, Some(21), vec![11, 21], 11, false),
            ("a new lease beside a VPN", 11, Some(21), vec![21, 12, 13], 13, false),
            ("a lost link", 11, Some(21), vec![21], 21, true),
            ("a late lease", 11, None, vec![12], 12, true),
            ("a virtual IP", 11, Some(VIRTUAL_IP), vec![VIRTUAL_IP], VIRTUAL_IP, true),
            ("a removed interface", 31, Some(21), vec![21], 21, false),
        ] {
            let before = Choice::new(&observation(Some(first), &[12, first]), None, false);
            let after = Choice::new(&observation(routed, &all), before.primary, false);
            assert_eq!((after.address, after.is_fallback()), (address(expected).ip, is_fallback), "{case}");
        }
    }

    #[test]
    fn a_flapping_link_causes_no_restart() {
        let up = observation(Some(11), &[11, 21]);
        let down = observation(Some(21), &[21]);
        let mut choice = Choice::new(&up, None, false);
        for second in 0..100 {
            assert_eq!(choice.step(if second % 20 == 0 { &up } else { &down }, true), None);
        }
    }

    #[test]
    fn seeded_changes_of_the_network_keep_the_invariants() {
        for seed in 0..50 {
            let mut random = StdRng::seed_from_u64(seed);
            let is_alone = random.random_bool(0.5);
            let mut choice = Choice::new(&observation(None, &[11]), None, false);
            for _ in 0..50 {
                let all =
                    Vec::from_iter([11, 12, VIRTUAL_IP, 21].into_iter().filter(|_| random.random_bool(0.4)));
                let seen = observation(all.get(random.random_range(0..3usize)).copied(), &all);
                let primary = choice.primary.clone().unwrap().address.ip;
                assert!([address(11).ip, address(12).ip].contains(&primary), "seed {seed}");
                let rounds = random.random_range(1..2 * OBSERVATIONS_TO_LEAVE);
                let mut restarts = 0;
                for _ in 0..rounds {
                    if choice.step(&seen, is_alone).is_some() {
                        choice = Choice::new(&seen, choice.primary, false);
                        assert_eq!(is_placeholder(choice.address), all.is_empty(), "seed {seed}");
                        restarts += 1;
                    }
                }
                assert!(restarts <= 1 && (is_alone || !choice.is_fallback()), "seed {seed}");
                if rounds >= OBSERVATIONS && seen.find(primary).is_some() {
                    assert_eq!(choice.address, primary, "seed {seed}");
                }
                if is_alone && rounds >= OBSERVATIONS_TO_LEAVE {
                    let is_offline = all.is_empty() && is_placeholder(choice.address);
                    assert!(is_offline || seen.find(choice.address).is_some(), "seed {seed}");
                }
            }
        }
    }
}
