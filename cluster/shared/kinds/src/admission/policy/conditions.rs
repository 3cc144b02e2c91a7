//! `matchConditions`: CEL expressions that decide whether a webhook or policy applies to a request.

use super::run::{EXHAUSTED, Run, RunError};
use super::{Ask, CONDITIONS_BUDGET, Input};
use api::cel::admission::{Environment, Returns};
use api::cel::{Program, Val};
use api::json::{Value, text};

/// The compiled conditions of a webhook or policy.
#[derive(Debug, Default)]
pub struct Conditions(Vec<Condition>);

#[derive(Debug)]
struct Condition {
    name: String,
    program: Result<Program, String>,
}

/// Result of evaluating the conditions.
#[derive(Clone, Debug, PartialEq)]
pub enum Matched {
    Yes,
    /// The condition with this name is false.
    No(String),
    /// No condition is false, but one failed: the `failurePolicy` applies.
    Failed(String),
}

impl Conditions {
    /// Compiles `matchConditions`. A condition with a compile error fails when it is evaluated.
    pub fn compile(conditions: &[Value], params: bool) -> Self {
        let environment = Environment::new(params, false);
        let compiled = conditions.iter().map(|condition| Condition {
            name: text(condition, "name").to_owned(),
            program: environment
                .compile(text(condition, "expression").trim(), Returns::Bool)
                .map(|(program, _)| program),
        });
        Self(compiled.collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Evaluates all conditions: a false one takes precedence over a failed one.
    pub fn matched(&self, input: &Input<'_>) -> Result<Matched, Ask> {
        if self.0.is_empty() {
            return Ok(Matched::Yes);
        }
        let mut run = Run::new(input, &[], CONDITIONS_BUDGET);
        let mut failures: Vec<String> = Vec::new();
        for condition in &self.0 {
            match run.eval_compiled(&condition.program) {
                Ok(Val::Bool(false)) => return Ok(Matched::No(condition.name.clone())),
                Ok(_) => {}
                Err(RunError::Failed(why)) => failures.push(why),
                Err(RunError::BudgetExhausted) => return Ok(Matched::Failed(EXHAUSTED.to_owned())),
                Err(RunError::DecisionNeeded(check)) => return Err(Ask(check)),
            }
        }
        Ok(match failures.as_slice() {
            [] => Matched::Yes,
            [one] => Matched::Failed(one.clone()),
            many => Matched::Failed(format!("[{}]", many.join(", "))),
        })
    }
}
