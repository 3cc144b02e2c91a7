//! The times in which a node may get no promise, neither from the servers nor from its witnesses.

use faults::fault::Condition::*;
use faults::fault::is_server;

use crate::bounds::{Bounds, RECOVERY, has};
use crate::times::Times;

/// Seconds in which a node replaces a lost witness, or withdraws, on a busy machine.
const REPLACEMENT: f64 = 20.0;

pub fn missing(bounds: &Bounds<'_>, node: &str) -> Times {
    let cut_from_witness = bounds.when(|fault| {
        has(fault, &[LinkCut])
            && fault.hosts.iter().any(|host| host == node)
            && !fault.hosts.iter().any(|host| is_server(host))
    });
    let own_network = (bounds.during(node, &[Silent, AllSilent, Lossy, ConnectionsLost]) | cut_from_witness)
        .longer(RECOVERY);
    // With three nodes, a majority needs every witness.
    let no_majority = own_network | bounds.other_nodes(node, |witness| lost_witness(bounds, node, witness));
    bounds.agent_away(node) | (bounds.node_disturbed(node) & no_majority)
}

/// Returns the times in which the declarations of a node may name a witness that does not respond.
fn lost_witness(bounds: &Bounds<'_>, node: &str, witness: &str) -> Times {
    let unreachable = bounds.during(witness, &[Silent, Lossy, PortClosed, NodeDeleted]).longer(RECOVERY);
    let surely_lost = bounds.during(witness, &[Off, Silent, PortClosed, DaemonAway]);
    let replacing = surely_lost.starts().until_quiet(&bounds.runtime_disturbed(node), REPLACEMENT);
    (bounds.agent_away(witness) | unreachable) & (!surely_lost | replacing)
}
