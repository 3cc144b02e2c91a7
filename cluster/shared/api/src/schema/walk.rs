//! Pruning, normalization and defaulting.

use std::fmt::Write as _;

use super::scalar;
use super::scope::Scope;
use super::tree::{Default, Schema, Type};
use crate::formats::byte_string;
use crate::json::{MOST_PROBLEMS, Map, Value, brief};

pub(super) fn prune(schema: &Schema, value: &mut Value, scope: Scope) -> Vec<String> {
    let mut pruner = Pruner { scope, ..Pruner::default() };
    pruner.node(schema, value);
    pruner.unknown
}

#[derive(std::default::Default)]
struct Pruner {
    scope: Scope,
    /// Current path: `spec.containers[0]`.
    path: String,
    unknown: Vec<String>,
}

impl Pruner {
    fn node(&mut self, schema: &Schema, value: &mut Value) {
        self.open_node(schema, value, schema.preserve_unknown);
    }

    /// Like [`Self::node`]. `open`: unknown fields are kept; this also applies to the items of a list.
    fn open_node(&mut self, schema: &Schema, value: &mut Value, open: bool) {
        match value {
            Value::Object(map) if self.scope.skips(map) => {}
            Value::Object(map) if schema.embedded => self.embedded(schema, map, open),
            Value::Object(map) if schema.kind == Type::Object => self.object(schema, map, open),
            Value::Array(items) if schema.kind == Type::Array => {
                let Some(item_schema) = schema.item() else {
                    return;
                };
                for (i, item) in items.iter_mut().enumerate() {
                    let end = self.path.len();
                    write!(self.path, "[{i}]").expect("a string takes any text");
                    let open = open || item_schema.preserve_unknown;
                    self.member(item_schema, item, schema.builtin, open);
                    self.path.truncate(end);
                }
            }
            _ if schema.builtin => scalar::normalise(schema.kind, value),
            Value::Number(number) => {
                if let Some(integer) = scalar::as_integer(schema.kind, number) {
                    *number = integer.into();
                }
            }
            _ => {}
        }
    }

    /// Processes a list item or map value. In a built-in kind null becomes the zero value.
    fn member(&mut self, schema: &Schema, value: &mut Value, builtin: bool, open: bool) {
        if builtin && value.is_null() {
            *value = scalar::zero(schema.kind);
        }
        self.open_node(schema, value, open);
    }

    fn object(&mut self, schema: &Schema, map: &mut Map, open: bool) {
        if schema.is_untyped() {
            return;
        }
        map.retain(|name, value| {
            let end = self.path.len();
            let keep = self.property(schema, name, value, open);
            self.path.truncate(end);
            keep
        });
    }

    /// Processes a property and returns whether it is kept.
    fn property(&mut self, schema: &Schema, name: &str, value: &mut Value, open: bool) -> bool {
        if !self.path.is_empty() {
            self.path.push('.');
        }
        self.path.push_str(name);
        if let Some(field) = schema.field(name) {
            if schema.builtin && value.is_null() {
                return false;
            }
            self.node(field.link.get(), value);
            return !(schema.builtin && field.drop_empty && scalar::is_empty(value));
        }
        if let Some(values) = &schema.additional {
            let values = values.get();
            self.member(values, value, schema.builtin, values.preserve_unknown);
            return true;
        }
        if !open && self.unknown.len() < MOST_PROBLEMS {
            self.unknown.push(brief(&self.path).into_owned());
        }
        open
    }

    /// Processes an embedded object. Its apiVersion, kind and metadata are those of every object, whatever the schema
    /// says about them.
    fn embedded(&mut self, schema: &Schema, map: &mut Map, open: bool) {
        map.retain(|name, value| {
            let end = self.path.len();
            let keep = match name.as_str() {
                "apiVersion" | "kind" => true,
                "metadata" => {
                    self.path.push_str(".metadata");
                    let meta = super::builtin::object_meta();
                    self.node(meta.get(), value);
                    true
                }
                _ => self.property(schema, name, value, open),
            };
            self.path.truncate(end);
            keep
        });
    }
}

/// Converts byte values to canonical base64. Returns whether any changed.
pub(super) fn rewrite_bytes(schema: &Schema, value: &mut Value) -> bool {
    let mut changed = false;
    match value {
        Value::String(text) if schema.kind == Type::Bytes => {
            if let Some(rewritten) = byte_string::rewritten(text) {
                *text = rewritten;
                changed = true;
            }
        }
        Value::Object(map) => {
            for (name, value) in map {
                changed |= schema.child(name).is_some_and(|child| rewrite_bytes(child, value));
            }
        }
        Value::Array(items) => {
            for value in items {
                changed |= schema.item().is_some_and(|item| rewrite_bytes(item, value));
            }
        }
        _ => {}
    }
    changed
}

/// Sets defaults, outermost first, so that defaults of fields also apply to default objects.
pub(super) fn default(schema: &Schema, value: &mut Value) {
    match value {
        Value::Object(map) => default_object(schema, map),
        Value::Array(items) => {
            if let Some(item_schema) = schema.item() {
                for item in items {
                    default_member(item_schema, item);
                }
            }
        }
        _ => {}
    }
}

fn default_member(schema: &Schema, value: &mut Value) {
    if value.is_null()
        && !schema.nullable
        && let Some(default) = &schema.default
    {
        *value = default.clone();
    }
    default(schema, value);
}

/// Returns whether a field of `parent` has quantities by resource name. Those of devices and of RuntimeClasses are exact.
fn is_resource_list(parent: &Schema, field: &Schema) -> bool {
    field.additional.as_ref().is_some_and(|values| values.get().kind == Type::Quantity)
        && !["io.k8s.api.resource.", "io.k8s.api.node."].iter().any(|group| parent.name.starts_with(group))
}

/// Sets the defaults within an object's members, and adds absent properties. Null counts as absent unless the schema allows it.
fn default_object(schema: &Schema, map: &mut Map) {
    if schema.properties.is_empty() && schema.additional.is_none() {
        return;
    }
    if !schema.builtin {
        let is_nullable = |name: &str| schema.field(name).is_none_or(|field| field.link.get().nullable);
        map.retain(|name, value| !value.is_null() || is_nullable(name));
    }
    // Scalars other than null need no defaulting.
    for (name, value) in map.iter_mut().filter(|(_, v)| v.is_object() || v.is_array() || v.is_null()) {
        match (schema.field(name), &schema.additional) {
            // Kubernetes stores an empty list or map as an absent one.
            (Some(field), _)
                if field.unset == Some(Value::Null)
                    && field.link.get().name.is_empty()
                    && scalar::is_empty(value) =>
            {
                *value = Value::Null;
            }
            (Some(field), _) if is_resource_list(schema, field.link.get()) => scalar::round_to_milli(value),
            (Some(field), _) => default(field.link.get(), value),
            (None, Some(values)) => default_member(values.get(), value),
            (None, None) => {}
        }
    }
    for field in &schema.properties {
        let ((Some(Default::Value(value)), _) | (_, Some(value))) = (&field.default, &field.unset) else {
            continue;
        };
        if !map.contains_key(&*field.name) {
            let mut filled = value.clone();
            default(field.link.get(), &mut filled);
            map.insert(field.name.to_string(), filled);
        }
    }
}
