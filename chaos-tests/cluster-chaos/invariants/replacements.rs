//! No fault that is shorter than the limits of Kubernetes ends a pod before its replacement runs.

use super::{History, stops};
use crate::bounds::TOLERANCE;
use crate::records::Run;

pub fn check(history: &History<'_>) -> Vec<(f64, String)> {
    let bounds = &history.bounds;
    let mut ended: Vec<(f64, &Run)> = Vec::new();
    for run in history.runs {
        let deleted = history.pod_ends.get(&run.identity.uid).and_then(|end| end.deleted);
        let is_early = |at: &f64| !stops::without_replacement(bounds, run).overlaps(*at, at + TOLERANCE);
        ended.extend(deleted.filter(|_| run.stopped().as_ref().is_some_and(is_early)).map(|at| (at, run)));
    }
    ended.sort_by(|a, b| a.0.total_cmp(&b.0));
    // Each replacement stands for one pod.
    let mut unused: Vec<&Run> = history.runs.iter().collect();
    let mut violation = |(deleted, run): (f64, &Run)| {
        let in_fault =
            bounds.no_heartbeats(&run.identity.node).until_quiet(&bounds.no_quorum(), stops::DELIVERY);
        let replaces = |other: &&Run| {
            other.identity.app == run.identity.app
                && other.identity.node != run.identity.node
                && other.start <= deleted
                && in_fault.contains(other.start)
        };
        let replacement = unused.iter().position(replaces).map(|position| unused.remove(position));
        replacement
            .is_none()
            .then(|| (deleted, format!("{run} was deleted before its replacement had started")))
    };
    ended.into_iter().filter_map(&mut violation).collect()
}
