//! Record of the heartbeats that the servers have acknowledged.

use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The silence of a new process begins with this time, so that it does not look like contact.
const INITIAL_SILENCE: Duration = Duration::from_secs(6);

/// A node's connectivity to the API servers, as reported to other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// Age of the last acknowledged heartbeat, in milliseconds.
    pub silence_ms: u64,
    /// Direct connection to an API server, not relayed by another node.
    pub is_direct: bool,
}

impl Report {
    /// Returns whether the node has contact, if the cluster considers it unreachable after `grace` without a heartbeat.
    pub fn has_contact(&self, grace: Duration) -> bool {
        Duration::from_millis(self.silence_ms) <= grace / 2
    }
}

/// Contact record of one node.
pub struct ContactRecord {
    started: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Send time of the last acknowledged heartbeat.
    contact: Option<Instant>,
    promise: Option<Duration>,
    needs_promise: bool,
    needs_status: bool,
}

impl Default for ContactRecord {
    fn default() -> Self {
        ContactRecord { started: Instant::now(), state: Mutex::default() }
    }
}

impl ContactRecord {
    /// Records that an API server acknowledged the heartbeat sent at `sent`.
    pub fn acknowledged(&self, sent: Instant) {
        self.state.lock().contact = Some(sent);
    }

    /// Returns the age of the last acknowledged heartbeat.
    pub fn silence(&self) -> Duration {
        let contact = self.state.lock().contact;
        contact.map_or_else(|| self.started.elapsed() + INITIAL_SILENCE, |last| last.elapsed())
    }

    /// Records that the servers have stored a heartbeat, which is their promise. `sent` counts from the boot.
    pub fn stored(&self, sent: Duration) {
        let mut state = self.state.lock();
        state.promise = Some(sent);
        state.needs_promise = false;
    }

    /// Returns the send time of the last stored heartbeat.
    pub fn promise(&self) -> Option<Duration> {
        self.state.lock().promise
    }

    /// Asks for a write of the Node's status, changed or not.
    pub fn request_status(&self) {
        self.state.lock().needs_status = true;
    }

    /// Returns whether a write of the status was requested since the last call.
    pub fn take_status_request(&self) -> bool {
        std::mem::take(&mut self.state.lock().needs_status)
    }

    /// Asks for the next heartbeat to be stored.
    pub fn request_promise(&self) {
        self.state.lock().needs_promise = true;
    }

    pub fn needs_promise(&self) -> bool {
        self.state.lock().needs_promise
    }
}
