//! The content of a declaration. Its JSON is stored in the conditions of pods.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::sabotage::{self, Sabotage};

/// Time limits of a pod, counted from the last promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Limits {
    /// Its graceful termination begins after this time.
    pub stop_after_seconds: u32,
    /// Its processes are killed after this time.
    pub kill_after_seconds: u32,
}

impl Limits {
    pub fn stop_after(self) -> Duration {
        Duration::from_secs(self.stop_after_seconds.into())
    }

    pub fn kill_after(self) -> Duration {
        Duration::from_secs(self.kill_after_seconds.into())
    }
}

/// The agent of another node, which grants promises.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Witness {
    pub node: String,
    /// Its identity: a new machine may take the node's name while the old one still grants promises.
    pub address: SocketAddr,
}

/// The conditions under which a node stops a pod.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Terms {
    #[serde(flatten)]
    pub limits: Limits,
    pub witnesses: Vec<Witness>,
}

impl Terms {
    /// Returns the number of witnesses whose promises keep the pod running: a majority.
    pub fn promises_needed(&self) -> usize {
        if sabotage::is(Sabotage::OneWitnessPromises) { 1 } else { self.witnesses.len() / 2 + 1 }
    }

    /// Returns the number of witnesses that must consent to a release: so many that the others are no majority.
    pub fn consents_needed(&self) -> usize {
        if sabotage::is(Sabotage::OneWitnessConsents) { 1 } else { self.witnesses.len().div_ceil(2) }
    }
}
