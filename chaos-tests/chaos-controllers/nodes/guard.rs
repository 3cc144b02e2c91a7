//! Model of a sandbox's guard. It outlives the agent. Its times count from the boot, and include suspension.

use std::time::Duration;

use fencing::Terms;
use runtime::GuardOrder;

/// Time that the agent has to begin a graceful termination.
const AGENT_HEAD_START: Duration = Duration::from_secs(1);

#[derive(Clone, Default)]
pub struct Guard {
    pub order: GuardOrder,
    /// The guard has signalled the shim, which exits at this time. No later order prevents that.
    pub exit_at: Option<Duration>,
    /// Terms under which a stop was last due.
    pub overdue_terms: Vec<Terms>,
}

impl Guard {
    /// Replaces the order, unless its deadline has passed.
    pub fn set_order(&mut self, order: GuardOrder, now: Duration) {
        if !self.has_expired(now) {
            self.order = order;
        }
        self.record_overdue_terms(now);
    }

    /// Signals the shim if that is due. Returns whether it has done so now.
    pub fn enforce(&mut self, now: Duration) -> bool {
        self.record_overdue_terms(now);
        let Some(deadline) = self.order.fence.deadline.filter(|_| self.exit_at.is_none()) else {
            return false;
        };
        let is_agent_late = !self.order.is_stopping && now >= deadline.stop_at + AGENT_HEAD_START;
        self.exit_at = (is_agent_late || self.has_expired(now)).then_some(deadline.kill_at);
        self.exit_at.is_some()
    }

    /// Returns whether the sandbox has ended.
    pub fn has_killed(&self, now: Duration) -> bool {
        self.has_expired(now) || self.exit_at.is_some_and(|at| now >= at)
    }

    fn has_expired(&self, now: Duration) -> bool {
        self.order.fence.deadline.is_some_and(|deadline| deadline.has_passed(now))
    }

    fn record_overdue_terms(&mut self, now: Duration) {
        if self.order.fence.must_stop(now) {
            self.overdue_terms.clone_from(&self.order.fence.terms);
        }
    }
}
