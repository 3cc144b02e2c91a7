//! The pods of `fleet` keep within its `maxSurge`, and the failover of a node ends in time although another one fails later.

use std::time::Duration;

use api::meta;

use super::{EARLY_REPLACEMENT, Tick};
use crate::nodes::fleet::{MAX_SURGE, REPLICAS};
use crate::nodes::plan::{FLEET, Kind};
use crate::nodes::workload::app_of;
use crate::nodes::world::node_name;

/// Allowance for each turn, besides the start of its pod.
const LATENESS: Duration = Duration::from_secs(2);

pub fn check(tick: &Tick<'_>) -> Result<(), String> {
    let plan = &tick.world.plan;
    if !plan.has_fleet {
        return Ok(());
    }
    let mut pods = tick.world.store.list("pods");
    pods.retain(|pod| app_of(pod.name()) == FLEET && !meta::is_deleting(&pod.value));
    let begun = plan.faults.iter().filter(|fault| fault.start <= tick.now);
    let scaled =
        begun.filter_map(|fault| if let Kind::FleetScaled(size) = fault.kind { Some(size) } else { None });
    let allowed = scaled.fold(REPLICAS, usize::max) + MAX_SURGE;
    if pods.len() > allowed {
        return Err(format!(
            "within maxSurge: {FLEET} has {} active pods, not at most {allowed}",
            pods.len()
        ));
    }
    let [first, second] = plan.faults[..] else { return Ok(()) };
    // One more, because an extra replica may be lost with the second node.
    let turns = (REPLICAS / plan.nodes).div_ceil(MAX_SURGE) as u32 + 1;
    let due = first.start + EARLY_REPLACEMENT + (Duration::from_secs(plan.startup_s) + LATENESS) * turns;
    let is_later =
        matches!(second.kind, Kind::Isolated(_)) && second.start >= first.start + EARLY_REPLACEMENT;
    match pods.iter().find(|pod| pod.text("spec.nodeName") == node_name(0)) {
        Some(pod) if is_later && (due..first.end).contains(&tick.now) => {
            Err(format!("failover goes on: {} is still on n0 after a second failure", pod.name()))
        }
        _ => Ok(()),
    }
}
