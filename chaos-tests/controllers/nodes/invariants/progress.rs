//! The pods of a single silent machine are replaced in time, and a healed cluster converges.

use std::time::Duration;

use api::meta;
use api::value::items;
use fake_api::condition;
use rules::fencing::FENCES;

use super::{EARLY_REPLACEMENT, SILENT_GRACE, Tick};
use crate::nodes::plan::Kind;
use crate::nodes::workload::MEMBERS;
use crate::nodes::world::{node_name, node_named};

/// Margin between the end of a fenced pod and its replacement.
const MARGIN: Duration = Duration::from_secs(3);
/// Allowance for the last heartbeat, which may follow the start of a one-way partition, and for the ticks.
const LATENESS: Duration = Duration::from_secs(2);

/// Checks that the pods of a silent machine are removed in time, if there is no other fault. Wrong clocks may
/// delay only the pods that must not run twice.
pub fn check_replacement(tick: &Tick<'_>) -> Result<(), String> {
    let plan = &tick.world.plan;
    let mut faults = plan.faults.iter().filter(|fault| !matches!(fault.kind, Kind::ClockStep(..)));
    let (Some(fault), None) = (faults.next(), faults.next()) else { return Ok(()) };
    let (Kind::Isolated(node) | Kind::PowerOff(node) | Kind::Mute(node) | Kind::Deaf(node)) = fault.kind
    else {
        return Ok(());
    };
    let limits = [
        ("web", EARLY_REPLACEMENT),
        ("task", SILENT_GRACE + Duration::from_secs(plan.default_toleration_s)),
        ("db", SILENT_GRACE + Duration::from_secs(plan.toleration_s + plan.grace_s) + MARGIN),
    ];
    for (app, limit) in limits {
        let depends_on_clocks = app == "db" && plan.faults.len() > 1;
        if tick.now != fault.start + limit + LATENESS || tick.now >= fault.end || depends_on_clocks {
            continue;
        }
        for pod in tick.world.store.list("pods") {
            if pod.text("metadata.labels.app") == app && pod.text("spec.nodeName") == node_name(node) {
                return Err(format!("replaced in time: {} is still on n{node} after {limit:?}", pod.name()));
            }
        }
    }
    Ok(())
}

/// Checks that all nodes are ready, that all pods exist and run, and that nothing else runs.
pub fn check_convergence(tick: &Tick<'_>) -> Result<(), String> {
    let store = &tick.world.store;
    for name in (0..tick.machines.len()).map(node_name) {
        let node = store.get("nodes", "", &name).ok_or_else(|| format!("{name} is not registered"))?;
        let fences = !node.value["metadata"]["annotations"][FENCES].is_null();
        if condition(&node.value, "Ready") != "True"
            || !items(&node.value, "spec.taints").is_empty()
            || !fences
        {
            return Err(format!("{name} is not ready, is tainted, or does not fence"));
        }
    }
    let pods = store.list("pods");
    for pod in &pods {
        let machine = node_named(pod.text("spec.nodeName")).map(|node| &tick.machines[node]);
        let container = machine.and_then(|machine| machine.containers.get(pod.text("metadata.uid")));
        let runs = container.is_some_and(|container| container.is_running && container.kill_at.is_none());
        if !runs || meta::is_deleting(&pod.value) || condition(&pod.value, "Ready") != "True" {
            return Err(format!("{} does not run, or is not ready", pod.name()));
        }
    }
    let count = |app: &str| pods.iter().filter(|pod| pod.text("metadata.labels.app") == app).count();
    let containers = tick.machines.iter().flat_map(|machine| machine.containers.values());
    let found = (count("db"), count("web"), containers.filter(|container| container.is_running).count());
    if found != (MEMBERS.len(), 1, pods.len()) {
        return Err(format!("pods of db, pods of web and containers: {found:?}"));
    }
    Ok(())
}
