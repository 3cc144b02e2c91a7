//! Decides whether a silent machine has failed alone. Pure.
//!
//! Machines that fail together usually have a common cause, such as a switch, and return together.

use crate::{
    node::options::KUBERNETES_GRACE,
    sabotage::{self, Sabotage},
};
use std::{ops::Range, time::Duration};
use tokio::time::Instant;

/// Two nodes have failed together if their heartbeats stopped within this time.
const SIMULTANEOUS: Duration = Duration::from_secs(10);
/// A node with a heartbeat within this time is connected.
const RECENT_HEARTBEAT: Duration = Duration::from_secs(2);

/// Returns whether a node whose heartbeats stopped at `later` has failed together with one whose heartbeats stopped at `earlier`.
pub(super) fn is_together(earlier: Instant, later: Instant) -> bool {
    earlier + SIMULTANEOUS >= later
}

/// Node whose machine answers nobody.
pub(super) struct SilentNode {
    pub last_heartbeat: Instant,
    /// Last heartbeats of the other agents, except those whose machines answer without them.
    pub others: Vec<Instant>,
    /// Times for which other agents were away.
    pub absences: Vec<Range<Instant>>,
}

impl SilentNode {
    /// Returns the time until the node may have been the only silent one for `duration`; zero if it has. Later failures
    /// do not count.
    pub fn until_alone_for(&self, duration: Duration, now: Instant) -> Duration {
        let is_silent_too = |other: &Instant| {
            // This node's failover has begun when such a failure shows, and goes on.
            let is_later = !is_together(self.last_heartbeat, *other + RECENT_HEARTBEAT);
            let is_related = is_together(*other, self.last_heartbeat) || now - *other < KUBERNETES_GRACE;
            now - *other >= RECENT_HEARTBEAT && is_related && !is_later
        };
        if self.others.iter().any(is_silent_too) && !sabotage::is(Sabotage::SimultaneousFailuresIgnored) {
            return RECENT_HEARTBEAT;
        }
        // After a common failure, this node is likely to return, too. Short absences that began later have another cause.
        let was_common = |absence: &&Range<Instant>| {
            absence.start <= self.last_heartbeat + SIMULTANEOUS
                || absence.end - absence.start >= KUBERNETES_GRACE
        };
        let returned = self.absences.iter().filter(was_common).map(|absence| absence.end).max();
        returned.map_or(Duration::ZERO, |returned| returned + duration - now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_alone_unless_another_has_failed_with_it() {
        let start = Instant::now();
        let second = |second| start + Duration::from_secs(second);
        // The node's last heartbeat was at second 100, and it is second 130. Last heartbeat and absence of the other node.
        for (other, absence, expected_s) in [
            (130, None, 0),
            (100, None, 2),
            (108, None, 2),
            (109, None, 0),
            (120, None, 0),
            (85, None, 2),
            (80, None, 0),
            (130, Some(124..130), 0),
            (130, Some(100..127), 7),
        ] {
            let node = SilentNode {
                last_heartbeat: second(100),
                others: vec![second(other)],
                absences: Vec::from_iter(absence.clone().map(|away| second(away.start)..second(away.end))),
            };
            let left = node.until_alone_for(Duration::from_secs(10), second(130));
            assert_eq!(left.as_secs(), expected_s, "{other} {absence:?}");
        }
    }
}
