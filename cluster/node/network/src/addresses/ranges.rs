//! Sets of addresses of one family or of ports, stored as ranges. Pure.

use std::net::IpAddr;

use crate::addresses::family::Address;
use ipnet::IpNet;

/// Inclusive ranges in ascending order, which neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ranges(Vec<(u128, u128)>);

impl Ranges {
    /// Returns the union of inclusive ranges. Those that end before they begin are empty.
    pub fn new(ranges: impl IntoIterator<Item = (u128, u128)>) -> Self {
        let mut sorted: Vec<_> = ranges.into_iter().filter(|(first, last)| first <= last).collect();
        sorted.sort_unstable();
        let mut merged: Vec<(u128, u128)> = Vec::new();
        for (first, last) in sorted {
            match merged.last_mut() {
                Some((_, end)) if first <= end.saturating_add(1) => *end = last.max(*end),
                _ => merged.push((first, last)),
            }
        }
        Self(merged)
    }

    pub fn from_networks(networks: impl IntoIterator<Item = IpNet>) -> Self {
        Self::new(networks.into_iter().map(|network| (network.bits(), network.broadcast().bits())))
    }

    /// Returns the values that are not in `other`.
    pub fn without(&self, other: &Ranges) -> Ranges {
        Ranges::new(self.complement().iter().chain(other.iter())).complement()
    }

    pub fn contains(&self, value: u128) -> bool {
        let index = self.0.partition_point(|(_, last)| *last < value);
        self.0.get(index).is_some_and(|(first, _)| *first <= value)
    }

    pub fn contains_address(&self, address: IpAddr) -> bool {
        self.contains(address.bits())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (u128, u128)> {
        self.0.iter().copied()
    }

    fn complement(&self) -> Ranges {
        let mut gaps = Vec::new();
        let mut next = Some(0);
        for (first, last) in self.iter() {
            gaps.extend(next.zip(first.checked_sub(1)));
            next = last.checked_add(1);
        }
        gaps.extend(next.map(|first| (first, u128::MAX)));
        Ranges(gaps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Values at both ends of the type.
    fn value() -> impl Strategy<Value = u128> {
        prop_oneof![0..12u128, u128::MAX - 11..=u128::MAX]
    }

    proptest! {
        #[test]
        fn a_difference_has_the_values_of_one_side_only(
            kept in prop::collection::vec((value(), value()), 0..5),
            removed in prop::collection::vec((value(), value()), 0..5),
        ) {
            let found = Ranges::new(kept.clone()).without(&Ranges::new(removed.clone()));
            for value in (0..13).chain(u128::MAX - 12..=u128::MAX) {
                let has = |ranges: &[(u128, u128)]| ranges.iter().any(|(first, last)| (*first..=*last).contains(&value));
                prop_assert_eq!(found.contains(value), has(&kept) && !has(&removed));
            }
            prop_assert!(found.0.windows(2).all(|pair| pair[0].1 + 1 < pair[1].0));
        }
    }
}
