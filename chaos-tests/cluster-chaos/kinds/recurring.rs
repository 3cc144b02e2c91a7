//! Small faults that recur while a node is lost. Each lasts until the cluster has reacted to that loss, and fails if it does not.

use std::slice::from_ref;

use anyhow::{Context, Result, ensure};
use faults::api::{is_ready, text};
use faults::fault::Condition::{DaemonAway, DiskStalled, Silent};
use faults::inject::network::separated;
use faults::inject::process::stop_and_wait;
use faults::{Api, Clock, Injection, StopRequest};
use rustix::process::Signal;
use serde_json::Value;

use super::machine::stall_disks;
use super::partitions::next_node;
use super::procedures::until_healthy;
use super::site;
use crate::declarations::{self, is_declared};
use crate::workload::PODS;

/// Seconds of each small fault: just enough to be noticed.
const AGENT_PAUSE: f64 = 6.0;
const DISK_STALL: f64 = 2.7;
/// Seconds between two of them: less than the timers that they must not reset.
const CALM: f64 = 15.0;
/// Seconds for the reaction to a silent machine, which is due after 20 s, and to a dead agent or a silent site, which is
/// due after about 65 s.
const SILENT_TIMEOUT: f64 = 60.0;
const DEAD_AGENT_TIMEOUT: f64 = 120.0;

/// A node is cut off, while the agent of another one is frozen again and again.
pub fn flap_agent(injection: &Injection) -> Result<()> {
    let cluster = &injection.cluster;
    let lost = choose_node(injection)?;
    let flapping = next_node(injection, &lost);
    let freeze = || {
        let agent = cluster.daemon(&flapping).context("the agent does not run")?;
        agent.signal(Signal::STOP)?;
        injection.pause(AGENT_PAUSE);
        agent.signal(Signal::CONT)
    };
    let flap = || injection.step("freeze-agent", from_ref(&flapping), &[DaemonAway], freeze);
    let timeout = if site::router(cluster, &lost).exists() { DEAD_AGENT_TIMEOUT } else { SILENT_TIMEOUT };
    injection.step("unplug-node", from_ref(&lost), &[Silent], || {
        separated(injection, from_ref(&lost), &cluster.hosts.all(), || {
            repeat_until_detected(injection, &lost, timeout, flap)
        })
    })
}

/// An agent is dead, while the disks of all servers stall again and again.
pub fn flap_server_disks(injection: &Injection) -> Result<()> {
    let cluster = &injection.cluster;
    let servers = &cluster.hosts.servers;
    let lost = choose_node(injection)?;
    let stall = || {
        injection.step("stall-disk", servers, &[DiskStalled], || stall_disks(injection, servers, DISK_STALL))
    };
    injection.step("kill-agent", from_ref(&lost), &[DaemonAway], || {
        let result = stop_and_wait(cluster, from_ref(&lost), Signal::KILL)
            .and_then(|()| repeat_until_detected(injection, &lost, DEAD_AGENT_TIMEOUT, stall));
        cluster.start(&lost).and(result)
    })
}

fn fast_pods(api: &Api) -> Result<Vec<Value>> {
    api.list(&format!("{PODS}?labelSelector=app%3Dfast"))
}

/// Selects a node that has a pod of `fast`.
fn choose_node(injection: &Injection) -> Result<String> {
    until_healthy(&injection.cluster)?;
    let pods = StopRequest::default().retry(declarations::TIMEOUT, || fast_pods(&injection.cluster.api))?;
    let nodes = pods.iter().map(|pod| text(pod, "/spec/nodeName").to_owned());
    injection.choose(nodes.filter(|node| !node.is_empty()).collect(), "node with a pod of fast")
}

fn repeat_until_detected(
    injection: &Injection,
    lost: &str,
    timeout: f64,
    disturb: impl Fn() -> Result<()>,
) -> Result<()> {
    let clock = Clock::start();
    loop {
        disturb()?;
        let detected = StopRequest::default().retry(CALM, || check_detected(&injection.cluster.api, lost));
        if detected.is_ok() || clock.now() > timeout || injection.is_interrupted() {
            return detected.with_context(|| format!("{:.0} s after the loss of {lost}", clock.now()));
        }
    }
}

fn check_detected(api: &Api, lost: &str) -> Result<()> {
    ensure!(!is_ready(&api.get(&format!("/api/v1/nodes/{lost}"))?), "it is still Ready");
    for pod in fast_pods(api)? {
        let is_due = text(&pod, "/spec/nodeName") == lost && is_declared(&pod);
        ensure!(!is_due, "its fenced pod {} is not released", text(&pod, "/metadata/name"));
    }
    Ok(())
}
