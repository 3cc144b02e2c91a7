//! Conditions and statuses of Gateway API.

use super::objects::Kind;
use api::well_known::BUILT_IN_GATEWAY;
use jiff::Timestamp;
use kube::api::DynamicObject;
use serde_json::{Value, json};
use std::sync::Arc;

/// Longer messages are truncated.
const MESSAGE_BYTES: usize = 4096;

/// Reason and message of a condition that reports a problem.
#[derive(Clone, Debug)]
pub struct Problem {
    pub reason: &'static str,
    pub message: String,
}

pub fn problem(reason: &'static str, message: impl Into<String>) -> Problem {
    Problem { reason, message: message.into() }
}

#[derive(Clone)]
pub struct Condition {
    kind: &'static str,
    is_true: bool,
    reason: &'static str,
    message: String,
}

impl Condition {
    /// Returns a condition that is true unless there is a problem.
    pub fn unless(kind: &'static str, problem: Option<&Problem>) -> Self {
        match problem {
            None => Self { kind, is_true: true, reason: kind, message: String::new() },
            Some(problem) => Self { is_true: false, ..Self::because(kind, problem) },
        }
    }

    /// Returns a true condition.
    pub fn because(kind: &'static str, problem: &Problem) -> Self {
        Self { kind, is_true: true, reason: problem.reason, message: problem.message.clone() }
    }

    /// Returns the condition that lists fields without effect, if there are any.
    pub fn ignored(fields: &[String]) -> Option<Self> {
        let message = format!("These fields are not supported and have no effect: {}", fields.join(", "));
        (!fields.is_empty())
            .then(|| Self::because("trireme.io/FieldsIgnored", &problem("UnsupportedField", message)))
    }
}

/// New values for fields of the status of an object.
pub struct StatusUpdate {
    pub kind: Kind,
    pub object: Arc<DynamicObject>,
    pub status: Value,
}

impl StatusUpdate {
    /// Returns `None` if the object has these values.
    pub fn new(kind: Kind, object: &Arc<DynamicObject>, status: Value) -> Option<Self> {
        let differs = |(field, value): (&String, &Value)| object.data["status"][field] != *value;
        let is_needed = status.as_object().is_some_and(|fields| fields.iter().any(differs));
        is_needed.then(|| Self { kind, object: object.clone(), status })
    }
}

pub fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the list that replaces `old`. It keeps the times of unchanged conditions, and the conditions of other
/// controllers, whose types have their own prefix.
pub fn render(conditions: &[Condition], old: &Value, object: &DynamicObject, now: Timestamp) -> Value {
    let rendered = conditions.iter().map(|Condition { kind, is_true, reason, message }| {
        let status = if *is_true { "True" } else { "False" };
        let same = items(old).iter().find(|old| old["type"] == *kind && old["status"] == status);
        let now = || now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string().into();
        json!({
            "type": kind, "status": status, "reason": reason,
            "message": message[..message.floor_char_boundary(MESSAGE_BYTES)],
            "observedGeneration": object.metadata.generation.unwrap_or(0),
            "lastTransitionTime": same.map_or_else(now, |old| old["lastTransitionTime"].clone()),
        })
    });
    let is_foreign = |old: &&Value| {
        old["type"].as_str().is_some_and(|kind| kind.contains('/') && !kind.starts_with("trireme.io/"))
    };
    rendered.chain(items(old).iter().filter(is_foreign).cloned()).collect()
}

/// Returns the update of a list that controllers share: `parents` of routes or `ancestors` of policies.
pub fn shared_list(
    kind: Kind,
    object: &Arc<DynamicObject>,
    entries: &[(Value, Vec<Condition>)],
    now: Timestamp,
) -> Option<StatusUpdate> {
    let (list, key) =
        if kind == Kind::BackendTls { ("ancestors", "ancestorRef") } else { ("parents", "parentRef") };
    let (own, others): (Vec<&Value>, Vec<&Value>) = items(&object.data["status"][list])
        .iter()
        .partition(|entry| entry["controllerName"] == BUILT_IN_GATEWAY);
    let render = |(reference, conditions): &(Value, Vec<Condition>)| {
        let old =
            own.iter().find(|old| old[key] == *reference).map_or(&Value::Null, |old| &old["conditions"]);
        json!({key: reference, "controllerName": BUILT_IN_GATEWAY, "conditions": render(conditions, old, object, now)})
    };
    let new: Vec<Value> = entries.iter().map(render).collect();
    // Only the own entries count: another controller may prefer another order.
    if new.iter().eq(own.iter().copied()) {
        return None;
    }
    StatusUpdate::new(kind, object, json!({list: others.into_iter().chain(&new).collect::<Vec<_>>()}))
}
