//! Cost of a preemption, by which nodes are compared.

use super::pod_info::PodInfo;
use jiff::Timestamp;
use std::{cmp::Reverse, sync::Arc};

/// The criteria of kube-scheduler in their order; less is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PreemptionCost {
    /// Number of victims that their PodDisruptionBudgets do not allow.
    pub violations: usize,
    highest_priority: Option<i32>,
    priority_sum: i64,
    pub victims: usize,
    most_important: Option<(i32, Reverse<Timestamp>)>,
}

impl PreemptionCost {
    pub fn new(victims: &[Arc<PodInfo>], violations: usize) -> Self {
        let most_important = victims.iter().map(|pod| pod.importance()).max();
        Self {
            violations,
            highest_priority: most_important.map(|(priority, _)| priority),
            // Shifted, so that one more victim never counts as less.
            priority_sum: victims.iter().map(|pod| i64::from(pod.priority) - i64::from(i32::MIN)).sum(),
            victims: victims.len(),
            most_important,
        }
    }
}
