//! Logs and `exec` work on the node behind NAT through each server, and work again soon after a fault.

use faults::fault::Condition::*;
use faults::monitor::calls::{self, Call};

use super::History;
use crate::bounds::{Bounds, IMPAIRED_SERVER, RECONNECTION, RECOVERY, TOLERANCE};
use crate::kinds::REPLACE_KEYS;
use crate::times::Times;

/// Seconds that a busy machine adds to the time for new connections.
const MARGIN: f64 = 5.0;

pub fn check(history: &History<'_>) -> Vec<(f64, String)> {
    let bounds = &history.bounds;
    let Some(node) = bounds.site() else { return Vec::new() };
    let mut violations = Vec::new();
    for server in &bounds.hosts.servers {
        let mut attempts =
            Vec::from_iter(history.streams.iter().filter(|call| call.source == *server).cloned());
        if attempts.iter().all(|call| call.error.is_some()) {
            violations.push((0.0, format!("logs and exec on {node} have never worked through {server}")));
        }
        let excused = excused(bounds, server, node);
        attempts.retain(|call: &Call| !excused.overlaps(call.from, call.to + TOLERANCE));
        violations.extend(calls::failures(&attempts).into_iter().map(|group| {
            (group.from, format!("logs or exec on {node} failed through {server}: {}", group.error))
        }));
    }
    violations
}

/// Returns the times in which a server may not reach the containers of a node.
fn excused(bounds: &Bounds<'_>, server: &str, node: &str) -> Times {
    let network = [Silent, AllSilent, Lossy, LinkCut, CutFromServers, ConnectionsLost];
    let machine =
        [Off, DaemonAway, Slow, NodeDeleted, PodStopped, ShimAway, DiskStalled, DiskFull, DiskFailed];
    let broken = bounds.during(node, &network)
        | bounds.during(node, &machine)
        | bounds.during(server, IMPAIRED_SERVER)
        | bounds.no_quorum()
        | bounds.when(|fault| fault.kind == REPLACE_KEYS);
    let disturbed = bounds.control_plane_disturbed();
    broken.until_quiet(&disturbed, RECONNECTION + MARGIN) | disturbed.longer(RECOVERY)
}
