//! Calls by name, to a Service and through an Ingress, fail only within the bounds of the faults.

use faults::fault::Condition::*;
use faults::fault::is_server;
use faults::monitor::calls::{self, Call};

use super::History;
use super::policies::REPAIR;
use super::stops::GRACE;
use crate::bounds::{Bounds, TOLERANCE, has};
use crate::records::{self, Run};
use crate::times::Times;

const DESTINATIONS: [&str; 2] = ["web", "ingress"];
/// Seconds in which a change of endpoints reaches all nodes, on a busy machine.
const PROPAGATION: f64 = 5.0;
/// Seconds after which the pods of a silent machine leave their Services.
const DETECTION: f64 = 5.0;
/// Seconds in which a proxy is replaced, or restarted with back-off, and is ready.
const NEW_PROXY: f64 = 30.0;

pub fn check(history: &History<'_>) -> Vec<(f64, String)> {
    let of_destination = |name: &&str| {
        let groups = calls::failures(&required(history, name)).into_iter();
        let describe = |group: calls::Failures| {
            let count = group.count;
            let seconds = group.to - group.from;
            let sources = group.sources.join(", ");
            (
                group.from,
                format!("{count} calls to {name} failed in {seconds:.1} s, from {sources}: {}", group.error),
            )
        };
        groups.map(describe).collect::<Vec<_>>()
    };
    DESTINATIONS.iter().flat_map(of_destination).collect()
}

/// Returns the share of all calls that had to succeed.
pub fn required_share(history: &History<'_>) -> f64 {
    let count = |calls: &dyn Fn(&str) -> Vec<Call>| {
        DESTINATIONS.iter().map(|name| calls(name).len()).sum::<usize>() as f64
    };
    count(&|name| required(history, name)) / count(&|name| records::calls(history.runs, name, 0.0)).max(1.0)
}

/// Returns the calls to a destination that no fault excuses.
fn required(history: &History<'_>, destination: &str) -> Vec<Call> {
    let mut all = records::calls(history.runs, destination, 0.0);
    for node in &history.bounds.hosts.nodes {
        let excused =
            if destination == "web" { to_service(history, node) } else { through_ingress(history, node) };
        all.retain(|call| call.source != *node || !excused.overlaps(call.from, call.to + TOLERANCE));
    }
    all
}

/// Returns the times in which calls from a node to the Service may fail.
fn to_service(history: &History<'_>, source: &str) -> Times {
    let bounds = &history.bounds;
    let late = bounds.node_disturbed(source);
    let between_nodes = bounds.when(|fault| {
        has(fault, &[LinkCut])
            && fault.hosts.iter().any(|host| host == source)
            && !fault.hosts.iter().any(|host| is_server(host))
    });
    let overlay = bounds.other_nodes("", |node| bounds.during(node, &[Lossy, OverlayCut]));
    // The files of a pod's resolver are on its node's disk.
    let own = (bounds.during(source, &[Off, Silent, AllSilent, NodeDeleted, DiskFailed])
        | bounds.anywhere(&[ServicesBroken])
        | unserved(history))
    .until_quiet(&late, 2.0 * PROPAGATION);
    let repaired =
        bounds.during(source, &[RulesLost, DnsAway]).until_quiet(&bounds.agent_away(source), REPAIR);
    let stopped = history
        .runs
        .iter()
        .filter(|run| run.identity.app == "web")
        .filter_map(|run| stale_endpoint(bounds, run, &late));
    let lost = bounds.other_nodes(source, |node| lost_node(bounds, node, &late));
    own | repaired | (between_nodes | overlay).longer(PROPAGATION) | stopped.collect() | lost
}

/// Returns the times in which calls from a node through the Ingress may fail. Its proxies may be on any node.
fn through_ingress(history: &History<'_>, source: &str) -> Times {
    let bounds = &history.bounds;
    let is_application =
        |pod: &Option<String>| history.runs.iter().any(|run| Some(&run.identity.uid) == pod.as_ref());
    // A node that is known to be lost has no proxy that gets calls.
    let lost = |node: &str| bounds.during(node, &[Off, Silent]);
    let known = |node: &str| lost(node).after(DETECTION) & !lost(node).touching(&bounds.tunneled(node));
    let on_any_node =
        |times: &dyn Fn(&str) -> Times| bounds.other_nodes("", |node| times(node) & !known(node));
    let late = on_any_node(&|node| bounds.runtime_disturbed(node));
    let several_lost = bounds.other_nodes("", |node| lost(node) & bounds.other_nodes(node, lost));
    let removed = on_any_node(&|node| {
        bounds.during(node, &[Off, Silent, Drained, DiskFull])
            | bounds.stalled_too_long(node)
            | bounds.no_heartbeats(node).after(GRACE - TOLERANCE)
    });
    let stopped = bounds
        .when(|fault| has(fault, &[ProxyAway]) || (has(fault, &[PodStopped]) && !is_application(&fault.pod)));
    let without_proxy = (stopped | removed | several_lost).until_quiet(&late, NEW_PROXY);
    // A proxy gets its endpoints as a file from its agent.
    let second_hop = on_any_node(&|node| to_service(history, node)).until_quiet(&late, PROPAGATION);
    to_service(history, source) | without_proxy | second_hop
}

/// Returns the time in which a container that has stopped may still be an endpoint.
fn stale_endpoint(bounds: &Bounds<'_>, run: &Run, late: &Times) -> Option<Times> {
    let node = &run.identity.node;
    let at = run.stopped()?;
    // The servers remove the endpoints of a silent node without its help.
    let is_lost = bounds.during(node, &[Off, Silent]).overlaps(at, at + TOLERANCE);
    (!is_lost).then(|| {
        Times::between(at, run.last)
            .until_quiet(&(bounds.runtime_disturbed(node) | late.clone()), PROPAGATION)
    })
}

/// Returns the times in which the pods of a node that is off, silent or deleted may get calls that they cannot serve.
fn lost_node(bounds: &Bounds<'_>, node: &str, late: &Times) -> Times {
    let lost = bounds.during(node, &[Off, Silent]);
    // The servers distinguish a silent machine from their own isolation by reaching another node.
    let unsure = late.clone()
        | bounds.other_nodes(node, |other| bounds.no_heartbeats(other) | bounds.unanswering(other));
    let back = lost.ends().until_quiet(&(bounds.runtime_disturbed(node) | late.clone()), PROPAGATION);
    let undetected = lost.starts().until_quiet(&unsure, DETECTION + PROPAGATION)
        | lost.touching(&bounds.tunneled(node)).starts().until_quiet(&unsure, GRACE + 2.0 * PROPAGATION);
    let undetected = undetected & (lost.clone() | back.clone());
    let deleted = bounds.during(node, &[NodeDeleted]);
    // A deleted Node comes back only after its agent has started again.
    let registered = deleted.ends().until_quiet(&(bounds.node_disturbed(node) | late.clone()), PROPAGATION);
    undetected | back | deleted.starts().until_quiet(late, PROPAGATION) | registered
}

/// Returns the times in which no container of `web` runs on a node that is surely Ready and reachable.
fn unserved(history: &History<'_>) -> Times {
    let bounds = &history.bounds;
    let serving = |run: &Run| {
        let node = &run.identity.node;
        let missing = bounds.no_heartbeats(node);
        let unready = missing.touching(&bounds.unanswering(node))
            | missing.after(GRACE - TOLERANCE)
            | bounds.stalled_too_long(node)
            | bounds.during(node, &[Drained]);
        let unready = (unready | Times::between(run.start, run.start))
            .until_quiet(&bounds.runtime_disturbed(node), PROPAGATION);
        Times::between(run.start, run.stopped().unwrap_or(f64::MAX)) & !unready
    };
    let served: Times = history.runs.iter().filter(|run| run.identity.app == "web").map(serving).collect();
    !served & Times::between(0.0, f64::MAX / 2.0).after(PROPAGATION)
}
