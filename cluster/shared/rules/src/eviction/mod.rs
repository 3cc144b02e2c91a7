//! Disruption budgets in an eviction. The API server acts on the decision, and the prediction of a drain simulates it.
//!
//! `budget` decides, and `objects` is its input.

mod budget;
pub mod objects;

pub use budget::{
    BUDGET_CAUSE, Budget, Refusal, SEVERAL_BUDGETS, decide_budget, disruptions_allowed, selects,
};
pub use objects::{Kind, Objects, ready_since};

/// Finalizer of a pod that its Job has not counted yet.
pub const JOB_FINALIZER: &str = "batch.kubernetes.io/job-tracking";

/// Upper bound of the time for which an eviction waits for a replacement, which is the Deployment's `progressDeadlineSeconds`.
pub const LONGEST_WAIT_S: i32 = 3600;

/// Reason of the cause in the response for [`Hold::Stop`].
pub const STOPPED_CAUSE: &str = "VolumeMoveFinishing";
