//! A partition that grows in two steps, and a firewall that stays.

use std::slice::from_ref;

use anyhow::{Context, Result};
use faults::fault::Condition::Silent;
use faults::inject::network::{self, separated};
use faults::{Injection, StopRequest};

use crate::declarations;

/// Seconds after a cut at which something is decided: a heartbeat, the probe of the machine, a change of witnesses, a withdrawal,
/// the stop, the kill and the release of `fast`, and the long grace period.
const CONSTANTS: [f64; 8] = [1.0, 2.5, 5.0, 10.0, 13.0, 17.0, 19.2, 50.0];
/// Seconds for which both nodes are cut off: enough to replace `fast`.
const TOGETHER: f64 = 30.0;

/// Returns the seconds between the steps. The values 0 to 999 cover a second on both sides of each constant.
fn distance(value: i64) -> f64 {
    let value = value.rem_euclid(1000) as usize;
    CONSTANTS[value % CONSTANTS.len()] + value as f64 / 500.0 - 1.0
}

/// Returns the node after this one, in a ring.
pub fn next_node(injection: &Injection, node: &str) -> String {
    let nodes = &injection.cluster.hosts.nodes;
    nodes.iter().skip_while(|other| *other != node).nth(1).unwrap_or(&nodes[0]).clone()
}

/// Cuts a node off, and then moves a second one to its side, so that they reach only each other.
pub fn split_nodes(injection: &Injection) -> Result<()> {
    let first = &injection.fault.hosts;
    let second = next_node(injection, injection.host());
    let second = from_ref(&second);
    let mut rest = injection.cluster.hosts.all();
    rest.retain(|host| !first.contains(host) && !second.contains(host));
    let cut_second = |others: &[String], seconds: f64| {
        separated(injection, second, others, || {
            injection.pause(seconds);
            Ok(())
        })
    };
    separated(injection, first, &rest, || {
        cut_second(first, distance(injection.fault.value))?;
        injection.step("joined by", second, &[Silent], || cut_second(&rest, TOGETHER))
    })
}

/// Closes port 10250 between the nodes for the rest of the run, and waits until they have withdrawn their declarations.
pub fn firewall_nodes(injection: &Injection) -> Result<()> {
    network::firewall_nodes(injection)?;
    StopRequest::default()
        .retry(declarations::TIMEOUT, || declarations::check(&injection.cluster.api, |_| false))
        .context("a node without witnesses has not withdrawn")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_distances_surround_every_constant() {
        for constant in CONSTANTS {
            for tenths in -9..=9 {
                let wanted = constant + f64::from(tenths) / 10.0;
                assert!((0..1000).any(|value| (distance(value) - wanted).abs() < 0.02), "{wanted}");
            }
        }
    }
}
