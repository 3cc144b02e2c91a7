//! A single failed node is marked and its pods are replaced in time, and a healed cluster converges.

use std::time::Duration;

use api::json::items;
use api::meta;
use api::well_known::FENCED_CONDITION;
use fake_api::condition;

use super::{EARLY_REPLACEMENT, KUBERNETES_GRACE, SILENT_GRACE, Tick};
use crate::nodes::machine::Container;
use crate::nodes::plan::{Fencing, Kind, Plan};
use crate::nodes::workload::{MEMBERS, app_of, exclusive_identity};
use crate::nodes::world::{node_name, node_named};
use crate::process::TICK;

/// Margin between the end of a fenced pod and its replacement.
const MARGIN: Duration = Duration::from_secs(3);
/// Allowance for the last heartbeat, which may follow the start of a one-way partition, and for the ticks.
const LATENESS: Duration = Duration::from_secs(2);
/// Longest delay of a release by a recurring fault: one stall, or two requests to a hanging witness.
const RECURRING_RELEASE_DELAY: Duration = Duration::from_secs(5);
/// Longest delay of other decisions: stalls are subtracted, and one absence of another node may look like a common failure.
const RECURRING_DELAY: Duration = Duration::from_secs(20);

/// Checks that a failed node is marked, and that its pods are replaced in time. Only wrong clocks and small recurring faults may
/// accompany its failure.
pub fn check_replacement(tick: &Tick<'_>) -> Result<(), String> {
    let plan = &tick.world.plan;
    let store = &tick.world.store;
    let is_small = |kind: Kind| matches!(kind, Kind::ClockStep(..)) || Some(kind) == plan.recurring;
    let mut faults = plan.faults.iter().filter(|fault| !is_small(fault.kind));
    let (Some(fault), None) = (faults.next(), faults.next()) else { return Ok(()) };
    let (node, is_silent) = match fault.kind {
        Kind::Isolated(node) | Kind::Mute(node) | Kind::Deaf(node) => (node, true),
        Kind::PowerOff(node) | Kind::DiskLost(node) | Kind::Suspended(node) => (node, true),
        Kind::AgentDead(node) | Kind::AgentHangs(node) => (node, false),
        _ => return Ok(()),
    };
    let name = node_name(node);
    let is_due = |limit: Duration| {
        let due = fault.start + limit + LATENESS;
        (due..fault.end.min(due + TICK)).contains(&tick.now)
    };
    let grace = delayed(plan, if is_silent { SILENT_GRACE } else { KUBERNETES_GRACE }, RECURRING_DELAY);
    if is_due(grace)
        && store.get("nodes", "", &name).is_some_and(|node| condition(&node.value, "Ready") == "True")
    {
        return Err(format!("marked in time: {name} is still ready after {grace:?}"));
    }
    for pod in store.list("pods").iter().filter(|pod| pod.text("spec.nodeName") == name) {
        let is_declared = condition(&pod.value, FENCED_CONDITION) == "True";
        let is_fenced = plan.fencing == Fencing::Declared && exclusive_identity(pod.name()).is_some();
        // The replacement may be bound to the same node while that still counts as ready.
        let has_run = is_declared || tick.machines[node].containers.contains_key(pod.text("metadata.uid"));
        let limit = replacement_limit(plan, app_of(pod.name()), is_fenced, is_silent);
        if has_run && is_due(limit) && (is_fenced || !meta::is_deleting(&pod.value)) {
            return Err(format!("replaced in time: {} is still on {name} after {limit:?}", pod.name()));
        }
    }
    Ok(())
}

/// Returns the time after which a pod on a failed node must be deleted, or removed if it is fenced.
fn replacement_limit(plan: &Plan, app: &str, is_fenced: bool, is_silent: bool) -> Duration {
    if is_fenced {
        let ended = SILENT_GRACE + plan.toleration(app) + Duration::from_secs(plan.grace_s);
        let drift = ended / 100;
        delayed(plan, ended + drift + MARGIN, RECURRING_RELEASE_DELAY)
    } else if app == "web" && is_silent {
        delayed(plan, EARLY_REPLACEMENT + Duration::from_secs(plan.startup_s), RECURRING_DELAY)
    } else {
        delayed(plan, KUBERNETES_GRACE + plan.toleration(app), RECURRING_DELAY)
    }
}

fn delayed(plan: &Plan, limit: Duration, delay: Duration) -> Duration {
    if plan.recurring.is_some() { limit + delay } else { limit }
}

/// Checks that all nodes are ready, that all pods exist, run and are fenced as planned, and that nothing else runs.
pub fn check_convergence(tick: &Tick<'_>) -> Result<(), String> {
    let store = &tick.world.store;
    for name in (0..tick.machines.len()).map(node_name) {
        let node = store.get("nodes", "", &name).ok_or_else(|| format!("{name} is not registered"))?;
        if condition(&node.value, "Ready") != "True" || !items(&node.value, "spec.taints").is_empty() {
            return Err(format!("{name} is not ready, or is tainted"));
        }
    }
    let pods = store.list("pods");
    for pod in &pods {
        let machine = node_named(pod.text("spec.nodeName")).map(|node| &tick.machines[node]);
        let container = machine.and_then(|machine| machine.containers.get(pod.text("metadata.uid")));
        let runs = container.is_some_and(Container::serves);
        if !runs || meta::is_deleting(&pod.value) || condition(&pod.value, "Ready") != "True" {
            return Err(format!("{} does not run, or is not ready", pod.name()));
        }
        let expected = match exclusive_identity(pod.name()).map(|_| tick.world.plan.fencing) {
            Some(Fencing::Declared) => "True",
            Some(Fencing::PortClosed) => "False",
            Some(Fencing::Unrequested) | None => "",
        };
        if condition(&pod.value, FENCED_CONDITION) != expected {
            return Err(format!("the condition {FENCED_CONDITION} of {} is not {expected:?}", pod.name()));
        }
    }
    let count = |app: &str| pods.iter().filter(|pod| pod.text("metadata.labels.app") == app).count();
    let containers = tick.machines.iter().flat_map(|machine| machine.containers.values());
    if let Some(shape) = tick.world.plan.shape.filter(|shape| count(shape) != 1) {
        return Err(format!("{shape} has {} pods", count(shape)));
    }
    let found = (
        count("db"),
        count("web"),
        count("disk"),
        containers.filter(|container| container.is_running).count(),
    );
    if found != (MEMBERS.len(), 1, usize::from(tick.world.plan.has_volume), pods.len()) {
        return Err(format!("pods of db, web and disk, and containers: {found:?}"));
    }
    Ok(())
}
