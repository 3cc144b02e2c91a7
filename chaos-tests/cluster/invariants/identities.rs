//! No two containers run as the same member of a StatefulSet.

use faults::fault::Condition::NodeDeleted;

use super::History;
use crate::bounds::{RECOVERY, TOLERANCE};
use crate::records::Run;

/// Seconds after which the pods of a deleted Node are removed.
const ORPHAN_DELAY: f64 = 40.0;

pub fn check(history: &History<'_>) -> Vec<(f64, String)> {
    let violation = |(index, run): (usize, &Run)| {
        let at = run.twice?;
        let other = history.runs[..index]
            .iter()
            .filter(|other| other.identity.pod == run.identity.pod)
            .max_by(|a, b| a.last.total_cmp(&b.last));
        // The deletion of a Node declares that its machine is off, as on Kubernetes.
        let is_orphan = other.is_some_and(|other| {
            let bounds = &history.bounds;
            let node = &other.identity.node;
            let unregistered =
                bounds.during(node, &[NodeDeleted]).until_quiet(&bounds.runtime_disturbed(node), 0.0);
            unregistered.after(ORPHAN_DELAY - TOLERANCE).longer(RECOVERY).contains(at)
        });
        let other = other.map_or("another container".to_owned(), ToString::to_string);
        (!is_orphan).then(|| (at, format!("{run} started while {other} was running")))
    };
    history.runs.iter().enumerate().filter_map(violation).collect()
}
