//! Decides whether missing heartbeat acknowledgements mean that this node is isolated. Pure.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::sabotage::{self, Sabotage};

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
    pub fn silence(&self) -> Duration {
        Duration::from_millis(self.silence_ms)
    }

    /// Returns whether the node has contact, if the cluster considers it unreachable after `grace` without a heartbeat.
    pub fn has_contact(&self, grace: Duration) -> bool {
        self.silence() <= grace / 2
    }
}

/// Reason for missing acknowledgements of this node's heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Diagnosis {
    /// There is no other node that could take over pods.
    Alone,
    /// The control plane is down for all nodes.
    Outage,
    /// Other nodes have lost contact only just now: it is not yet clear whether this is an outage.
    Unclear,
    /// The control plane may work, and consider this node unreachable.
    Isolated,
}

/// Decides from this node's time without contact (`silence`), the number of other nodes in the cluster, and the reports
/// of those that answered. The cluster considers a node unreachable after `grace` without a heartbeat.
///
/// A neighbour with contact means isolation: heartbeats are relayed through it when possible. If they are still not
/// acknowledged, the control plane works but does not receive them. A neighbour that lost contact long before this node
/// is no evidence about the API servers.
pub fn decide(silence: Duration, others: usize, reports: &[Report], grace: Duration) -> Diagnosis {
    if others == 0 {
        return Diagnosis::Alone;
    }
    if reports.iter().any(|report| report.has_contact(grace)) {
        return Diagnosis::Isolated;
    }
    // They lost contact for the same reason as this node, or later.
    let reports_without_contact = reports
        .iter()
        .map(Report::silence)
        .filter(|other| *other <= silence + 2 * grace || sabotage::is(Sabotage::OldSilenceProvesOutage));
    match reports_without_contact.max() {
        None if sabotage::is(Sabotage::IsolationCountsAsOutage) => Diagnosis::Outage,
        Some(_) if sabotage::is(Sabotage::OutageCountsAsIsolation) => Diagnosis::Isolated,
        None => Diagnosis::Isolated,
        Some(longest) if longest > grace => Diagnosis::Outage,
        Some(_) => Diagnosis::Unclear,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diagnosis_by_the_reports_of_other_nodes() {
        const DAY: u64 = 86_400;
        for (silence_s, others, reports, expected, why) in [
            (60, 0, vec![], Diagnosis::Alone, "one node is never isolated"),
            (DAY, 0, vec![], Diagnosis::Alone, "however long it lasts"),
            (60, 4, vec![], Diagnosis::Isolated, "no other node responds"),
            (60, 4, vec![60], Diagnosis::Outage, "one report is sufficient"),
            (DAY, 4, vec![DAY, DAY + 2], Diagnosis::Outage, "however long it lasts"),
            (60, 4, vec![69, DAY], Diagnosis::Outage, "its contact ended a little before that of this node"),
            (60, 4, vec![20], Diagnosis::Outage, "its contact ended after that of this node"),
            (60, 4, vec![DAY], Diagnosis::Isolated, "it was cut off long before"),
            (60, 4, vec![60, 1], Diagnosis::Isolated, "the servers hear another node"),
            (6, 4, vec![4, 4], Diagnosis::Unclear, "they may just have been slow"),
            (3, 4, vec![2], Diagnosis::Isolated, "the servers hear another node"),
        ] {
            let reports: Vec<Report> =
                reports.into_iter().map(|s| Report { silence_ms: s * 1000, is_direct: true }).collect();
            let silence = Duration::from_secs(silence_s);
            let grace = Duration::from_secs(5);
            assert_eq!(decide(silence, others, &reports, grace), expected, "{why}");
        }
    }
}
