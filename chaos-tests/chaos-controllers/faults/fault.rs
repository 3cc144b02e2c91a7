//! Faults of a scenario, derived from its undisturbed run. Runs are equal until their fault, so a revision names the same
//! change in all of them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use fake_api::{Author, Change};
use serde::{Deserialize, Serialize};

use crate::process::TICK;

/// Time without controllers in [`Kind::Downtime`], and without events in [`Kind::Gap`].
pub const PAUSE: Duration = Duration::from_secs(10);
/// Delay of events in [`Kind::Delay`], and after the restarts with a stale cache.
pub const LAG: Duration = Duration::from_secs(3);
/// Delay of the event in [`Kind::LostResponse`].
pub const LATE_EVENT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// The controllers are killed after this write, before its response, and restart at once.
    Crash,
    /// The same, but they restart after [`PAUSE`].
    Downtime,
    /// This write is applied, but its response is a timeout, and its event is late.
    LostResponse,
    /// From this change on, the watches of its resource miss all events for [`PAUSE`]; then they list again.
    Gap,
    /// All events of this change's resource are late by [`LAG`].
    Delay,
    /// A crash after this write. The cache of its resource restarts from the state before it, and is late by [`LAG`].
    StaleCrash,
    /// A restart after the last step. The cache of this change's resource restarts from the state before it.
    StaleRestart,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fault {
    pub kind: Kind,
    pub revision: u64,
    pub plural: String,
}

impl Fault {
    pub fn kind_name(&self) -> &'static str {
        match self.kind {
            Kind::Crash => "crash",
            Kind::Downtime => "downtime",
            Kind::LostResponse => "lost-response",
            Kind::Gap => "gap",
            Kind::Delay => "delay",
            Kind::StaleCrash => "stale-crash",
            Kind::StaleRestart => "stale-restart",
        }
    }

    pub fn name(&self) -> String {
        format!("{}-{}", self.kind_name(), self.revision)
    }
}

/// Returns the faults for the changes of an undisturbed run. Of the changes that one author makes to one resource within a
/// tick, only the first begins a gap or a stale cache.
pub fn enumerate(changes: &[Arc<Change>]) -> Vec<Fault> {
    let mut faults = Vec::new();
    let mut resources = BTreeSet::new();
    let mut bursts = Vec::new();
    for change in changes.iter().filter(|change| change.resource.plural != "leases") {
        let plural = &change.resource.plural;
        let mut add = |kinds: &[Kind]| {
            faults.extend(kinds.iter().map(|kind| Fault {
                kind: *kind,
                revision: change.revision,
                plural: plural.clone(),
            }));
        };
        if matches!(change.author, Author::Controllers(_)) {
            add(&[Kind::Crash, Kind::Downtime, Kind::LostResponse, Kind::StaleCrash]);
        }
        let burst = (plural, change.author, change.at.as_millis() / TICK.as_millis());
        if !bursts.contains(&burst) {
            bursts.push(burst);
            add(&[Kind::Gap, Kind::StaleRestart]);
        }
        if resources.insert(plural) {
            add(&[Kind::Delay]);
        }
    }
    faults
}
