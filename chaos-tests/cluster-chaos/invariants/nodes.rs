//! A node is Ready unless its own heartbeats are missing, or its disk is stalled, for the documented time.

use faults::fault::Condition::{NodeDeleted, Off, Restored};
use faults::monitor::changes::{Change, ChangeKind};

use super::History;
use super::stops::{GRACE, SILENT_GRACE};
use crate::bounds::TOLERANCE;

/// Seconds in which a change of a node is seen.
const DELAY: f64 = 8.0;

pub fn check(history: &History<'_>) -> Vec<(f64, String)> {
    let bounds = &history.bounds;
    let is_needless = |(at, change): &&(f64, Change)| {
        let node = &change.node;
        let missing = bounds.no_heartbeats(&change.node);
        let silent = missing.touching(&bounds.unanswering(node)).after(SILENT_GRACE - TOLERANCE);
        let new = bounds.during(node, &[Off, NodeDeleted]) | bounds.anywhere(&[Restored]);
        let allowed = (silent | missing.after(GRACE - TOLERANCE) | new | bounds.stalled_too_long(node))
            .until_quiet(&bounds.node_disturbed(node), DELAY);
        change.kind == ChangeKind::NodeNotReady && !allowed.contains(*at)
    };
    history.changes.iter().filter(is_needless).map(|(at, change)| (*at, change.text.clone())).collect()
}
