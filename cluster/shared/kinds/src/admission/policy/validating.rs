//! ValidatingAdmissionPolicy: compilation, and validation of a request.

use super::conditions::{Conditions, Matched};
use super::run::{EXHAUSTED, Run, RunError, Variable};
use super::{Ask, BUDGET, Input};
use api::cel::admission::{Composed, Environment, Returns};
use api::cel::{Program, Val, type_name};
use api::json::{Value, get, has, items, text};

/// Maximum length of a message from a `messageExpression`, in bytes.
const LONGEST_MESSAGE: usize = 5 << 10;

/// A compiled policy. An expression with a compile error fails when it is evaluated.
#[derive(Debug)]
pub struct ValidatingPolicy {
    pub conditions: Conditions,
    variables: Vec<Variable>,
    validations: Vec<Validation>,
    annotations: Vec<Annotation>,
    /// `failurePolicy: Ignore`
    pub ignores_failures: bool,
}

#[derive(Debug)]
struct Validation {
    source: String,
    program: Result<Program, String>,
    message: String,
    message_expression: Option<Result<Program, String>>,
    reason: String,
}

#[derive(Debug)]
struct Annotation {
    key: String,
    source: String,
    program: Result<Program, String>,
}

/// Result of a validation.
#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    Admit,
    /// The evaluation failed, and `failurePolicy` is `Ignore`.
    Ignored(String),
    Deny {
        message: String,
        /// `Invalid`, `Forbidden` and so on; empty if the evaluation failed.
        reason: String,
    },
}

/// Result of an audit annotation.
#[derive(Clone, Debug, PartialEq)]
pub enum Annotated {
    Publish {
        key: String,
        value: String,
    },
    Excluded,
    /// The evaluation failed: the request is denied.
    Failed(String),
}

/// Results of a policy for a request, in the order of its expressions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Validated {
    pub verdicts: Vec<Verdict>,
    pub annotations: Vec<Annotated>,
}

pub(super) fn variables(spec: &Value, environment: &mut Environment) -> Vec<Variable> {
    let mut variables = Vec::new();
    for variable in items(spec, "variables") {
        let name = text(variable, "name").to_owned();
        let compiled = environment.compile(text(variable, "expression"), Returns::Anything);
        environment.add_variable(&name, compiled.as_ref().ok().map(Composed::new));
        variables.push(Variable { name, program: compiled.map(|(program, _)| program) });
    }
    variables
}

impl ValidatingPolicy {
    /// Compiles a stored policy.
    pub fn compile(policy: &Value) -> Self {
        let spec = get(policy, "spec");
        let params = has(spec, "paramKind");
        let mut environment = Environment::new(params, true);
        let variables = variables(spec, &mut environment);
        let message_environment = environment.without_authorizer();
        let program = |environment: &Environment, source: &str, returns| {
            environment.compile(source, returns).map(|(program, _)| program)
        };
        let validation = |rule: &Value| {
            let message_expression = Some(text(rule, "messageExpression")).filter(|e| !e.trim().is_empty());
            Validation {
                source: text(rule, "expression").trim().to_owned(),
                program: program(&environment, text(rule, "expression"), Returns::Bool),
                message: text(rule, "message").trim().to_owned(),
                message_expression: message_expression
                    .map(|e| program(&message_environment, e, Returns::Text)),
                reason: match text(rule, "reason") {
                    "" => "Invalid".to_owned(),
                    reason => reason.to_owned(),
                },
            }
        };
        let annotation = |annotation: &Value| Annotation {
            key: text(annotation, "key").to_owned(),
            source: text(annotation, "valueExpression").to_owned(),
            program: program(&environment, text(annotation, "valueExpression").trim(), Returns::TextOrNull),
        };
        Self {
            conditions: Conditions::compile(items(spec, "matchConditions"), params),
            validations: items(spec, "validations").iter().map(validation).collect(),
            annotations: items(spec, "auditAnnotations").iter().map(annotation).collect(),
            variables,
            ignores_failures: text(spec, "failurePolicy") == "Ignore",
        }
    }

    /// Applies the `failurePolicy` to a failure.
    pub fn verdict_of_failure(&self, why: String) -> Verdict {
        match self.ignores_failures {
            true => Verdict::Ignored(why),
            false => Verdict::Deny { message: why, reason: String::new() },
        }
    }

    /// Evaluates the policy for a request.
    pub fn validate(&self, input: &Input<'_>) -> Result<Validated, Ask> {
        let only = |verdict| Ok(Validated { verdicts: vec![verdict], annotations: Vec::new() });
        match self.conditions.matched(input)? {
            Matched::Yes => {}
            Matched::No(_) => return Ok(Validated::default()),
            // Kubernetes skips a policy whose conditions fail if failures are ignored.
            Matched::Failed(_) if self.ignores_failures => return Ok(Validated::default()),
            Matched::Failed(why) => return only(self.verdict_of_failure(why)),
        }
        let mut run = Run::new(input, &self.variables, BUDGET);
        let mut verdicts = Vec::with_capacity(self.validations.len());
        for validation in &self.validations {
            verdicts.push(match run.eval_compiled(&validation.program) {
                Ok(Val::Bool(true)) => Verdict::Admit,
                Ok(_) => {
                    let message = self.message(validation, &mut run)?;
                    Verdict::Deny { message, reason: validation.reason.clone() }
                }
                Err(RunError::Failed(why)) => self.verdict_of_failure(why),
                Err(RunError::BudgetExhausted) => return only(self.verdict_of_failure(EXHAUSTED.to_owned())),
                Err(RunError::DecisionNeeded(check)) => return Err(Ask(check)),
            });
        }
        let mut annotations = Vec::with_capacity(self.annotations.len());
        run.refill(BUDGET);
        for annotation in &self.annotations {
            match self.annotated(annotation, &mut run) {
                Ok(annotated) => annotations.push(annotated),
                Err(RunError::DecisionNeeded(check)) => return Err(Ask(check)),
                Err(_) => return only(self.verdict_of_failure(EXHAUSTED.to_owned())),
            }
        }
        Ok(Validated { verdicts, annotations })
    }

    fn message(&self, validation: &Validation, run: &mut Run<'_>) -> Result<String, Ask> {
        let made = match &validation.message_expression {
            None => None,
            Some(program) => match run.eval_compiled(program) {
                Ok(Val::String(message)) => Some(message.trim().to_owned()),
                Ok(_) | Err(RunError::Failed(_)) => None,
                Err(RunError::BudgetExhausted) => {
                    return Ok(format!("failed messageExpression: {EXHAUSTED}"));
                }
                Err(RunError::DecisionNeeded(check)) => return Err(Ask(check)),
            },
        };
        let usable = |m: &String| !m.is_empty() && m.len() <= LONGEST_MESSAGE && !m.contains('\n');
        Ok(match (made.filter(usable), validation.message.as_str()) {
            (Some(message), _) => message,
            (None, "") => format!("failed expression: {}", validation.source),
            (None, message) => message.to_owned(),
        })
    }

    fn annotated(&self, annotation: &Annotation, run: &mut Run<'_>) -> Result<Annotated, RunError> {
        let failed = |why: String| match self.ignores_failures {
            true => Annotated::Excluded,
            false => Annotated::Failed(why),
        };
        Ok(match run.eval_compiled(&annotation.program) {
            Ok(Val::String(value)) if !value.trim().is_empty() => {
                Annotated::Publish { key: annotation.key.clone(), value: value.trim().to_owned() }
            }
            Ok(Val::String(_) | Val::Null) => Annotated::Excluded,
            Ok(other) => Annotated::Failed(format!(
                "valueExpression '{}' resulted in unsupported return type: {}. Return type must be either string or null.",
                annotation.source,
                type_name(&other)
            )),
            Err(RunError::Failed(why)) => failed(why),
            Err(halt) => return Err(halt),
        })
    }
}
