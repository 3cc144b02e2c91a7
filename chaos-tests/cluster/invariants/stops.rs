//! No container is stopped unless docs/operate/failures.md allows it.

use faults::fault::Condition::*;

use super::History;
use crate::bounds::{Bounds, TOLERANCE, has};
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
    let node = &run.identity.node;
    let is_target = |pod: &Option<String>| pod.as_ref() == Some(&run.identity.uid);
    let is_drained = !matches!(run.identity.app.as_str(), "client" | "bare");
    let directly = bounds.when(|fault| has(fault, &[PodStopped]) && is_target(&fault.pod))
        | bounds.during(node, if is_drained { &[Drained, DiskFull] } else { &[NodeDeleted, DiskFull] })
        // The backup may lack the pod, or have it as one that is being deleted.
        | bounds.when(|fault| has(fault, &[Restored]) && run.start >= fault.from - TOLERANCE);
    let decided = (directly | evicted(bounds, run)).until_quiet(&bounds.runtime_disturbed(node), DELIVERY);
    decided | bounds.during(node, &[Off]).touching(&Times::between(run.start, f64::MAX))
}

/// Returns the times in which the servers may evict the pod, or its node may fence it.
fn evicted(bounds: &Bounds<'_>, run: &Run) -> Times {
    let node = &run.identity.node;
    let missing = bounds.no_heartbeats(node);
    let silent = missing.touching(&bounds.unanswering(node));
    let isolated = missing.touching(&bounds.during(node, &[AllSilent]));
    let after = |times: &Times, seconds: f64| times.after(seconds - TOLERANCE);
    match run.identity.app.as_str() {
        "client" => Times::default(),
        "web" | "vault" => {
            let alone =
                after(&silent, SILENT_GRACE) & !bounds.other_nodes(node, |other| newly_silent(bounds, other));
            alone.until_quiet(&silent, 0.0).after(SHORT_TOLERATION) | after(&missing, GRACE + TOLERATION)
        }
        "fast" => {
            after(&(silent | isolated), SILENT_GRACE + FAST_TOLERATION)
                | after(&missing, GRACE + FAST_TOLERATION)
        }
        _ => after(&(silent | isolated), SILENT_GRACE + TOLERATION) | after(&missing, GRACE + TOLERATION),
    }
}

/// Returns the times in which the servers surely count a node as one that may have failed together with others.
fn newly_silent(bounds: &Bounds<'_>, node: &str) -> Times {
    let silent = bounds.during(node, &[Off, Silent]);
    let first = bounds.no_heartbeats(node).starts().longer(GRACE - SILENT_GRACE);
    silent.after(SILENT_GRACE + TOLERANCE) & first & !bounds.control_plane_disturbed().longer(GRACE)
}
