//! MutatingAdmissionPolicy: changes objects, one policy after another.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use api::json::Value;
use api::schema::{Schema, builtin};
use api::status::Cause;
use api::writes::steps::FieldValidation;
use api::{Resource, Status};
use kinds::admission::policy::{Input, Matched, MutatingPolicy};

use super::super::expressions::{EvaluationInput, Expressions, shown_name};
use super::super::webhooks::{Rounds, completed};
use super::index::{Bound, Policy};
use super::run;
use super::select::{Invocation, Step, select};
use super::validating::{SLOW, error_type};
use crate::admission::Attributes;
use crate::admission::attributes::kind_of;

/// Failure of a policy.
struct Problem {
    message: String,
    /// An expression failed; otherwise the configuration is wrong.
    is_invalid: bool,
}

/// Applies the mutating policies to an object; returns whether it has changed.
pub(crate) async fn mutate(
    attributes: &Attributes<'_>,
    policies: &[Bound<MutatingPolicy>],
    rounds: &mut Rounds,
    object: &mut Value,
    old: Option<&Value>,
) -> Result<bool, Status> {
    rounds.begin(Some(object));
    let mut expressions = Expressions::new(attributes);
    let steps = select(policies, attributes, Some(object), old).await?;
    let namespace = match steps.iter().any(Result::is_ok) {
        true => expressions.namespace()?,
        false => Value::Null,
    };
    let mut problems = Vec::new();
    let mut any = false;
    for step in &steps {
        let invocation = match step {
            Ok(invocation) => invocation,
            Err(_) => {
                problems.extend(configuration_error(step));
                continue;
            }
        };
        for params in &invocation.params {
            let mut work = Work {
                attributes,
                invocation,
                params,
                namespace: &namespace,
                expressions: &mut expressions,
                problems: &mut problems,
            };
            any |= work.apply(rounds, object, old).await?;
        }
    }
    if any {
        // As in Kubernetes, the policies that were called last can be reinvoked too.
        rounds.changed();
    }
    rounds.end(any.then(|| object.clone()));
    match problems.is_empty() {
        true => Ok(any),
        false => Err(refusal(attributes, object, problems)),
    }
}

fn configuration_error(step: &Step<'_, MutatingPolicy>) -> Option<Problem> {
    let Err(invalid) = step else { return None };
    if invalid.policy.ignores_failures {
        return None;
    }
    let message = match invalid.binding {
        None => {
            let why = format!("failed to configure policy: {}", invalid.why);
            format!("policy {:?} denied request: {why}", invalid.policy.name)
        }
        Some(binding) => {
            let why = format!("failed to configure binding: {}", invalid.why);
            denied(invalid.policy, &binding.name, &why)
        }
    };
    Some(Problem { message, is_invalid: false })
}

fn denied(policy: &Policy<MutatingPolicy>, binding: &str, why: &str) -> String {
    format!("policy '{}' with binding '{binding}' denied request: {why}", policy.name)
}

/// Evaluation of a policy with one of its parameters.
struct Work<'w, 'a> {
    attributes: &'w Attributes<'a>,
    invocation: &'w Invocation<'w, MutatingPolicy>,
    params: &'w Value,
    namespace: &'w Value,
    expressions: &'w mut Expressions<'a>,
    problems: &'w mut Vec<Problem>,
}

impl Work<'_, '_> {
    async fn apply(
        &mut self,
        rounds: &mut Rounds,
        object: &mut Value,
        old: Option<&Value>,
    ) -> Result<bool, Status> {
        let policy = self.invocation.policy;
        if !self.is_met(object, old).await? {
            return Ok(false);
        }
        let metadata = &self.params["metadata"];
        let key = format!(
            "{}/{}/{}/{}",
            policy.name,
            self.invocation.binding.name,
            metadata["namespace"].as_str().unwrap_or_default(),
            metadata["name"].as_str().unwrap_or_default()
        );
        if !rounds.should_call(&key) {
            return Ok(false);
        }
        let mut changed = false;
        for number in 0..policy.compiled.len() {
            let start = Instant::now();
            let next = self.mutated(number, object, old).await?;
            let took = start.elapsed();
            if took > SLOW {
                policy.is_slow.store(true, Ordering::Relaxed);
            }
            let metrics = &self.attributes.handles.policy_metrics;
            let kind = next.as_ref().err().map_or("no_error", |why| error_type(why));
            metrics.mutated([&policy.name, &self.invocation.binding.name, kind], took);
            match next {
                Ok(next) => {
                    changed |= *object != next;
                    *object = next;
                }
                Err(why) => self.fail(&why),
            }
        }
        if changed {
            rounds.changed();
        }
        if policy.compiled.reinvoked {
            rounds.called(key);
        }
        Ok(changed)
    }

    fn fail(&mut self, why: &str) {
        let Invocation { policy, binding, .. } = self.invocation;
        if !policy.ignores_failures {
            let message = denied(policy, &binding.name, why);
            self.problems.push(Problem { message, is_invalid: true });
        }
    }

    /// Evaluates the match conditions.
    async fn is_met(&mut self, object: &Value, old: Option<&Value>) -> Result<bool, Status> {
        let Invocation { policy, resource, .. } = self.invocation;
        let conditions = &policy.compiled.conditions;
        if conditions.is_empty() {
            return Ok(true);
        }
        let object = self.attributes.in_version_of(resource, object).await?;
        let old = match old {
            Some(old) => Some(self.attributes.in_version_of(resource, old).await?),
            None => None,
        };
        let seen = EvaluationInput {
            resource,
            object: Some(&object),
            old: old.as_deref(),
            params: Some(self.params),
            namespace: None,
            names_controller_manager: self.invocation.policy.names_controller_manager,
        };
        match self.expressions.evaluate(seen, |input| conditions.matched(input)).await? {
            Matched::Yes => Ok(true),
            Matched::No(_) => Ok(false),
            Matched::Failed(why) => {
                self.fail(&why);
                Ok(false)
            }
        }
    }

    /// Applies one mutation. Returns the object with defaults, in the requested version.
    async fn mutated(
        &mut self,
        number: usize,
        object: &Value,
        old: Option<&Value>,
    ) -> Result<Result<Value, String>, Status> {
        let Invocation { policy, resource, .. } = self.invocation;
        let attributes = self.attributes;
        let schema = schema(attributes, resource)?;
        let object = attributes.in_version_of(resource, object).await?;
        let old = match old {
            Some(old) => Some(attributes.in_version_of(resource, old).await?),
            None => None,
        };
        let seen = EvaluationInput {
            resource,
            object: Some(&object),
            old: old.as_deref(),
            params: Some(self.params),
            namespace: Some(self.namespace),
            names_controller_manager: self.invocation.policy.names_controller_manager,
        };
        let was_slow = policy.is_slow.load(Ordering::Relaxed);
        let mutate = |input: &Input<'_>| run(was_slow, || policy.compiled.mutated(number, input, &schema));
        let next = match self.expressions.evaluate(seen, mutate).await? {
            Ok(next) => next,
            Err(why) => return Ok(Err(why)),
        };
        let validation = match resource.custom {
            None => FieldValidation::Strict,
            Some(_) => FieldValidation::Ignore,
        };
        match completed(attributes, resource, next, &object, validation).await {
            Ok(next) => Ok(Ok(next)),
            Err(status) if status.code >= 500 => Err(status),
            Err(status) => Ok(Err(status.message)),
        }
    }
}

/// Returns the schema of the object that the policies change.
fn schema(attributes: &Attributes<'_>, resource: &Resource) -> Result<Arc<Schema>, Status> {
    if !attributes.has_own_kind() {
        return Ok(resource.schema());
    }
    let kind = kind_of(resource, attributes.subresource());
    builtin(kind.group, kind.version, kind.kind).ok_or_else(|| {
        let group = kind.group;
        let version = kind.version;
        let kind = kind.kind;
        Status::service_unavailable(format!("Resource kind {group}/{version}, Kind={kind} not found."))
    })
}

fn refusal(attributes: &Attributes<'_>, object: &Value, problems: Vec<Problem>) -> Status {
    let resource = attributes.resource();
    let name = shown_name(attributes, Some(object));
    let mut status = Status::forbidden(&resource.group, &resource.plural, name, "");
    if let Some(first) = problems.first() {
        status.message.clone_from(&first.message);
        if first.is_invalid {
            status.reason = "Invalid".into();
        }
    }
    for problem in problems {
        let cause = Cause { reason: String::new(), message: problem.message, field: String::new() };
        status = status.with_cause(cause);
    }
    status
}
