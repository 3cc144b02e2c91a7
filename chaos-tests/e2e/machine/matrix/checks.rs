//! Checks whose failure does not end a test, so that one boot shows all defects of a release.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};

#[derive(Default)]
pub struct Checks {
    failed: RefCell<Vec<&'static str>>,
}

impl Checks {
    /// Runs a check, which fails by a panic, and prints its result. Returns true if it has passed.
    pub fn run<T>(&self, claim: &'static str, check: impl FnOnce() -> T) -> bool {
        let has_passed = catch_unwind(AssertUnwindSafe(check)).is_ok();
        println!("    {}: {claim}", if has_passed { "ok" } else { "FAILED" });
        if !has_passed {
            self.failed.borrow_mut().push(claim);
        }
        has_passed
    }

    /// Ends the test if a check has failed.
    #[track_caller]
    pub fn require_all(&self) {
        let failed = self.failed.borrow();
        assert!(failed.is_empty(), "failed checks: {}", failed.join("; "));
    }
}
