//! ValidatingAdmissionPolicy: validates objects that have passed all other validation.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use api::Status;
use api::json::{Value, json};
use api::status::Cause;
use kinds::admission::policy::{Annotated, Input, Validated, ValidatingPolicy, Verdict};

use super::super::expressions::{EvaluationInput, Expressions, shown_name};
use super::index::{Binding, Bound};
use super::run;
use super::select::{InvalidPolicy, Invocation, select};
use crate::admission::Attributes;

/// Maximum length of an audit annotation's value, in bytes.
const MAX_ANNOTATION_BYTES: usize = 10 << 10;

/// If an evaluation takes longer, later ones of the same policy run without blocking other requests.
pub(super) const SLOW: Duration = Duration::from_millis(5);

/// A denial by a policy.
struct Denial {
    /// Names the policy and the reason.
    message: String,
    reason: String,
}

/// Results of the policies so far.
#[derive(Default)]
struct Outcome {
    denials: Vec<Denial>,
    /// For the audit event: failed validations, and annotation values by key.
    failures: Vec<Value>,
    annotations: BTreeMap<String, Vec<String>>,
}

/// Runs the validating policies. Returns the first denial.
pub(crate) async fn check(
    attributes: &Attributes<'_>,
    policies: &[Bound<ValidatingPolicy>],
    object: Option<&Value>,
    old: Option<&Value>,
) -> Result<(), Status> {
    let mut expressions = Expressions::new(attributes);
    let mut outcome = Outcome::default();
    let steps = select(policies, attributes, object, old).await?;
    let namespace = match steps.iter().any(Result::is_ok) {
        true => expressions.namespace()?,
        false => Value::Null,
    };
    for step in steps {
        match step {
            Err(invalid) => outcome.denials.extend(configuration_error(&invalid)),
            Ok(invocation) => {
                let seen = (object, old, &namespace);
                invoke(attributes, &invocation, seen, &mut expressions, &mut outcome).await?;
            }
        }
    }
    outcome.publish(attributes);
    match outcome.denials.into_iter().next() {
        None => Ok(()),
        Some(denial) => Err(refusal(attributes, object.or(old), denial)),
    }
}

fn configuration_error(invalid: &InvalidPolicy<'_, ValidatingPolicy>) -> Option<Denial> {
    if invalid.policy.ignores_failures {
        return None;
    }
    let policy = &invalid.policy.name;
    let why = &invalid.why;
    let message = match invalid.binding {
        None => {
            format!("ValidatingAdmissionPolicy '{policy}' denied request: failed to configure policy: {why}")
        }
        Some(binding) => denied(policy, &binding.name, &format!("failed to configure binding: {why}")),
    };
    Some(Denial { message, reason: String::new() })
}

fn denied(policy: &str, binding: &str, why: &str) -> String {
    format!("ValidatingAdmissionPolicy '{policy}' with binding '{binding}' denied request: {why}")
}

async fn invoke(
    attributes: &Attributes<'_>,
    invocation: &Invocation<'_, ValidatingPolicy>,
    (object, old, namespace): (Option<&Value>, Option<&Value>, &Value),
    expressions: &mut Expressions<'_>,
    outcome: &mut Outcome,
) -> Result<(), Status> {
    let Invocation { policy, binding, resource, params } = invocation;
    if params.is_empty() {
        return Ok(());
    }
    let object = versioned(attributes, resource, object).await?;
    let old = versioned(attributes, resource, old).await?;
    for params in params {
        let seen = EvaluationInput {
            resource,
            object: object.as_deref(),
            old: old.as_deref(),
            params: Some(params),
            namespace: Some(namespace),
            names_controller_manager: policy.names_controller_manager,
        };
        let start = Instant::now();
        let was_slow = policy.is_slow.load(Ordering::Relaxed);
        let validate = |input: &Input<'_>| run(was_slow, || policy.compiled.validate(input));
        let validated = expressions.evaluate(seen, validate).await?;
        let took = start.elapsed();
        if took > SLOW {
            policy.is_slow.store(true, Ordering::Relaxed);
        }
        outcome.take(attributes, &policy.name, binding, validated, took);
    }
    Ok(())
}

async fn versioned<'v>(
    attributes: &Attributes<'_>,
    resource: &api::Resource,
    object: Option<&'v Value>,
) -> Result<Option<Cow<'v, Value>>, Status> {
    match object {
        None => Ok(None),
        Some(object) => attributes.in_version_of(resource, object).await.map(Some),
    }
}

impl Outcome {
    fn take(
        &mut self,
        attributes: &Attributes<'_>,
        policy: &str,
        binding: &Binding,
        validated: Validated,
        took: Duration,
    ) {
        let metrics = &attributes.handles.policy_metrics;
        for (index, verdict) in validated.verdicts.into_iter().enumerate() {
            let (message, reason) = match verdict {
                Verdict::Admit => continue,
                Verdict::Ignored(why) => {
                    metrics.validated([policy, &binding.name, error_type(&why), "allow"], took);
                    continue;
                }
                Verdict::Deny { message, reason } => (message, reason),
            };
            let kind = if reason.is_empty() { error_type(&message) } else { "no_error" };
            for action in &binding.actions {
                metrics.validated([policy, &binding.name, kind, &action.to_lowercase()], took);
                match action.as_str() {
                    "Deny" => {
                        let message = denied(policy, &binding.name, &message);
                        self.denials.push(Denial { message, reason: reason.clone() });
                    }
                    "Warn" => {
                        if let Some(notes) = attributes.notes() {
                            notes.warn(format!(
                                "Validation failed for ValidatingAdmissionPolicy '{policy}' with binding '{}': {message}",
                                binding.name
                            ));
                        }
                    }
                    _ => self.failures.push(json!({
                        "message": message, "policy": policy, "binding": binding.name,
                        "expressionIndex": index, "validationActions": binding.actions,
                    })),
                }
            }
        }
        for annotated in validated.annotations {
            match annotated {
                Annotated::Excluded => {}
                Annotated::Publish { key, value } => {
                    let values = self.annotations.entry(format!("{policy}/{key}")).or_default();
                    let value = shortened(value);
                    if !values.contains(&value) {
                        values.push(value);
                    }
                }
                Annotated::Failed(why) => {
                    metrics.validated([policy, &binding.name, error_type(&why), "deny"], took);
                    let message = denied(policy, &binding.name, &why);
                    self.denials.push(Denial { message, reason: String::new() });
                }
            }
        }
    }

    fn publish(&mut self, attributes: &Attributes<'_>) {
        let Some(notes) = attributes.notes() else { return };
        if !self.failures.is_empty() {
            let failures = Value::Array(std::mem::take(&mut self.failures)).to_string();
            notes.annotate("validation.policy.admission.k8s.io/validation_failure", failures);
        }
        for (key, values) in std::mem::take(&mut self.annotations) {
            notes.annotate(key, values.join(", "));
        }
    }
}

fn shortened(mut value: String) -> String {
    let mut end = value.len().min(MAX_ANNOTATION_BYTES);
    while !value.is_char_boundary(end) {
        end -= 1;
    }
    value.truncate(end);
    value
}

/// Returns the `error_type` label of a failure, derived from the start of its message.
pub(super) fn error_type(message: &str) -> &'static str {
    if message.starts_with("compilation") {
        return "compile_error";
    }
    match message.starts_with("validation failed due to running out of cost budget") {
        true => "out_of_budget",
        false => "invalid_error",
    }
}

fn refusal(attributes: &Attributes<'_>, object: Option<&Value>, denial: Denial) -> Status {
    let resource = attributes.resource();
    let name = shown_name(attributes, object);
    let mut status = Status::forbidden(&resource.group, &resource.plural, name, &denial.message);
    let reason = if denial.reason.is_empty() { "Invalid".to_owned() } else { denial.reason };
    status.code = match reason.as_str() {
        "Forbidden" => 403,
        "Unauthorized" => 401,
        "RequestEntityTooLarge" => 413,
        _ => 422,
    };
    status.reason = reason.into();
    status.with_cause(Cause { reason: String::new(), message: denial.message, field: String::new() })
}
