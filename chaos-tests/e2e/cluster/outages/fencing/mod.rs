//! Fencing under faults. The scenarios are judged by what the pods record, so they also run with an earlier release.
//!
//! - `lab.rs`: the cluster and its daemons; `application.rs`: a pod that records when and where it runs
//! - `isolation.rs`: a node is cut off; `control_plane.rs`: the servers stall or fail; `upgrade.rs`: two releases run together

mod application;
mod control_plane;
mod isolation;
mod lab;
mod upgrade;

use libtest_mimic::Trial;

use crate::cluster::support::local::cluster_program;
use crate::steps::{self, Group};
use lab::Lab;

type Scenario = fn(&Lab);

const SCENARIOS: &[(&str, Scenario)] = &[
    ("off_unless_asked_for", isolation::off_unless_asked_for),
    ("dead_agent", isolation::dead_agent),
    ("growing_partition", isolation::growing_partition),
    ("other_nodes_flap_and_leave", isolation::other_nodes_flap_and_leave),
    ("outage_behind_a_firewall", control_plane::outage_behind_a_firewall),
    ("long_stall", control_plane::long_stall),
    ("recurring_stalls", control_plane::recurring_stalls),
];
const HOSTS_WITH_DISKS: &[&str] = &["server-1", "server-2", "server-3", "node-1"];
/// A fenced pod is stopped 7 s after the last promise, killed after 9 s, and released after 11 s.
const TOLERATION_S: u64 = 2;

pub fn tests() -> Vec<Trial> {
    let group =
        Group::new("faults::fencing", || Lab::start(cluster_program(), TOLERATION_S, HOSTS_WITH_DISKS));
    let repairable = SCENARIOS.iter().map(|(name, scenario)| {
        group.step(name, |lab| {
            scenario(lab);
            lab.reset();
        })
    });
    let failed_disk = group.end("failed_disk", |lab| isolation::failed_disk(&lab));
    let upgrade = steps::test("faults::fencing::upgrade_and_rollback", upgrade::run);
    repairable.chain([failed_disk, upgrade]).collect()
}
