//! Decides about the eviction of a pod that admission has allowed. The API server acts on the verdict, and the prediction of
//! a drain simulates it.
//!
//! `replacement` lets a pod wait for its replacement, and `moves` for its local volumes; `budget` applies
//! PodDisruptionBudgets; `objects` is their input.

mod budget;
mod moves;
mod objects;
mod replacement;

use api::json::Value;
use k8s_openapi::jiff::Timestamp;

pub use budget::{BUDGET_CAUSE, Budget, Refusal, SEVERAL_BUDGETS, disruptions_allowed, selects};
pub use moves::{Hold, Moves, STOPPED_CAUSE, cordon_warning, decide_moves};
pub use objects::{Kind, Objects, ready_since};
pub use replacement::{CREATION_LIMIT, Decision, requested_at};

/// Finalizer of a pod that its Job has not counted yet.
pub const JOB_FINALIZER: &str = "batch.kubernetes.io/job-tracking";

/// Result of an eviction. The pod is deleted unless it waits for its replacement, or its budget refuses.
#[derive(Debug)]
pub struct Verdict {
    pub decision: Decision,
    pub budget: Budget,
}

/// Decides about the eviction of `pod`. `replaces_by_default`: the servers' setting `--replace-before-eviction`.
pub fn decide<O: Objects>(
    objects: &O,
    pod: &Value,
    replaces_by_default: bool,
    now: Timestamp,
) -> Result<Verdict, O::Error> {
    let decision = replacement::decide(objects, pod, replaces_by_default, now)?;
    let budget = match decision {
        Decision::Request(_) | Decision::Wait(_) => Budget::Unaffected,
        Decision::Evict | Decision::EvictUnreplaced(_) => budget::decide(objects, pod)?,
    };
    Ok(Verdict { decision, budget })
}
