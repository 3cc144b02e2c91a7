//! Types and maximum sizes of the values that validation rules of a definition read.
//!
//! Sizes without a limit in the schema are limited by the maximum request size (Kubernetes' published cost model: 3
//! MiB).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::super::structural::{object, properties, truth, word};
use crate::cel::cost::Size;
use crate::cel::{Fields, Type, escape};
use crate::json::{Map, Value};

/// Maximum size of a request, in bytes.
const REQUEST: u64 = 3 << 20;

/// Type and maximum size of a value.
#[derive(Clone, Debug)]
pub(super) struct Declaration {
    pub kind: Type,
    pub size: Size,
    /// Minimum size of the value in a request, in bytes.
    min_bytes: u64,
}

impl Declaration {
    fn new(kind: Type, max: u64, min_bytes: u64) -> Self {
        Self { kind, size: Size::new(max), min_bytes }
    }

    /// Declares `self` in a rule at this node; `None` if it has no CEL type. API objects always have `apiVersion`, `kind`
    /// and `metadata`.
    pub(super) fn of_node(node: &Map, is_root: bool) -> Option<Self> {
        let count = |name: &str| node.get(name).and_then(Value::as_u64);
        if truth(node, "x-kubernetes-int-or-string") {
            let size = count("maxLength").map_or(REQUEST - 2, |max| max.saturating_mul(4));
            return Some(Self::new(Type::Dyn, size, 1));
        }
        match word(node, "type") {
            "array" => {
                let item = child(object(node, "items")?)?;
                let max = count("maxItems").unwrap_or((REQUEST - 2) / (item.min_bytes + 1));
                let size = Size::of_items(max, item.size);
                Some(Self { kind: Type::list(item.kind), size, min_bytes: 2 })
            }
            "object" => match object(node, "additionalProperties") {
                Some(values) => {
                    let value = child(values)?;
                    let max = count("maxProperties").unwrap_or((REQUEST - 2) / (value.min_bytes + 6));
                    let size = Size::of_items(max, value.size);
                    Some(Self { kind: Type::map(value.kind), size, min_bytes: 2 })
                }
                None => Some(fields(node, is_root)),
            },
            "string" => Some(text(node, count("maxLength"))),
            "boolean" => Some(Self::new(Type::Bool, 0, 4)),
            "number" => Some(Self::new(Type::Double, 0, 1)),
            "integer" => Some(Self::new(Type::Int, 0, 1)),
            _ => None,
        }
    }

    /// Returns how often a node can occur in an object, if it is only limited by the request size.
    pub(super) fn max_occurrences(&self) -> u64 {
        REQUEST / (self.min_bytes + 1)
    }

    /// Declares an optional value of this type.
    pub(super) fn optional(&self) -> Self {
        let kind = Type::Optional(Arc::new(self.kind.clone()));
        Self { kind, size: self.size.clone().optional(), min_bytes: self.min_bytes }
    }
}

fn child(node: &Map) -> Option<Declaration> {
    Declaration::of_node(node, truth(node, "x-kubernetes-embedded-resource"))
}

fn fields(node: &Map, is_root: bool) -> Declaration {
    let required = node.get("required").and_then(Value::as_array);
    let mut min_bytes = 2;
    let mut known = BTreeMap::new();
    for (name, property) in properties(node) {
        let Some(field) = child(property) else { continue };
        let is_required = required.is_some_and(|names| names.iter().any(|n| n == name));
        if is_required && property.get("default").is_none_or(Value::is_null) {
            min_bytes += name.len() as u64 + field.min_bytes + 4;
        }
        known.insert(escape(name), field);
    }
    if is_root {
        let name = || Declaration::new(Type::String, REQUEST - 2, 2);
        for field in ["apiVersion", "kind"] {
            known.entry(field.into()).or_insert_with(name);
        }
        let names = BTreeMap::from([("name".to_owned(), name()), ("generateName".to_owned(), name())]);
        known.insert("metadata".into(), object_of(names, 2));
    }
    object_of(known, min_bytes)
}

fn object_of(declared: BTreeMap<String, Declaration>, min_bytes: u64) -> Declaration {
    let mut fields = BTreeMap::new();
    let mut sizes = BTreeMap::new();
    for (name, field) in declared {
        fields.insert(name.clone(), field.kind);
        sizes.insert(name, field.size);
    }
    let kind = Type::Object(Arc::new(Fields { name: "object", fields }));
    Declaration { kind, size: Size::of_fields(sizes), min_bytes }
}

fn text(node: &Map, max_length: Option<u64>) -> Declaration {
    match word(node, "format") {
        "byte" => Declaration::new(Type::Bytes, max_length.unwrap_or(REQUEST - 2), 2),
        "duration" => Declaration::new(Type::Duration, 32, 4),
        "date" => Declaration::new(Type::Timestamp, 12, 12),
        "date-time" => Declaration::new(Type::Timestamp, 37, 22),
        _ => {
            let words = node.get("enum").and_then(Value::as_array);
            let longest = words.and_then(|w| w.iter().filter_map(Value::as_str).map(str::len).max());
            let unbounded = longest.map_or(REQUEST - 2, |length| length as u64);
            let max = max_length.map_or(unbounded, |max| max.saturating_mul(4));
            Declaration::new(Type::String, max, 2)
        }
    }
}
