use std::sync::Arc;

use api::cel::{Activation, Check, Decision, EvalError, Program, ResourceCheck, Val, evaluate, to_json};
use api::json::{Value, json};
use kinds::admission::policy::{Decisions, Input};

/// Variables with JSON values, by name.
pub struct Data(pub Value);

impl Activation for Data {
    fn json(&self, name: &str) -> Option<&Value> {
        self.0.get(name)
    }

    fn value(&self, _: &str) -> Option<Val> {
        None
    }

    fn composed(&self, _: &str) -> Option<Result<Val, EvalError>> {
        None
    }

    fn decide(&self, _: &Check) -> Option<Decision> {
        None
    }
}

/// Evaluates an expression to JSON, or returns the error.
pub fn eval(source: &str, data: Value) -> Result<Value, String> {
    let program = Program::compile(source).map_err(|why| format!("compilation failed: {why}"))?;
    let outcome = evaluate(&program, &Data(data));
    to_json(&outcome.result.map_err(|stop| stop.text())?)
}

/// Admission request that creates `object`.
pub struct Case {
    pub object: Value,
    pub old: Value,
    pub request: Value,
    pub params: Value,
    pub namespace: Value,
    pub resource: Arc<ResourceCheck>,
    pub decisions: Decisions,
}

impl Case {
    pub fn of(object: Value) -> Self {
        Self {
            object,
            old: Value::Null,
            request: json!({"operation": "CREATE", "userInfo": {"username": "jane"}}),
            params: Value::Null,
            namespace: json!({"metadata": {"name": "test"}}),
            resource: Arc::new(ResourceCheck {
                group: "apps".into(),
                resource: "deployments".into(),
                namespace: "test".into(),
                ..ResourceCheck::default()
            }),
            decisions: Decisions::new(),
        }
    }

    pub fn input(&self) -> Input<'_> {
        Input {
            object: &self.object,
            old: &self.old,
            request: &self.request,
            params: &self.params,
            namespace: &self.namespace,
            resource: &self.resource,
            decisions: &self.decisions,
        }
    }
}
