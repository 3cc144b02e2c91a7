//! Structural schemas, and the functions that use them.
//!
//! Built-in and custom kinds have the same [`Schema`] tree. Pruning, defaulting, type checks, validation, strategic
//! merge patches (`patch`) and server-side apply (`managed`) all use it.

pub mod builtin;
mod cel_type;
mod crd;
mod definition;
mod formats;
mod parse;
mod pattern;
mod rule_evaluation;
mod scalar;
mod scope;
mod settled;
mod structural;
#[cfg(test)]
mod tests;
mod tree;
mod types;
pub mod validate;
mod validation_rule;
mod walk;

use std::sync::Arc;

use crate::cel;
use crate::field::FieldError;
use crate::json::Value;
pub use parse::Duplicate;
pub(crate) use scope::Scope;
pub(crate) use settled::is_settled;
pub use tree::{Default, Field, ListType, MapType, PatchStrategy, Schema, Type};

/// Returns the schema of a built-in kind; `None` if it does not exist in this version. Built on first use and never
/// dropped.
pub fn builtin(group: &str, version: &str, kind: &str) -> Option<Arc<Schema>> {
    builtin::lookup(group, version, kind)
}

/// Returns the type of a whole object in CEL.
pub fn object_type(schema: &Arc<Schema>) -> cel::Type {
    cel_type::object_type(schema)
}

/// Parses the `openAPIV3Schema` of a stored CustomResourceDefinition; invalid parts are ignored.
pub fn from_crd(open_api_v3_schema: &Value) -> Schema {
    crd::read(open_api_v3_schema)
}

/// Returns all errors in the `openAPIV3Schema` at `path`.
pub fn check_definition(open_api_v3_schema: &Value, path: &str) -> Vec<FieldError> {
    definition::check(open_api_v3_schema, path)
}

/// Checks that a path such as `.spec.color` leads to a field of type string, boolean or integer.
pub fn check_selectable(open_api_v3_schema: &Value, path: &str) -> Result<(), String> {
    definition::check_selectable(open_api_v3_schema, path)
}

/// A parsed document with its duplicate fields; the last value of each is kept.
#[derive(Debug, Default)]
pub struct Parsed {
    pub value: Value,
    pub duplicates: Vec<Duplicate>,
}

/// Parses JSON and records duplicate fields (Kubernetes keeps the last one).
pub fn parse_json(body: &[u8]) -> Result<Parsed, serde_json::Error> {
    parse::json(body)
}

/// Returns the paths of all fields in a JSON document, in order.
pub fn fields_in_order(body: &[u8]) -> Vec<String> {
    parse::order(body)
}

/// Like [`parse_json`], for YAML.
pub fn parse_yaml(text: &str) -> Result<Parsed, serde_saphyr::Error> {
    parse::yaml(text)
}

/// Drops fields that are not in the schema; for built-in kinds also nulls. Returns the paths of unknown fields
/// (`spec.containers[0].foo`) in document order.
pub fn prune(schema: &Schema, value: &mut Value) -> Vec<String> {
    prune_in(Scope::All, schema, value)
}

pub(crate) fn prune_in(scope: Scope, schema: &Schema, value: &mut Value) -> Vec<String> {
    walk::prune(schema, value, scope)
}

/// Converts byte values of a built-in kind to canonical base64. Returns whether any changed.
pub fn rewrite_bytes(schema: &Schema, value: &mut Value) -> bool {
    walk::rewrite_bytes(schema, value)
}

/// Sets the schema's defaults; for built-in kinds also the members that Go always writes (`status: {}`, `rules: null`).
pub fn default(schema: &Schema, value: &mut Value) {
    walk::default(schema, value);
}

/// Checks the JSON types of a built-in kind, like Go's decoding into structs. The error is the message of the 400
/// response.
pub fn check_types(schema: &Schema, value: &Value) -> Result<(), String> {
    check_types_in(Scope::All, schema, value)
}

pub(crate) fn check_types_in(scope: Scope, schema: &Schema, value: &Value) -> Result<(), String> {
    types::check(schema, value, scope)
}

/// Validates a custom resource against its schema: types, required fields, enums, ranges, patterns, formats,
/// uniqueness, CEL rules (transition rules if `old` is given).
pub fn validate(schema: &Schema, value: &Value, old: Option<&Value>) -> Vec<FieldError> {
    validate::validate(schema, value, old)
}
