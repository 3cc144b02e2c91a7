//! Limit of the work for the claims of one pod. Selectors can be expensive, requests that cannot be satisfied can have
//! exponentially many combinations, and all other pods wait meanwhile.

use std::cell::Cell;

/// Work for all nodes together, and in addition for each one. The unit is that of CEL's costs: about 0.1 us.
const SHARED: i64 = 3_000_000;
const PER_NODE: i64 = 5_000;

/// Error of a selector that uses up the budget.
pub(super) const EXCEEDED: &str = "timed out trying to allocate devices";

/// Remaining work; negative after an expensive step.
pub struct Budget(Cell<i64>);

impl Default for Budget {
    fn default() -> Budget {
        Budget(Cell::new(SHARED))
    }
}

impl Budget {
    pub fn add_node(&self) {
        self.0.update(|left| left + PER_NODE);
    }

    /// Deducts work; returns whether some is left.
    pub fn spend(&self, work: usize) -> bool {
        self.0.update(|left| left - work as i64);
        !self.is_used_up()
    }

    pub fn is_used_up(&self) -> bool {
        self.0.get() <= 0
    }
}
