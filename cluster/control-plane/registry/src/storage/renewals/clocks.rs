//! The wall clocks of the servers, as their heartbeats report them.
//!
//! The quorum's time is the earliest time that a majority of the clocks has not passed. It is unknown without recent clocks of a
//! majority of the voters.
//!
//! | time | the next record |
//! |---|---|
//! | the writer's clock is more than a minute ahead of the quorum's time | has the quorum's time |
//! | the record or a Lease is more than a minute ahead of the quorum's time | lowers it, also for a silent holder |
//! | the record is ahead of the writer's clock in any other way | adds a second |
//!
//! Kubernetes' node controller ignores a lowered time until the Node's status changes. So the response to the node's next heartbeat asks
//! its agent to write the status.

use std::collections::HashMap;
use std::time::Duration;

use jiff::Timestamp;
use tokio::time::Instant;

/// An older reading does not count.
const MAX_AGE: Duration = Duration::from_secs(30);

/// The last reading of each server's clock, with the time of its arrival.
#[derive(Default)]
pub(super) struct Clocks(HashMap<String, (Timestamp, Instant)>);

impl Clocks {
    pub(super) fn insert(&mut self, server: &str, time: Timestamp, now: Instant) {
        self.0.retain(|_, (_, at)| now - *at < MAX_AGE);
        self.0.insert(server.to_owned(), (time, now));
    }

    /// Returns the earliest time that a majority of the `voters` has not passed; `None` if too few clocks are known. So a
    /// minority whose clocks are behind cannot lower it.
    pub(super) fn quorum_time(&self, voters: usize, now: Instant) -> Option<Timestamp> {
        let recent = self.0.values().filter(|(_, at)| now - *at < MAX_AGE);
        let mut times: Vec<_> = recent.filter_map(|(time, at)| time.checked_add(now - *at).ok()).collect();
        times.sort_unstable();
        times.get(voters / 2).copied()
    }
}
