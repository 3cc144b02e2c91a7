//! A connection that a NetworkPolicy forbids never succeeds, except until removed rules are written again.

use faults::fault::Condition::RulesLost;

use super::History;
use crate::records::{self, Run};
use crate::times::Times;

/// Seconds in which an agent repairs its rules.
pub const REPAIR: f64 = 3.0;

pub fn check(history: &History<'_>) -> Vec<(f64, String)> {
    let bounds = &history.bounds;
    let unprotected = |run: &Run| {
        let node = &run.identity.node;
        bounds.during(node, &[RulesLost]).until_quiet(&bounds.agent_away(node), REPAIR)
            & Times::between(run.start, run.last + 1.0)
    };
    let open: Times =
        history.runs.iter().filter(|run| run.identity.app == "vault").map(unprotected).collect();
    let mut calls = records::calls(history.runs, "forbidden", f64::MIN);
    calls.retain(|call| call.error.is_none() && !open.overlaps(call.from, call.to));
    let first = calls.iter().min_by(|a, b| a.from.total_cmp(&b.from));
    Vec::from_iter(first.map(|call| {
        (
            call.from,
            format!("{} forbidden connections succeeded, the first from {}", calls.len(), call.source),
        )
    }))
}
