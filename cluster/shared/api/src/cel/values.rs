//! Values: conversion from and to JSON, type names and sizes.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::json::{Map, Number, Value};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kube_cel::cel::objects::{Key, Map as CelMap, Opaque, OptionalValue};

/// A value of CEL.
pub type Val = kube_cel::cel::Value;

/// Value of `TYPE{field: value}`: `Object.spec{...}`, `JSONPatch{...}`.
#[derive(Debug, PartialEq, Eq)]
pub struct Constructed {
    pub type_name: String,
    pub fields: BTreeMap<String, Val>,
}

impl Opaque for Constructed {
    fn runtime_type_name(&self) -> &str {
        &self.type_name
    }
}

/// A type as a value: the result of `type(x)`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TypeValue(pub String);

impl Opaque for TypeValue {
    fn runtime_type_name(&self) -> &str {
        "type"
    }
}

pub(super) fn opaque(value: impl Opaque) -> Val {
    Val::Opaque(Arc::new(value))
}

pub(super) fn text(text: impl Into<String>) -> Val {
    Val::String(Arc::new(text.into()))
}

pub(super) fn optional(value: Option<Val>) -> Val {
    opaque(value.map_or_else(OptionalValue::none, OptionalValue::of))
}

/// Returns the content of an optional value; `None` for any other value.
pub(super) fn as_optional(value: &Val) -> Option<Option<&Val>> {
    match value {
        Val::Opaque(opaque) => opaque.downcast_ref::<OptionalValue>().map(OptionalValue::value),
        _ => None,
    }
}

/// Converts JSON without a schema: integers become `int`.
pub fn from_json(value: &Value) -> Val {
    match value {
        Value::Null => Val::Null,
        Value::Bool(b) => Val::Bool(*b),
        Value::Number(number) => match number.as_i64() {
            Some(integer) => Val::Int(integer),
            None => Val::Float(number.as_f64().unwrap_or(f64::NAN)),
        },
        Value::String(s) => text(s.as_str()),
        Value::Array(items) => Val::List(Arc::new(items.iter().map(from_json).collect())),
        Value::Object(map) => {
            let entries = map.iter().map(|(name, value)| (Key::from(name.as_str()), from_json(value)));
            map_of(entries.collect())
        }
    }
}

pub(super) fn map_of(map: HashMap<Key, Val>) -> Val {
    Val::Map(CelMap { map: Arc::new(map) })
}

/// Converts a value to JSON. Empty optional values are omitted.
pub fn to_json(value: &Val) -> Result<Value, String> {
    Ok(match value {
        Val::Null => Value::Null,
        Val::Bool(b) => (*b).into(),
        Val::Int(i) => (*i).into(),
        Val::UInt(u) => (*u).into(),
        Val::Float(f) => Number::from_f64(*f).map(Value::Number).ok_or("not a finite number")?,
        Val::String(s) => s.as_str().into(),
        Val::Bytes(bytes) => STANDARD.encode(bytes.as_slice()).into(),
        Val::List(items) => items.iter().map(to_json).collect::<Result<Vec<_>, _>>()?.into(),
        Val::Map(map) => {
            let mut out = Map::new();
            for (key, value) in map.map.iter() {
                let Key::String(key) = key else {
                    return Err(format!("map key {key} is not a string"));
                };
                out.insert(key.to_string(), to_json(value)?);
            }
            Value::Object(out)
        }
        Val::Timestamp(time) => time.to_rfc3339().replace("+00:00", "Z").into(),
        Val::Duration(duration) => {
            let nanoseconds = duration.num_nanoseconds().ok_or("duration out of range")?;
            format!("{}s", nanoseconds as f64 / 1e9).into()
        }
        Val::Opaque(opaque) => match opaque.downcast_ref::<Constructed>() {
            Some(object) => fields(object)?,
            None => {
                return Err(format!(
                    "values of type {} cannot be converted to JSON",
                    opaque.runtime_type_name()
                ));
            }
        },
        Val::Function(..) => return Err("functions cannot be converted to JSON".to_owned()),
    })
}

fn fields(object: &Constructed) -> Result<Value, String> {
    let mut out = Map::new();
    for (name, value) in &object.fields {
        out.insert(name.clone(), to_json(value)?);
    }
    Ok(Value::Object(out))
}

/// Returns the name of a value's type in CEL.
pub fn type_name(value: &Val) -> String {
    match value {
        Val::Null => "null_type",
        Val::Bool(_) => "bool",
        Val::Int(_) => "int",
        Val::UInt(_) => "uint",
        Val::Float(_) => "double",
        Val::String(_) => "string",
        Val::Bytes(_) => "bytes",
        Val::List(_) => "list",
        Val::Map(_) => "map",
        Val::Duration(_) => "google.protobuf.Duration",
        Val::Timestamp(_) => "google.protobuf.Timestamp",
        Val::Function(..) => "function",
        Val::Opaque(opaque) => opaque.runtime_type_name(),
    }
    .to_owned()
}

/// Returns the size of a value: characters, and nested values. Stops counting at `most`, so that values with many
/// shared parts do not take exponential time.
pub(super) fn weight(value: &Val, most: u64) -> u64 {
    let mut left = most;
    count(value, &mut left);
    most - left
}

fn count(value: &Val, left: &mut u64) {
    let own = match value {
        Val::String(s) => s.len() as u64,
        Val::Bytes(bytes) => bytes.len() as u64,
        _ => 1,
    };
    *left = left.saturating_sub(own);
    match value {
        Val::List(items) => items.iter().count_each(left),
        Val::Map(map) => map.map.values().count_each(left),
        Val::Opaque(opaque) => {
            if let Some(object) = opaque.downcast_ref::<Constructed>() {
                object.fields.values().count_each(left);
            } else if let Some(Some(inner)) = opaque.downcast_ref::<OptionalValue>().map(|o| o.value()) {
                count(inner, left);
            }
        }
        _ => {}
    }
}

trait CountEach {
    fn count_each(self, left: &mut u64);
}

impl<'a, I: Iterator<Item = &'a Val>> CountEach for I {
    fn count_each(self, left: &mut u64) {
        for value in self {
            if *left == 0 {
                return;
            }
            count(value, left);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::json::json;

    use super::*;

    #[test]
    fn json_round_trip() {
        let value = json!({"a": [1, 2.5, "x", true, null], "b": {"c": {}}});
        assert_eq!(to_json(&from_json(&value)).unwrap(), value);
    }

    #[test]
    fn counting_stops_at_the_limit_for_shared_values() {
        let mut value = Val::List(Arc::new(vec![Val::Int(1)]));
        for _ in 0..200 {
            value = Val::List(Arc::new(vec![value.clone(), value]));
        }
        assert_eq!(weight(&value, 1000), 1000);
    }
}
