//! No member of the StatefulSet, and no pod with the volume, runs twice. The controllers remove none of them while it runs.

use std::collections::BTreeMap;

use fake_api::Author;

use super::Tick;
use crate::nodes::plan::Kind;
use crate::nodes::workload::exclusive_identity;

pub fn check(tick: &Tick<'_>) -> Result<(), String> {
    let conditions = tick.world.conditions.lock();
    let mut nodes = BTreeMap::new();
    // The containers of a suspended machine count from its first tick after the suspension.
    let awake = tick.machines.iter().enumerate().filter(|(node, _)| !conditions.has(Kind::Suspended(*node)));
    for (node, machine) in awake {
        for (uid, container) in machine.containers.iter().filter(|(_, container)| container.is_running) {
            let Some(identity) = exclusive_identity(&container.pod_name) else { continue };
            if let Some(other) = nodes.insert(identity, node) {
                return Err(format!("runs once: {identity} runs on n{other} and n{node}"));
            }
            if is_released(tick, uid) {
                return Err(format!("runs once: {identity} is released while it runs on n{node}"));
            }
        }
    }
    Ok(())
}

fn is_released(tick: &Tick<'_>, uid: &str) -> bool {
    tick.changes.iter().any(|change| {
        matches!(change.author, Author::Controllers(_))
            && change.new.is_none()
            && change.latest().text("metadata.uid") == uid
    })
}
