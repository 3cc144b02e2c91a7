//! Admission webhooks. Mutating webhooks are called one after another, validating ones concurrently.

mod call;
mod conditions;
mod exempt;
mod hook;
mod patch;
mod review;
mod select;

pub use hook::Hook;
pub(crate) use patch::completed;
pub(crate) use select::{Labels, equivalents, gvr, matching_webhooks, subject};

use std::collections::BTreeSet;
use std::time::Instant;

use api::Status;
use api::json::{Value, json};
use futures::future::join_all;

use crate::admission::Attributes;
use crate::admission::metrics::CallOutcome;
use call::{Failure, call};
use conditions::Conditions;
use select::Matched;

/// State for reinvocation: which webhooks or policies run in the second round.
#[derive(Default)]
pub(crate) struct Rounds {
    /// Number of completed rounds.
    done: usize,
    /// IDs of those with `reinvocationPolicy: IfNeeded` that were called since the last change.
    called: BTreeSet<String>,
    /// IDs of those to reinvoke, because the object changed after they were called.
    again: BTreeSet<String>,
    /// The object after the previous round, if that has changed it.
    left: Option<Value>,
}

impl Rounds {
    fn is_reinvocation(&self) -> bool {
        self.done > 0
    }

    /// Starts a round with this object.
    pub(crate) fn begin(&mut self, object: Option<&Value>) {
        if self.left.as_ref().is_some_and(|left| Some(left) != object) {
            self.changed();
        }
    }

    /// Returns whether the webhook or policy runs in this round.
    pub(crate) fn should_call(&self, id: &str) -> bool {
        !self.is_reinvocation() || self.again.contains(id)
    }

    /// Records the call of one that requests reinvocation.
    pub(crate) fn called(&mut self, id: String) {
        self.called.insert(id);
    }

    /// Records a change of the object.
    pub(crate) fn changed(&mut self) {
        self.again.append(&mut self.called);
    }

    /// Ends a round. `left`: the object, if the round has changed it.
    pub(crate) fn end(&mut self, left: Option<Value>) {
        self.done += 1;
        self.left = left;
    }
}

/// Calls the mutating webhooks in order; returns whether the object has changed. For a deletion there is no object,
/// and webhooks can only deny it.
pub(crate) async fn mutate(
    attributes: &Attributes<'_>,
    hooks: &[Matched],
    rounds: &mut Rounds,
    object: &mut Option<Value>,
    old: Option<&Value>,
) -> Result<bool, Status> {
    rounds.begin(object.as_ref());
    let mut any = false;
    let mut labels = Labels::default();
    let mut conditions = Conditions::new(attributes, "admit");
    for matched in hooks {
        let hook = &matched.hook;
        if !rounds.should_call(&hook.id) {
            continue;
        }
        if !matched.selects(attributes, &mut labels, object.as_ref(), old)?
            || !conditions.are_met(matched, object.as_ref(), old).await?
        {
            continue;
        }
        let changed = mutate_once(attributes, matched, rounds.done, object, old).await?;
        if changed {
            rounds.changed();
            any = true;
        }
        if hook.reinvoked {
            rounds.called(hook.id.clone());
        }
    }
    rounds.end(if any { object.clone() } else { None });
    Ok(any)
}

/// Calls a webhook and applies its patch; returns whether the object has changed.
async fn mutate_once(
    attributes: &Attributes<'_>,
    matched: &Matched,
    round: usize,
    object: &mut Option<Value>,
    old: Option<&Value>,
) -> Result<bool, Status> {
    let hook = &matched.hook;
    let place = format!("round_{round}_index_{}", matched.index);
    let start = Instant::now();
    let changed = match call(attributes, matched, true, object.as_ref(), old).await {
        Ok(decision) if decision.patch.0.is_empty() => Ok(None),
        Ok(decision) => {
            let managers = object.as_ref().map(|o| o["metadata"]["managedFields"].clone());
            let patched = patch::apply(attributes, matched, &decision, object).await;
            keep_managers(attributes, object.as_mut(), managers);
            patched
        }
        Err(failure) => Err(failure),
    };
    observe(attributes, hook, "admit", start, changed.as_ref().err());
    let mutated = matches!(&changed, Ok(Some(patched)) if patched.changed);
    let note = |sort: &str, more: Value| {
        let Some(notes) = attributes.notes() else { return };
        let mut said = json!({"configuration": hook.configuration, "webhook": hook.name});
        let key = format!("{sort}.webhook.admission.k8s.io/{place}");
        match more {
            Value::Bool(mutated) => {
                said["mutated"] = mutated.into();
                notes.annotate(key, said.to_string());
            }
            patch => {
                (said["patch"], said["patchType"]) = (patch, "JSONPatch".into());
                notes.annotate_at_request_level(key, said.to_string());
            }
        }
    };
    note("mutation", mutated.into());
    match changed {
        Ok(None) => Ok(false),
        Ok(Some(patched)) => {
            note("patch", patched.patch);
            Ok(mutated)
        }
        Err(failure) => failed(attributes, hook, &failure, ("mutation", &place)).map(|()| false),
    }
}

/// Restores the managedFields if the patch has made them invalid.
fn keep_managers(attributes: &Attributes<'_>, object: Option<&mut Value>, before: Option<Value>) {
    let Some(object) = object else { return };
    let Err(why) = api::writes::managed::check(object) else { return };
    object["metadata"]["managedFields"] = before.unwrap_or_default();
    if let Some(notes) = attributes.notes() {
        notes.warn(format!(
            ".metadata.managedFields was in an invalid state after admission; this could be caused by an outdated mutating admission controller; please fix your requests: {why}"
        ));
    }
}

fn observe(
    attributes: &Attributes<'_>,
    hook: &Hook,
    sort: &'static str,
    start: Instant,
    failure: Option<&Failure>,
) {
    let outcome = match failure {
        None => CallOutcome { error_type: "", code: 200, failed: false, ignored: false },
        Some(failure) => failure.outcome(failure.is_ignored_by(hook, attributes)),
    };
    let duration = start.elapsed();
    match attributes.wait_time() {
        Some(waited) if sort == "admit" => waited.add_mutating(duration),
        Some(waited) => waited.record_validating(duration),
        None => {}
    }
    let call = (sort, attributes.operation.as_str());
    attributes.handles.webhook_metrics.called(&hook.name, call, duration, &outcome);
}

/// Fails the request, or lets it continue and records that the webhook was skipped.
fn failed(
    attributes: &Attributes<'_>,
    hook: &Hook,
    failure: &Failure,
    (sort, place): (&str, &str),
) -> Result<(), Status> {
    let status = failure.status(hook);
    if !failure.is_ignored_by(hook, attributes) {
        return Err(status);
    }
    tracing::warn!(webhook = hook.name, "failing open: {status}");
    if let Some(notes) = attributes.notes() {
        let key = format!("failed-open.{sort}.webhook.admission.k8s.io/{place}");
        notes.annotate(key, hook.name.as_str());
    }
    Ok(())
}

/// Calls the validating webhooks concurrently. Returns the first denial in the webhooks' order.
pub(crate) async fn check(
    attributes: &Attributes<'_>,
    hooks: &[Matched],
    object: Option<&Value>,
    old: Option<&Value>,
) -> Result<(), Status> {
    let mut labels = Labels::default();
    let mut conditions = Conditions::new(attributes, "validating");
    let mut relevant = Vec::new();
    for matched in hooks {
        if matched.selects(attributes, &mut labels, object, old)?
            && conditions.are_met(matched, object, old).await?
        {
            relevant.push(matched);
        }
    }
    let calls = relevant.iter().map(|matched| async move {
        let start = Instant::now();
        let outcome = call(attributes, matched, false, object, old).await;
        observe(attributes, &matched.hook, "validating", start, outcome.as_ref().err());
        outcome
    });
    let outcomes = join_all(calls).await;
    for (index, (matched, outcome)) in relevant.iter().zip(outcomes).enumerate() {
        if let Err(failure) = outcome {
            let place = format!("round_0_index_{index}");
            failed(attributes, &matched.hook, &failure, ("validating", &place))?;
        }
    }
    Ok(())
}
