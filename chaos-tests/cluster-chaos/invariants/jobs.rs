//! No Job runs more often than allowed: a pod starts once, an index succeeds once, and a failing Job stops at its limit.

use faults::fault::Condition::{Off, Restored};

use super::{History, stops};
use crate::records::Run;
use crate::workload::FAILING_RUNS;

/// Seconds in which the result of a pod is stored in its Job.
const REPORTING: f64 = 10.0;

pub fn check(history: &History<'_>) -> Vec<(f64, String)> {
    let runs: Vec<&Run> =
        history.runs.iter().filter(|run| matches!(run.identity.app.as_str(), "job" | "failing")).collect();
    let violation = |(index, run): (usize, &&Run)| {
        let earlier: Vec<&Run> =
            runs[..index].iter().copied().filter(|other| other.identity.task == run.identity.task).collect();
        judge(history, run, &earlier).map(|text| (run.start, text))
    };
    runs.iter().enumerate().filter_map(violation).collect()
}

fn judge(history: &History<'_>, run: &Run, earlier: &[&Run]) -> Option<String> {
    let bounds = &history.bounds;
    let previous = *earlier.last()?;
    if bounds.anywhere(&[Restored]).overlaps(earlier[0].start - REPORTING, run.start) {
        return None;
    }
    let unreported = |from, to| {
        crate::times::Times::between(from, to)
            .until_quiet(&bounds.runtime_disturbed(&previous.identity.node), REPORTING)
    };
    if previous.identity.uid == run.identity.uid {
        // Neither the API nor the disk may have a trace of the first start.
        let is_forgotten = (unreported(previous.start, previous.start)
            & bounds.during(&previous.identity.node, &[Off]))
        .longest()
            > 0.0;
        return (!is_forgotten).then(|| format!("{run} started again, although its restartPolicy is Never"));
    }
    if run.identity.app == "failing" {
        let pods: std::collections::BTreeSet<&str> =
            earlier.iter().map(|other| other.identity.uid.as_str()).collect();
        return (pods.len() >= FAILING_RUNS)
            .then(|| format!("{run} is pod {} of a Job that allows {FAILING_RUNS}", pods.len() + 1));
    }
    // A pod that was stopped, or could not report its success, is replaced.
    let may_have_failed =
        (unreported(previous.start, previous.last) & stops::allowed(bounds, previous)).longest() > 0.0;
    (!may_have_failed).then(|| format!("{run} repeats the index of {previous}"))
}
