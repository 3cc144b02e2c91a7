//! A container finds its pod's own volume, with all that its predecessors have synced.

use super::History;

pub fn lost_writes(history: &History<'_>) -> Vec<(f64, String)> {
    let mut violations = Vec::new();
    for (index, run) in history.runs.iter().enumerate() {
        let earlier = history.runs[..index]
            .iter()
            .filter(|other| other.identity.pod == run.identity.pod && other.last <= run.start);
        let synced = earlier.map(|other| other.synced).max().unwrap_or(0);
        if let Some(found) = run.found.as_ref().filter(|found| found.count < synced) {
            violations.push((
                run.start,
                format!("{run} found write {} in its volume, but write {synced} was synced", found.count),
            ));
        }
    }
    violations
}

pub fn foreign_volumes(history: &History<'_>) -> Vec<(f64, String)> {
    let foreign = history.runs.iter().filter_map(|run| {
        let owner = &run.found.as_ref()?.owner;
        (!owner.is_empty() && *owner != run.identity.pod)
            .then(|| (run.start, format!("{run} has the volume of {owner}")))
    });
    foreign.collect()
}
