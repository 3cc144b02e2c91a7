//! Decodes objects that lack fields which the types of `k8s-openapi` require.
//!
//! The API does not require these fields, above all a condition's `lastTransitionTime`. One object without it must
//! not block a watch: missing fields of conditions are filled in, and an object that still cannot be decoded is
//! logged and skipped.

use crate::codec::FromJson;
use api::json::reader;
use kube::Error;
use kube::core::watch::Bookmark;
use serde::de::{Error as _, IgnoredAny};
use serde_json::{Value, json};

/// Event of a watch. Its object is not decoded yet.
pub(crate) enum Event<'a> {
    /// The object was created or changed.
    Put(&'a str),
    Deleted(&'a str),
    Bookmark(Bookmark),
}

/// Parses a line of a watch response; `None` if the connection ended in the middle of it.
pub(crate) fn event(line: &str) -> Result<Option<Event<'_>>, Error> {
    let Ok([Some(kind), Some(object)]) = reader::members(line, ["type", "object"]) else {
        let error = match serde_json::from_str::<IgnoredAny>(line) {
            Err(error) if error.is_eof() => return Ok(None),
            Err(error) => error,
            Ok(_) => serde_json::Error::custom("a watch event must have a type and an object"),
        };
        return Err(serde_json::from_str(line).map_or(Error::SerdeError(error), Error::Api));
    };
    match kind.trim_matches('"') {
        "ADDED" | "MODIFIED" => Ok(Some(Event::Put(object))),
        "DELETED" => Ok(Some(Event::Deleted(object))),
        "BOOKMARK" => {
            serde_json::from_str(object).map(|b| Some(Event::Bookmark(b))).map_err(Error::SerdeError)
        }
        _ => Err(serde_json::from_str(object).map_or_else(Error::SerdeError, Error::Api)),
    }
}

/// Decodes an object; logs an error and returns `None` if that fails. Also returns its text without managed fields, if it had
/// any and needs no repair.
pub(crate) fn decode<K: FromJson>(object: &str) -> Option<(K, Option<String>)> {
    let shorter = without_managed_fields(object);
    let text = shorter.as_deref().unwrap_or(object);
    match K::from_json(text) {
        Ok(object) => Some((object, shorter)),
        Err(error) => Some((decode_repaired(text, &error).ok()?, None)),
    }
}

/// Returns the object with `null` for its managed fields, which no cache keeps: they take longer to decode than all the
/// rest of a pod. `None` if it has none, or if another JSON object precedes its metadata.
fn without_managed_fields(text: &str) -> Option<String> {
    let (head, metadata) = text.split_at(1 + text.get(1..)?.find('{')?);
    head.strip_suffix(r#","metadata":"#)?;
    let fields = reader::find_member(metadata, "managedFields").ok()??;
    let start = fields.as_ptr().addr() - text.as_ptr().addr();
    Some([&text[..start], "null", &text[start + fields.len()..]].concat())
}

/// Decodes an object after filling in missing fields of its conditions.
fn decode_repaired<K: FromJson>(text: &str, error: &serde_json::Error) -> Result<K, serde_json::Error> {
    let (name, repaired) = repair(text)?;
    K::from_json(&repaired).inspect_err(|_| log_skipped(&name, error))
}

/// Not part of its generic caller, which is compiled for every kind.
fn log_skipped(object: &str, error: &serde_json::Error) {
    tracing::error!(object, %error, "skipping object: cannot decode it");
}

/// Returns the object's kind and name, and its text with complete conditions.
fn repair(text: &str) -> Result<(String, String), serde_json::Error> {
    // Fails if it is nested too deeply, for example.
    let mut object: Value = serde_json::from_str(text)
        .inspect_err(|error| tracing::error!(%error, "skipping object: invalid JSON"))?;
    complete_conditions(&mut object);
    let meta = &object["metadata"];
    let part = |field: &str| meta[field].as_str().unwrap_or_default();
    let kind = object["kind"].as_str().unwrap_or_default();
    Ok((format!("{kind} {}/{}", part("namespace"), part("name")), object.to_string()))
}

/// Adds the required fields to every condition that lacks them.
fn complete_conditions(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (name, field) in fields {
                if name == "conditions" {
                    field.as_array_mut().into_iter().flatten().for_each(complete_condition);
                }
                complete_conditions(field);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(complete_conditions),
        _ => {}
    }
}

fn complete_condition(condition: &mut Value) {
    let Value::Object(fields) = condition else { return };
    let never = json!("1970-01-01T00:00:00Z");
    let required = [("type", json!("")), ("status", json!("Unknown")), ("lastTransitionTime", never)];
    for (name, value) in required.into_iter().chain([("reason", json!("")), ("message", json!(""))]) {
        if fields.get(name).is_none_or(Value::is_null) {
            fields.insert(name.to_owned(), value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Service;

    fn added(object: &Value) -> Option<Service> {
        let read = |line: &str| match event(line).expect("an event") {
            Some(Event::Put(object)) => decode(object).map(|(service, _)| service),
            _ => panic!("no object: {line}"),
        };
        let first = read(&format!("{{\"type\":\"ADDED\",\"object\":{object}}}"));
        let last = read(&format!("{{\"object\":{object},\"type\":\"ADDED\"}}"));
        assert_eq!(first, last);
        first
    }

    #[test]
    fn only_the_managed_fields_of_the_object_are_skipped() {
        for (text, expected) in [
            (
                r#"{"kind":"A","metadata":{"managedFields":[{"f:a":{}}],"name":"a"},"spec":{"managedFields":[1]}}"#,
                Some(
                    r#"{"kind":"A","metadata":{"managedFields":null,"name":"a"},"spec":{"managedFields":[1]}}"#,
                ),
            ),
            (r#"{"kind":"A","metadata":{"name":"a"},"spec":{"metadata":{"managedFields":[1]}}}"#, None),
            (r#"{"data":{"a":1,"metadata":{"managedFields":[1]}},"metadata":{"name":"a"}}"#, None),
            ("{}", None),
        ] {
            assert_eq!(without_managed_fields(text).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn missing_fields_of_conditions_are_filled_in() {
        let condition = json!({"type": "Ready", "status": "True", "lastTransitionTime": null});
        let service = json!({"metadata": {"name": "web"}, "status": {"conditions": [condition, {}]}});
        let conditions =
            added(&service).expect("read").status.and_then(|status| status.conditions).expect("conditions");
        assert_eq!(conditions[0].type_, "Ready");
        assert_eq!(conditions.len(), 2);
    }

    #[test]
    fn undecodable_objects_are_skipped() {
        let service = json!({"kind": "Service", "metadata": {"name": "web"}, "spec": {"ports": "none"}});
        assert!(added(&service).is_none());
        let deep = format!("{}1{}", "[".repeat(200), "]".repeat(200));
        let line = format!("{{\"type\":\"ADDED\",\"object\":{{\"metadata\":{deep}}}}}");
        let Some(Event::Put(object)) = event(&line).unwrap() else { panic!("no object") };
        assert!(decode::<Service>(object).is_none());
        assert!(added(&json!({"metadata": {"name": "web"}})).is_some());
    }

    #[test]
    fn a_truncated_line_is_no_event_and_a_status_is_an_error() {
        assert!(event("{\"type\":\"ADD").unwrap().is_none());
        let status = json!({"kind": "Status", "status": "Failure", "code": 410, "reason": "Expired"});
        let Err(Error::Api(status)) = event(&status.to_string()) else { panic!("no error") };
        assert_eq!(status.code, 410);
        let expired = json!({"type": "ERROR", "object": status}).to_string();
        assert!(matches!(event(&expired), Err(Error::Api(status)) if status.code == 410));
    }
}
