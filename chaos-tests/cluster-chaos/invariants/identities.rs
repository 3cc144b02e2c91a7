//! No two containers run as the same member of a StatefulSet.

use super::History;
use super::removals::orphaned;
use crate::records::Run;

pub fn check(history: &History<'_>) -> Vec<(f64, String)> {
    let violation = |(index, run): (usize, &Run)| {
        let at = run.twice?;
        let other = history.runs[..index]
            .iter()
            .filter(|other| other.identity.pod == run.identity.pod)
            .max_by(|a, b| a.last.total_cmp(&b.last));
        let is_orphan =
            other.is_some_and(|other| orphaned(&history.bounds, &other.identity.node).contains(at));
        let other = other.map_or("another container".to_owned(), ToString::to_string);
        (!is_orphan).then(|| (at, format!("{run} started while {other} was running")))
    };
    history.runs.iter().enumerate().filter_map(violation).collect()
}
