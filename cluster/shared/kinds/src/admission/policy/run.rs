//! Evaluation of a policy for a request: composed variables are evaluated at first use, once, and all expressions
//! share a cost budget.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use super::Input;
use api::cel::{Activation, Authorizer, Check, Decision, EvalError, Program, Val, evaluate, evaluate_here};
use api::json::Value;

/// Kubernetes' message when the cost budget is exhausted.
pub(super) const EXHAUSTED: &str =
    "validation failed due to running out of cost budget, no further validation rules will be run";

/// A composed variable.
#[derive(Debug)]
pub(super) struct Variable {
    pub name: String,
    pub program: Result<Program, String>,
}

/// Error of an expression.
pub(super) enum RunError {
    /// The expression failed: the policy's `failurePolicy` decides.
    Failed(String),
    /// The budget is exhausted: like a failure, but no further expression is evaluated.
    BudgetExhausted,
    /// A decision of the authorizer is needed.
    DecisionNeeded(Box<Check>),
}

/// State of a policy's evaluation.
pub(super) struct Run<'a> {
    input: &'a Input<'a>,
    variables: &'a [Variable],
    values: Vec<OnceLock<Result<Val, EvalError>>>,
    /// Cost of composed variables that is not yet charged to the budget.
    spent: AtomicU64,
    left: u64,
}

impl<'a> Run<'a> {
    pub(super) fn new(input: &'a Input<'a>, variables: &'a [Variable], budget: u64) -> Self {
        let values = variables.iter().map(|_| OnceLock::new()).collect();
        Self { input, variables, values, spent: AtomicU64::new(0), left: budget }
    }

    /// Sets a new budget for the following expressions.
    pub(super) fn refill(&mut self, budget: u64) {
        self.left = budget;
    }

    pub(super) fn eval(&mut self, program: &Program) -> Result<Val, RunError> {
        let outcome = evaluate(program, self);
        if let Err(EvalError::DecisionNeeded(check)) = outcome.result {
            return Err(RunError::DecisionNeeded(check));
        }
        let cost = outcome.cost.saturating_add(self.spent.swap(0, Ordering::Relaxed));
        match self.left.checked_sub(cost) {
            None => return Err(RunError::BudgetExhausted),
            Some(left) => self.left = left,
        }
        outcome.result.map_err(|stop| {
            RunError::Failed(format!("expression '{}' resulted in error: {}", program.source, stop.text()))
        })
    }

    /// Like [`Run::eval`], for an expression that may have a compile error.
    pub(super) fn eval_compiled(&mut self, program: &Result<Program, String>) -> Result<Val, RunError> {
        match program {
            Ok(program) => self.eval(program),
            Err(why) => Err(RunError::Failed(format!("compilation error: {why}"))),
        }
    }

    fn variable(&self, at: usize) -> Result<Val, EvalError> {
        let Variable { name, program } = &self.variables[at];
        let program = program.as_ref().map_err(|why| {
            EvalError::Failed(format!("composited variable {name:?} fails to compile: {why}"))
        })?;
        let outcome = evaluate_here(program, self);
        self.spent.fetch_add(outcome.cost, Ordering::Relaxed);
        outcome.result.map_err(|stop| match stop {
            EvalError::DecisionNeeded(check) => EvalError::DecisionNeeded(check),
            stop => {
                EvalError::Failed(format!("composited variable {name:?} fails to evaluate: {}", stop.text()))
            }
        })
    }
}

impl Activation for Run<'_> {
    fn json(&self, name: &str) -> Option<&Value> {
        Some(match name {
            "object" => self.input.object,
            "oldObject" => self.input.old,
            "request" => self.input.request,
            "params" => self.input.params,
            "namespaceObject" => self.input.namespace,
            _ => return None,
        })
    }

    fn value(&self, name: &str) -> Option<Val> {
        match name {
            "authorizer" => Some(Val::Opaque(Arc::new(Authorizer::default()))),
            "authorizer.requestResource" => Some(Val::Opaque(self.input.resource.clone())),
            _ => None,
        }
    }

    fn composed(&self, name: &str) -> Option<Result<Val, EvalError>> {
        let at = self.variables.iter().position(|variable| variable.name == name)?;
        Some(self.values[at].get_or_init(|| self.variable(at)).clone())
    }

    fn decide(&self, check: &Check) -> Option<Decision> {
        self.input.decisions.get(check).cloned()
    }
}
