//! The members that Kubernetes writes to JSON even if they are not set. The table of messages has this fact about Go's types.

use super::messages::{Field, Kind, Message, Shape, all, message};
use crate::json::{Value, json};

/// Returns those members of an OpenAPI definition (`io.k8s.api.core.v1.PodCondition`), each with its zero value.
pub(crate) fn always_written(definition: &str) -> Vec<(&'static str, Value)> {
    let mut parts = definition.rsplit('.');
    let (Some(name), Some(version), Some(group)) = (parts.next(), parts.next(), parts.next()) else {
        return Vec::new();
    };
    let ending = format!("{version}.{name}");
    let is_wanted = |candidate: &&Message| match group {
        "core" => candidate.name == ending,
        "meta" => candidate.name.strip_prefix("meta.") == Some(name),
        _ => candidate
            .name
            .strip_suffix(&ending)
            .is_some_and(|start| start.split(['.', '/']).next() == Some(group)),
    };
    all().iter().find(is_wanted).map(members).unwrap_or_default()
}

fn members(of: &'static Message) -> Vec<(&'static str, Value)> {
    let of_field = |field: &'static Field| match (field.shape, field.kind) {
        (Shape::Inline, Kind::Message(inner)) => members(message(inner)),
        _ => zero(field).map(|value| (field.name, value)).into_iter().collect(),
    };
    of.fields.iter().flat_map(of_field).collect()
}

fn zero(field: &Field) -> Option<Value> {
    if field.pointer || field.shape != Shape::One {
        return (!field.omit).then_some(Value::Null);
    }
    match field.kind {
        // `omitempty` has no effect on structs; only this one has `omitzero`.
        Kind::Time if field.name == "creationTimestamp" => None,
        Kind::Time | Kind::MicroTime | Kind::Raw => Some(Value::Null),
        Kind::Message(_) => Some(json!({})),
        Kind::Quantity => Some("0".into()),
        Kind::IntOrString => Some(0.into()),
        _ if field.omit => None,
        Kind::Text => Some("".into()),
        Kind::Bool => Some(false.into()),
        Kind::Int | Kind::Double => Some(0.into()),
        Kind::Bytes => Some(Value::Null),
    }
}
