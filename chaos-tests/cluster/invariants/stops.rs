//! No container is stopped unless docs/operate/failures.md allows it.

use faults::fault::Condition::*;

use super::{History, promises};
use crate::bounds::{Bounds, RECOVERY, TOLERANCE, has};
use crate::kinds::UPGRADE;
use crate::records::Run;
use crate::times::Times;
use crate::user;
use crate::workload::FAST_TOLERATION;

/// Seconds without a heartbeat after which a node is unreachable: if its machine is silent, and if it answers.
pub const SILENT_GRACE: f64 = 5.0;
pub const GRACE: f64 = 50.0;
/// Default toleration, and that of interchangeable pods on a single silent machine.
const TOLERATION: f64 = 300.0;
const SHORT_TOLERATION: f64 = 5.0;
/// Seconds in which a decision to stop a pod reaches its container.
const DELIVERY: f64 = 15.0;
/// Age in seconds of the last promise that a guard knows when a fault begins.
const PROMISE_AGE: f64 = 3.0;
const STATEFUL_SETS: [&str; 5] = ["db", "disk", "member", "fast", "unfenced"];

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
    // An upgrade stops one daemon at a time and in order, which must stop no pod.
    let mut faults = bounds.faults.to_vec();
    faults.iter_mut().filter(|fault| fault.kind == UPGRADE).for_each(|upgrade| upgrade.causes = &[]);
    let bounds = &Bounds { faults: &faults, ..*bounds };
    let node = &run.identity.node;
    let is_target = |pod: &Option<String>| pod.as_ref() == Some(&run.identity.uid);
    let is_drained = !matches!(run.identity.app.as_str(), "client" | "bare");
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
    delivered(directly | fenced(bounds, run)) | by_servers | turned_off | failed_start
}

fn toleration(run: &Run) -> f64 {
    if matches!(run.identity.app.as_str(), "fast" | "unfenced") { FAST_TOLERATION } else { TOLERATION }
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
    } else if bounds.is_previous_release && STATEFUL_SETS.contains(&app) {
        // That release fences without a request, when the node is isolated.
        let isolated = bounds.unanswering(node) | bounds.during(node, &[AllSilent]);
        bounds.no_heartbeats(node).touching(&isolated).after(stop_after - TOLERANCE)
    } else {
        Times::default()
    }
}

/// Returns the times in which the servers may evict the pod. That includes a fenced one, whose node may have withdrawn.
fn evicted(bounds: &Bounds<'_>, run: &Run) -> Times {
    let node = &run.identity.node;
    let missing = bounds.no_heartbeats(node);
    let silent = missing.touching(&bounds.unanswering(node));
    let after = |times: &Times, seconds: f64| times.after(seconds - TOLERANCE);
    let unready = (after(&missing, GRACE) | bounds.stalled_too_long(node)).after(toleration(run));
    match run.identity.app.as_str() {
        "client" => Times::default(),
        "web" | "vault" => {
            let alone =
                after(&silent, SILENT_GRACE) & !bounds.other_nodes(node, |other| newly_silent(bounds, other));
            alone.until_quiet(&silent, 0.0).after(SHORT_TOLERATION) | unready
        }
        _ => after(&silent, SILENT_GRACE + toleration(run)) | unready,
    }
}

/// Returns the times in which the servers surely count a node as one that may have failed together with others.
fn newly_silent(bounds: &Bounds<'_>, node: &str) -> Times {
    let silent = bounds.during(node, &[Off, Silent]);
    let first = bounds.no_heartbeats(node).starts().longer(GRACE - SILENT_GRACE);
    silent.after(SILENT_GRACE + TOLERANCE) & first & !bounds.control_plane_disturbed().longer(GRACE)
}
