//! Type check of built-in kinds: returns the errors of Go's JSON decoder.

use super::scope::Scope;
use super::tree::{Schema, Type};
use crate::formats::byte_string;
use crate::formats::quantity::Quantity;
use crate::json::Value;

pub(super) fn check(schema: &Schema, value: &Value, scope: Scope) -> Result<(), String> {
    let mut checker = Checker { scope, owner: schema.name, path: Vec::new() };
    checker.node(schema, value)
}

struct Checker<'a> {
    scope: Scope,
    /// The innermost struct.
    owner: &'a str,
    /// Names of the fields on the current path, without list indexes and map keys.
    path: Vec<&'a str>,
}

impl<'a> Checker<'a> {
    fn node(&mut self, schema: &'a Schema, value: &'a Value) -> Result<(), String> {
        match (schema.kind, value) {
            (Type::Any, _) | (_, Value::Null) => Ok(()),
            (Type::Object, Value::Object(map)) if self.scope.skips(map) => Ok(()),
            (Type::Object, Value::Object(map)) => self.object(schema, map),
            (Type::Array, Value::Array(items)) => match schema.item() {
                Some(item) => items.iter().try_for_each(|v| self.node(item, v)),
                None => Ok(()),
            },
            (Type::String, Value::String(_)) | (Type::Boolean, Value::Bool(_)) => Ok(()),
            (Type::Bytes, Value::String(text)) => {
                byte_string::decode(text).map(|_| ()).map_err(|error| error.to_string())
            }
            (Type::Bytes, Value::Array(items)) => byte_string::from_array(items)
                .map(drop)
                .map_err(|item| self.mismatch(json_word(item), schema)),
            (Type::Int32, Value::Number(n)) => match n.as_i64() {
                Some(i) if i32::try_from(i).is_ok() => Ok(()),
                _ => Err(self.mismatch(&format!("number {n}"), schema)),
            },
            (Type::Int64, Value::Number(n)) => match n.is_i64() {
                true => Ok(()),
                false => Err(self.mismatch(&format!("number {n}"), schema)),
            },
            (Type::Number, Value::Number(_)) => Ok(()),
            (Type::IntOrString, Value::String(_)) => Ok(()),
            (Type::IntOrString, Value::Number(n)) => match n.as_i64() {
                Some(i) if i32::try_from(i).is_ok() => Ok(()),
                _ => Err(self.mismatch(&format!("number {n}"), schema)),
            },
            (Type::Quantity, Value::Number(_) | Value::String(_)) => match Quantity::from_json(value) {
                Ok(_) => Ok(()),
                Err(error) => Err(error.to_string()),
            },
            (Type::Time, Value::String(text)) => check_time(text),
            (Type::MicroTime, Value::String(text)) => {
                check_time(text).and_then(|()| check_microseconds(text))
            }
            (_, value) => Err(self.mismatch(json_word(value), schema)),
        }
    }

    fn object(&mut self, schema: &'a Schema, map: &'a crate::json::Map) -> Result<(), String> {
        let outer = self.owner;
        if !schema.name.is_empty() {
            self.owner = schema.name;
        }
        for (name, value) in map {
            if let Some(field) = schema.field(name) {
                self.path.push(name);
                self.node(field.link.get(), value)?;
                self.path.pop();
            } else if let Some(values) = &schema.additional {
                self.node(values.get(), value)?;
            }
        }
        self.owner = outer;
        Ok(())
    }

    fn mismatch(&self, found: &str, schema: &Schema) -> String {
        let owner = short_name(self.owner);
        let path = self.path.join(".");
        let wanted = go_type(schema);
        match path.is_empty() {
            true => format!("json: cannot unmarshal {found} into Go value of type {wanted}"),
            false => {
                format!("json: cannot unmarshal {found} into Go struct field {owner}.{path} of type {wanted}")
            }
        }
    }
}

fn short_name(definition: &str) -> &str {
    definition.rsplit('.').next().unwrap_or(definition)
}

fn json_word(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Returns the Go type's name in decoder errors.
fn go_type(schema: &Schema) -> String {
    if !schema.name.is_empty() {
        let mut parts = schema.name.rsplit('.');
        let name = parts.next().unwrap_or("");
        let package = parts.next().unwrap_or("");
        return format!("{package}.{name}");
    }
    match schema.kind {
        Type::Bytes => "[]uint8".into(),
        Type::Int32 => "int32".into(),
        Type::Int64 => "int64".into(),
        Type::Number => "float64".into(),
        Type::Boolean => "bool".into(),
        Type::String => "string".into(),
        Type::IntOrString => "intstr.IntOrString".into(),
        Type::Quantity => "resource.Quantity".into(),
        Type::Time => "v1.Time".into(),
        Type::MicroTime => "v1.MicroTime".into(),
        Type::Any => "interface {}".into(),
        Type::Array => match schema.item() {
            Some(item) => format!("[]{}", go_type(item)),
            None => "[]interface {}".into(),
        },
        Type::Object => match &schema.additional {
            Some(values) => format!("map[string]{}", go_type(values.get())),
            None => "map[string]interface {}".into(),
        },
    }
}

/// Checks that a valid time has six digits after the seconds.
fn check_microseconds(text: &str) -> Result<(), String> {
    let rest = text.get("2006-01-02T15:04:05".len()..).unwrap_or_default();
    match rest.strip_prefix('.').map(|digits| digits.bytes().take_while(u8::is_ascii_digit).count()) {
        Some(6) => Ok(()),
        _ => Err(format!(
            "parsing time {text:?} as \"2006-01-02T15:04:05.000000Z07:00\": cannot parse {rest:?} as \".000000\""
        )),
    }
}

fn check_time(text: &str) -> Result<(), String> {
    match text.parse::<jiff::Timestamp>().is_ok() {
        true => Ok(()),
        false => Err(format!(
            "parsing time {text:?} as \"2006-01-02T15:04:05Z07:00\": cannot parse {text:?} as \"2006\""
        )),
    }
}
