//! No Pod object is gone while its container runs, unless an administrator has declared that its machine is off.

use super::Tick;
use crate::nodes::plan::Kind;

/// The containers that were running when their pods were removed: node, uid and attempt.
#[derive(Default)]
pub struct Removals(Vec<(usize, String, u32)>);

impl Removals {
    pub fn check(&mut self, tick: &Tick<'_>) -> Result<(), String> {
        let removed =
            tick.changes.iter().filter(|change| change.resource.plural == "pods" && change.new.is_none());
        for uid in removed.map(|change| change.latest().text("metadata.uid")) {
            for (node, machine) in
                tick.machines.iter().enumerate().filter(|(node, _)| !is_declared_off(tick, *node))
            {
                let running = machine.containers.get(uid).filter(|container| container.is_running);
                self.0.extend(running.map(|container| (node, uid.to_owned(), container.attempt)));
            }
        }
        // The containers of a suspended machine count from its first tick after the suspension.
        let conditions = tick.world.conditions.lock();
        for (node, uid, attempt) in
            self.0.extract_if(.., |(node, ..)| !conditions.has(Kind::Suspended(*node)))
        {
            let container = tick.machines[node].containers.get(&uid);
            if let Some(container) = container.filter(|own| own.is_running && own.attempt == attempt) {
                return Err(format!(
                    "no early removal: {} is gone while it runs on n{node}",
                    container.pod_name
                ));
            }
        }
        Ok(())
    }
}

fn is_declared_off(tick: &Tick<'_>, node: usize) -> bool {
    let kinds = [Kind::OutOfService, Kind::NodeDeleted, Kind::Deregistered].map(|kind| kind(node));
    tick.world.plan.faults.iter().any(|fault| fault.start <= tick.now && kinds.contains(&fault.kind))
}
