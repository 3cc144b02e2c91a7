//! No member of the StatefulSet, no pod with the ReadWriteOnce volume, and no pod of the operator runs twice.

use std::collections::BTreeMap;

use super::Tick;
use crate::nodes::plan::Kind;
use crate::nodes::workload::exclusive_identity;

pub fn check(tick: &Tick<'_>) -> Result<(), String> {
    let conditions = tick.world.conditions.lock();
    let mut nodes = BTreeMap::new();
    // The containers of a suspended machine count from its first tick after the suspension.
    let awake = tick.machines.iter().enumerate().filter(|(node, _)| !conditions.has(Kind::Suspended(*node)));
    for (node, machine) in awake {
        for container in machine.containers.values().filter(|container| container.is_running) {
            let Some(identity) = exclusive_identity(&container.pod_name) else { continue };
            if let Some(other) = nodes.insert(identity, node) {
                return Err(format!("runs once: {identity} runs on n{other} and n{node}"));
            }
        }
    }
    Ok(())
}
