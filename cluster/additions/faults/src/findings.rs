//! Findings of a run.

use serde::Serialize;

/// Reason for which a run fails.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Problem {
    pub at: f64,
    /// Name of the rule that was violated.
    pub rule: &'static str,
    pub text: String,
}

impl Problem {
    pub fn new(at: f64, rule: &'static str, text: impl Into<String>) -> Problem {
        Problem { at, rule, text: text.into() }
    }
}
