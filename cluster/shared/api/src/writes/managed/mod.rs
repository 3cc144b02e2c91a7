//! Managed fields and server-side apply: which manager owns which field.
//!
//! Semantics are those of structured-merge-diff v6 and apimachinery's managedfields: a set of field paths per
//! manager, conflicts, and removal of fields that their only manager no longer applies.

pub mod apply;
mod compare;
mod entries;
mod merge;
pub mod overlay;
mod reset;
mod same_owners;
mod schema_errors;
mod set;
mod typed;
pub mod update;
mod versions;

use std::collections::BTreeSet;

use jiff::Timestamp;

use crate::json::Value;
use crate::schema::Schema;

/// The writer of a request: field manager, version, subresource and time.
#[derive(Clone, Copy, Debug)]
pub struct Writer<'a> {
    /// The `fieldManager` parameter, or the first word of the User-Agent header.
    pub manager: &'a str,
    /// The apiVersion of the request's object (`apps/v1`).
    pub api_version: &'a str,
    /// Empty for the main resource, otherwise `status`, `scale` and so on.
    pub subresource: &'a str,
    pub now: Timestamp,
    /// Fields that a write to this (sub)resource cannot own: paths of property names.
    pub reset: &'a [&'a [&'a str]],
}

/// A field that another manager owns with a different value.
#[derive(Clone, Debug, PartialEq)]
pub struct Conflict {
    /// The other manager, in Kubernetes' wording: `conflict with "NAME" using apps/v1`.
    pub message: String,
    /// `.spec.replicas`
    pub field: String,
}

/// Error of a server-side apply.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// 409 with reason Conflict. The message is complete; the conflicts become `details.causes` of type
    /// FieldManagerConflict.
    #[error("{message}")]
    Conflicts { message: String, conflicts: Vec<Conflict> },
    /// The request is not a valid apply of this kind (400).
    #[error("{0}")]
    Invalid(String),
    /// The applied object does not match the schema (Kubernetes returns 500).
    #[error("{0}")]
    Typed(String),
}

/// Server-side apply. `live` is the stored object (`None`: the apply creates it), `patch` the applied configuration.
/// The result contains managedFields, but not yet the schema's defaults. If the apply changes nothing, the result
/// equals `live`.
pub fn apply(
    schema: &Schema,
    live: Option<&Value>,
    patch: Value,
    writer: &Writer<'_>,
    force: bool,
) -> Result<Value, ApplyError> {
    apply::apply(schema, live, patch, writer, force)
}

/// Merges `config` into `live` like server-side apply, but without managedFields: the ApplyConfiguration of admission
/// policies. Atomic lists and maps in `config` are rejected, because they would remove all items that it does not
/// contain.
pub fn overlay(schema: &Schema, live: &Value, config: &Value) -> Result<Value, String> {
    overlay::overlay(schema, live, config)
}

/// Records the manager of fields changed by a create, update or patch in `new.metadata.managedFields`.
///
/// Must be called after defaulting and before the server sets fields that have no manager (uid, generation, status of
/// a new object).
pub fn update(schema: &Schema, old: Option<&Value>, new: &mut Value, writer: &Writer<'_>) {
    update::update(schema, old, new, writer);
}

/// Validates the managedFields of an object that a webhook or client may have changed.
pub fn check(object: &Value) -> Result<(), String> {
    let list = entries::list_of(object).map_or(&[][..], Vec::as_slice);
    entries::Entries::read(list).map(|_| ()).map_err(|error| error.to_string())
}

/// Returns the versions other than `own` in which managers of both `old` and `new` wrote.
pub fn other_versions(old: &Value, new: &Value, own: &str) -> BTreeSet<String> {
    versions::others(old, new, own)
}

/// Removes managers that wrote in versions which no longer exist.
pub fn forget_versions(object: &mut Value, versions: &BTreeSet<String>) {
    versions::forget(object, versions);
}

/// Removes changed fields from the managers that wrote in `version`, compared in that version. `old` is the stored
/// object and `object` the one to store, in the version of the request; `seen` are both converted to `version`.
/// Returns the conflicts, which fail an apply without force.
pub fn yield_in_version(
    schema: &Schema,
    version: &str,
    seen: [&Value; 2],
    old: &Value,
    object: &mut Value,
) -> Option<ApplyError> {
    let change = versions::Change { schema, version, old: seen[0], new: seen[1] };
    versions::yield_in(&change, old, object)
}

/// Returns the paths that a write to this (sub)resource cannot own (`spec` through `status`, `status` through the
/// main resource). `subresource` is empty for the main resource; `custom` means a custom resource with a status
/// subresource.
pub fn reset_fields(
    group: &str,
    kind: &str,
    subresource: &str,
    custom: bool,
) -> &'static [&'static [&'static str]] {
    reset::fields(group, kind, subresource, custom)
}
