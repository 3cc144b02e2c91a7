//! No Pod object is gone while its container runs.

use faults::fault::Condition::{NodeDeleted, Restored};

use super::History;
use crate::bounds::{Bounds, RECOVERY, TOLERANCE};
use crate::records::Run;
use crate::times::Times;

/// Seconds after which the pods of a deleted Node are removed.
const ORPHAN_DELAY: f64 = 40.0;

pub fn check(history: &History<'_>) -> Vec<(f64, String)> {
    let bounds = &history.bounds;
    let violation = |run: &Run| {
        let gone = history.pod_ends.get(&run.identity.uid)?.gone.filter(|gone| *gone < run.last)?;
        // A backup lacks the pods that were created after it.
        let declared_off = orphaned(bounds, &run.identity.node) | bounds.anywhere(&[Restored]);
        let is_excused = declared_off.until_quiet(&bounds.no_quorum(), RECOVERY).contains(gone);
        (!is_excused)
            .then(|| (gone, format!("{run} ran for {:.1} s after its Pod object was gone", run.last - gone)))
    };
    history.runs.iter().filter_map(violation).collect()
}

/// Returns the times in which the pods of a deleted Node may be removed. As on Kubernetes, that deletion declares that its machine
/// is off.
pub fn orphaned(bounds: &Bounds<'_>, node: &str) -> Times {
    let unregistered = bounds.during(node, &[NodeDeleted]).until_quiet(&bounds.runtime_disturbed(node), 0.0);
    unregistered.after(ORPHAN_DELAY - TOLERANCE).longer(RECOVERY)
}
