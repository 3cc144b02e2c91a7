//! Promises that a witness has granted.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::sabotage::{self, Sabotage};

/// Number of nodes from which the oldest promise is dropped.
const MAX_NODES: usize = 10_000;

/// The time for which a witness, or the servers, have granted no promise to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Silence {
    /// Changes with each promise.
    pub version: u64,
    pub duration: Duration,
}

/// The answer of a witness to the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statement {
    /// Its own address.
    pub witness: SocketAddr,
    pub silence: Silence,
}

#[derive(Clone, Copy, Debug)]
struct Grant {
    version: u64,
    at: Duration,
}

/// The last promise to each node, in memory only. Times count from the start of the process.
#[derive(Clone, Debug)]
pub struct Ledger {
    grants: BTreeMap<String, Grant>,
    /// Stands for all promises that are not listed: those of earlier processes, and dropped ones.
    unlisted: Grant,
    last_version: u64,
}

impl Ledger {
    /// `first_version` must be random, so that no two processes use the same versions.
    pub fn new(first_version: u64) -> Ledger {
        let unlisted = Grant { version: first_version, at: Duration::ZERO };
        Ledger { grants: BTreeMap::new(), unlisted, last_version: first_version }
    }

    /// Records a promise, before it is sent.
    pub fn grant(&mut self, node: &str, now: Duration) {
        self.last_version = self.last_version.wrapping_add(1);
        self.grants.insert(node.to_owned(), Grant { version: self.last_version, at: now });
        if self.grants.len() > MAX_NODES
            && let Some(oldest) = self.grants.values().copied().min_by_key(|grant| grant.at)
        {
            self.grants.retain(|_, grant| grant.version != oldest.version);
            self.unlisted = oldest;
        }
    }

    pub fn silence(&self, node: &str, now: Duration) -> Silence {
        let listed = self.grants.get(node);
        let last = listed.unwrap_or(&self.unlisted);
        if listed.is_none() && sabotage::is(Sabotage::RestartEndsPromises) {
            return Silence { version: last.version, duration: Duration::MAX };
        }
        Silence { version: last.version, duration: now.saturating_sub(last.at) }
    }
}
