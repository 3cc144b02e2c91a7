//! Scalars of the built-in kinds: their zero values and canonical forms.

use jiff::Timestamp;

use super::tree::Type;
use crate::formats::byte_string;
use crate::formats::quantity::Quantity;
use crate::json::{Map, Number, Value};

/// Returns the value that Go has after decoding null.
pub(super) fn zero(kind: Type) -> Value {
    match kind {
        Type::String | Type::Bytes => Value::from(""),
        Type::Int32 | Type::Int64 | Type::IntOrString => Value::from(0),
        Type::Number => Value::from(0.0),
        Type::Boolean => Value::from(false),
        Type::Quantity => Value::from("0"),
        Type::Object => Value::Object(Map::new()),
        Type::Array | Type::Any | Type::Time | Type::MicroTime => Value::Null,
    }
}

/// Returns whether a value is null, `""`, `0`, `false`, `[]` or `{}`.
pub(super) fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(b) => !b,
        Value::Number(n) => n.as_f64() == Some(0.0),
        Value::String(s) => s.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(map) => map.is_empty(),
    }
}

/// Returns the name of a value's type in JSON Schema.
pub(super) fn type_word(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(n) if n.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Converts quantities, times and bytes to their canonical form. Invalid values remain unchanged: the type check
/// reports them.
pub(super) fn normalise(kind: Type, value: &mut Value) {
    match kind {
        Type::Quantity => {
            if let Ok(quantity) = Quantity::from_json(value) {
                *value = Value::String(quantity.to_string());
            }
        }
        Type::Time => normalise_time(value, 0),
        Type::MicroTime => normalise_time(value, 6),
        Type::Bytes => {
            if let Some(text) = byte_string::canonical(value) {
                *value = Value::String(text);
            }
        }
        _ => {}
    }
}

/// Returns 2 for `2.0` in an integer field of a custom resource. Kubernetes writes it so, and Go's clients read no other form.
pub(super) fn as_integer(kind: Type, number: &Number) -> Option<i64> {
    let float = number.as_f64()?;
    let is_whole_float = number.is_f64() && float.fract() == 0.0 && float.abs() < i64::MAX as f64;
    (is_whole_float && matches!(kind, Type::Int32 | Type::Int64 | Type::IntOrString)).then_some(float as i64)
}

/// Rounds a map of quantities away from zero, to thousandths.
pub(super) fn round_to_milli(amounts: &mut Value) {
    for value in amounts.as_object_mut().into_iter().flat_map(Map::values_mut) {
        let may_be_finer =
            value.as_str().is_some_and(|text| text.ends_with(['n', 'u']) || text.contains("e-"));
        if may_be_finer
            && let Ok(quantity) = Quantity::from_json(value)
            && !quantity.is_whole_milli()
        {
            *value = Quantity::from_milli(quantity.milli_value()).to_string().into();
        }
    }
}

fn normalise_time(value: &mut Value, digits: usize) {
    let Value::String(text) = value else {
        return;
    };
    let length = match digits {
        0 => "2006-01-02T15:04:05Z".len(),
        _ => "2006-01-02T15:04:05.000000Z".len(),
    };
    if text.len() == length && text.ends_with('Z') {
        return;
    }
    if let Ok(time) = text.parse::<Timestamp>() {
        *text = match digits {
            0 => format!("{:.0}", time.round_down_to_second()),
            _ => format!("{time:.6}"),
        };
    }
}

trait RoundDown {
    fn round_down_to_second(self) -> Timestamp;
}

impl RoundDown for Timestamp {
    fn round_down_to_second(self) -> Timestamp {
        // A timestamp without its fraction is always in range.
        Timestamp::from_second(self.as_second()).unwrap_or(self)
    }
}
