//! No container is stopped unless docs/operate/failures.md allows it.

use faults::fault::Condition::*;
use faults::fault::Injected;

use super::{History, promises};
use crate::bounds::{Bounds, RECOVERY, TOLERANCE, has};
use crate::kinds::UPGRADE;
use crate::records::Run;
use crate::times::Times;
use crate::user;
use crate::workload::{FAST_TOLERATION, SHORT_TOLERANT};

/// Seconds without a heartbeat after which a node is unreachable: if its machine is silent, and if it answers.
pub const SILENT_GRACE: f64 = 5.0;
pub const GRACE: f64 = 50.0;
const TOLERATION: f64 = 300.0;
/// Seconds after its grace period at which the interchangeable pods of a single silent machine get an extra replica.
const FAILOVER_DELAY: f64 = 5.0;
/// Seconds in which a decision to stop a pod reaches its container.
pub const DELIVERY: f64 = 15.0;
/// Age in seconds of the last promise that a guard knows when a fault begins.
const PROMISE_AGE: f64 = 3.0;
const STATEFUL_SETS: [&str; 5] = ["db", "disk", "member", "fast", "tolerant"];

pub fn check(history: &History<'_>) -> Vec<(f64, String)> {
    let violation = |run: &Run| {
        let at = run
            .stopped()
            .filter(|at| *at >= 0.0 && !allowed(&history.bounds, run).overlaps(*at, at + TOLERANCE))?;
        Some((at, format!("{run} was {}", if run.terminated.is_some() { "terminated" } else { "killed" })))
    };
    history
        .runs
        .iter()
        .filter(|run| !user::APPS.contains(&run.identity.app.as_str()))
        .filter_map(violation)
        .collect()
}

/// Returns the times in which a container may be stopped.
pub fn allowed(bounds: &Bounds<'_>, run: &Run) -> Times {
    let faults = without_upgrade(bounds);
    let replaced = match run.identity.app.as_str() {
        "web" => failover(&Bounds { faults: &faults, ..*bounds }, &run.identity.node),
        _ => Times::default(),
    };
    without_replacement(bounds, run) | replaced
}

/// An upgrade stops one daemon at a time and in order, which must stop no pod.
fn without_upgrade(bounds: &Bounds<'_>) -> Vec<Injected> {
    let mut faults = bounds.faults.to_vec();
    faults.iter_mut().filter(|fault| fault.kind == UPGRADE).for_each(|upgrade| upgrade.causes = &[]);
    faults
}

/// Returns the times in which a container may be stopped although it has no replacement.
pub fn without_replacement(bounds: &Bounds<'_>, run: &Run) -> Times {
    let faults = without_upgrade(bounds);
    let bounds = &Bounds { faults: &faults, ..*bounds };
    let node = &run.identity.node;
    let is_target = |pod: &Option<String>| pod.as_ref() == Some(&run.identity.uid);
    let is_drained = !matches!(run.identity.app.as_str(), "client" | "bare" | "operator");
    let directly = bounds.when(|fault| has(fault, &[PodStopped]) && is_target(&fault.pod))
        | bounds.during(node, if is_drained { &[Drained, DiskFull] } else { &[NodeDeleted, DiskFull] })
        // The backup may lack the pod, or have it as one that is being deleted.
        | bounds.when(|fault| has(fault, &[Restored]) && run.start >= fault.from - TOLERANCE);
    let delivered = |decided: Times| decided.until_quiet(&bounds.runtime_disturbed(node), DELIVERY);
    let mut by_servers = delivered(evicted(bounds, run));
    if STATEFUL_SETS.contains(&run.identity.app.as_str()) {
        by_servers = by_servers & !out_of_reach(bounds, node);
    }
    let turned_off = bounds.during(node, &[Off]).touching(&Times::between(run.start, f64::MAX));
    // A container that starts exits if it cannot read its volume.
    let failed_start = bounds.during(node, &[DiskFailed]) & Times::between(run.start, run.start + TOLERANCE);
    delivered(directly | fenced(bounds, run) | as_extra_replica(bounds, run))
        | by_servers
        | turned_off
        | failed_start
}

fn toleration(run: &Run) -> f64 {
    if SHORT_TOLERANT.contains(&run.identity.app.as_str()) { FAST_TOLERATION } else { TOLERATION }
}

/// Returns the times in which a node learns of no eviction, and has carried out all earlier ones.
fn out_of_reach(bounds: &Bounds<'_>, node: &str) -> Times {
    let hindered = bounds.during(node, &[DiskStalled, DiskFull, DiskFailed, ShimAway]).longer(RECOVERY);
    bounds.during(node, &[Silent, AllSilent]).after(RECOVERY) & !(hindered | bounds.agent_away(node))
}

/// Returns the times in which the pod's own node may decide to stop it.
fn fenced(bounds: &Bounds<'_>, run: &Run) -> Times {
    let node = &run.identity.node;
    let app = run.identity.app.as_str();
    let stop_after = SILENT_GRACE + toleration(run);
    if bounds.is_fenced(app) {
        promises::missing(bounds, node).after(stop_after - PROMISE_AGE)
    } else {
        Times::default()
    }
}

/// Returns the times in which Kubernetes may evict the pod. That includes a fenced one, whose node may have withdrawn.
fn evicted(bounds: &Bounds<'_>, run: &Run) -> Times {
    let node = &run.identity.node;
    let unready = bounds.no_heartbeats(node).after(GRACE - TOLERANCE) | bounds.stalled_too_long(node);
    if run.identity.app == "client" { Times::default() } else { unready.after(toleration(run)) }
}

/// Returns the times in which the interchangeable pods of a node may have extra replicas, or end because of them.
fn failover(bounds: &Bounds<'_>, node: &str) -> Times {
    let silent = bounds.no_heartbeats(node).touching(&bounds.unanswering(node));
    // A node that fails later does not end the failover.
    let beginning = silent.starts().longer(SILENT_GRACE + FAILOVER_DELAY);
    let alone = silent.after(SILENT_GRACE - TOLERANCE)
        & !bounds.other_nodes(node, |other| newly_silent(bounds, other).touching(&beginning));
    let due = alone.until_quiet(&silent, 0.0).after(FAILOVER_DELAY);
    due.until_quiet(&bounds.runtime_disturbed(node), DELIVERY)
}

/// Returns the times in which the servers may delete a pod that started during the failover of another node.
fn as_extra_replica(bounds: &Bounds<'_>, run: &Run) -> Times {
    let may_be_extra = |other: &str| failover(bounds, other).touching(&Times::between(run.start, run.start));
    if run.identity.app == "web" {
        bounds.other_nodes(&run.identity.node, may_be_extra)
    } else {
        Times::default()
    }
}

/// Returns the times in which the servers surely count a node as one that may have failed together with others.
fn newly_silent(bounds: &Bounds<'_>, node: &str) -> Times {
    let silent = bounds.during(node, &[Off, Silent]);
    let first = bounds.no_heartbeats(node).starts().longer(GRACE - SILENT_GRACE);
    let unsure = bounds.control_plane_disturbed().longer(GRACE) | silent.touching(&bounds.tunneled(node));
    silent.after(SILENT_GRACE + TOLERANCE) & first & !unsure
}
