//! The decision of the servers that a pod has been killed on its node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::ledger::Silence;
use crate::sabotage::{self, Sabotage};
use crate::terms::{Limits, Terms};

/// The clocks of two machines differ in speed by at most one part in this number.
const DRIFT_DIVISOR: u32 = 100;
/// Time within which a guard kills its pod after the deadline.
const KILL_MARGIN: Duration = Duration::from_secs(2);

/// The answers to one round of questions about a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Answers {
    pub servers: Silence,
    /// By the address that each witness reports as its own.
    pub witnesses: BTreeMap<SocketAddr, Silence>,
}

/// Returns the time after which a promise has certainly run out, by the clock of the one that granted it.
pub fn release_delay(limits: Limits) -> Duration {
    let lifetime =
        if sabotage::is(Sabotage::ReleasedWhileStopping) { limits.stop_after() } else { limits.kill_after() };
    let drift = if sabotage::is(Sabotage::DriftIgnored) { Duration::ZERO } else { lifetime / DRIFT_DIVISOR };
    lifetime + drift + KILL_MARGIN
}

/// Returns whether a pod that declared `terms` has been killed. The pod must be read before the second round begins, and so must
/// all first answers. These may be outdated, but the second ones must be current.
pub fn may_release(terms: &Terms, first: &Answers, second: &Answers) -> bool {
    let consents = |first: &Silence, second: &Silence| {
        let is_unchanged = first.version == second.version || sabotage::is(Sabotage::AskedOnce);
        is_unchanged && first.duration >= release_delay(terms.limits)
    };
    let consenting = terms.witnesses.iter().filter(|witness| {
        let both = first.witnesses.get(&witness.address).zip(second.witnesses.get(&witness.address));
        both.is_some_and(|(first, second)| consents(first, second))
    });
    let servers_consent =
        consents(&first.servers, &second.servers) || sabotage::is(Sabotage::ServersNotAsked);
    servers_consent && consenting.count() >= terms.consents_needed()
}
