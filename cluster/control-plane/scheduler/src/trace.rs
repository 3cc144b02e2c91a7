//! Record of the work for one decision, for metrics. It does not influence the decision.

use crate::plugin_set::Plugin;
use std::time::{Duration, Instant};

#[derive(Debug, Default)]
pub struct Trace {
    /// Extension points with their status, in the words of kube-scheduler, and their duration for all nodes.
    pub phases: Vec<(&'static str, &'static str, Duration)>,
    /// Number of nodes that each filter has checked.
    pub filtered: Vec<(Plugin, usize)>,
    /// Number of nodes that were scored.
    pub scored: usize,
}

impl Trace {
    /// Runs an extension point and records it with the status of its result.
    pub fn time<T>(
        &mut self,
        point: &'static str,
        run: impl FnOnce() -> T,
        status: impl FnOnce(&T) -> &'static str,
    ) -> T {
        let began = Instant::now();
        let result = run();
        self.phases.push((point, status(&result), began.elapsed()));
        result
    }
}
