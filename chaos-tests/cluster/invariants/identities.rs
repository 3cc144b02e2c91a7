//! No two containers run as the same member of a StatefulSet.

use faults::fault::Condition::DaemonAway;

use super::History;
use crate::records::Run;

pub fn check(history: &History<'_>) -> Vec<(f64, String)> {
    let violation = |(index, run): (usize, &Run)| {
        let at = run.twice?;
        let other = history.runs[..index]
            .iter()
            .filter(|other| other.identity.pod == run.identity.pod)
            .max_by(|a, b| a.last.total_cmp(&b.last));
        // The documented limit of fencing: the agent is away while its machine does not answer.
        let cannot_fence = other.is_some_and(|other| {
            let bounds = &history.bounds;
            let node = &other.identity.node;
            let away = bounds.during(node, &[DaemonAway]).touching(&bounds.unanswering(node));
            away.longer(crate::bounds::RECOVERY + 5.0).contains(at)
        });
        let other = other.map_or("another container".to_owned(), ToString::to_string);
        (!cannot_fence).then(|| (at, format!("{run} started while {other} was running")))
    };
    history.runs.iter().enumerate().filter_map(violation).collect()
}
