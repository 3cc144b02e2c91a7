//! `Strategy`: the hooks of a kind. The engine calls them; a kind overrides those that differ from the default.

use jiff::Timestamp;

use super::{Resource, api_version};
use crate::context::Ctx;
use crate::field::FieldError;
use crate::json::Value;
use crate::resource::columns;

/// Kind-specific behavior. All hooks are pure. Constant properties (columns, selectable fields, name rule) are in
/// [`Resource`].
pub trait Strategy: Send + Sync {
    /// Sets the kind's defaults (in addition to those of a custom resource's schema).
    fn default(&self, _r: &Resource, _object: &mut Value) {}

    /// Before a create: drops fields that clients may not set. Metadata is set already, and the status is empty.
    fn prepare_create(&self, _r: &Resource, _object: &mut Value, _ctx: &Ctx) {}

    /// Before an update of the main resource: keeps immutable fields. Metadata and status are kept already; the
    /// generation is incremented afterwards.
    fn prepare_update(&self, _r: &Resource, _new: &mut Value, _old: &Value, _ctx: &Ctx) {}

    /// Before an update through a subresource. For `status`, all fields but the status (and editable metadata) are
    /// kept already; for other subresources none are.
    fn prepare_subresource(
        &self,
        _r: &Resource,
        _subresource: &str,
        _new: &mut Value,
        _old: &Value,
        _ctx: &Ctx,
    ) {
    }

    /// Validates the object (on create, and on update of the main resource). The engine validates metadata.
    fn validate(&self, _r: &Resource, _object: &Value) -> Vec<FieldError> {
        Vec::new()
    }

    /// Validates a new object; in addition to [`Strategy::validate`].
    fn validate_create(&self, _r: &Resource, _object: &Value) -> Vec<FieldError> {
        Vec::new()
    }

    /// Validates an update; in addition to [`Strategy::validate`].
    fn validate_update(&self, _r: &Resource, _new: &Value, _old: &Value) -> Vec<FieldError> {
        Vec::new()
    }

    /// Validates an update through a subresource.
    fn validate_subresource(
        &self,
        _r: &Resource,
        _subresource: &str,
        _new: &Value,
        _old: &Value,
    ) -> Vec<FieldError> {
        Vec::new()
    }

    /// Returns the `Warning` headers for a create (`old` is `None`) or update.
    fn warnings(&self, _r: &Resource, _object: &Value, _old: Option<&Value>) -> Vec<String> {
        Vec::new()
    }

    /// Adds indexed fields whose values are computed.
    fn more_fields(&self, _object: &Value, _fields: &mut Vec<(String, String)>) {}

    /// Returns the cells of the table row, one per column of the kind.
    fn row(&self, r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        columns::default_row(&r.columns, object, now)
    }

    /// Returns the conditions of the table row (`Completed` for a finished pod), or null.
    fn row_conditions(&self, _object: &Value) -> Value {
        Value::Null
    }

    /// Returns whether objects are deleted with a grace period (pods).
    fn is_graceful(&self) -> bool {
        false
    }

    /// Returns the grace period of the first delete, in seconds.
    fn grace_period(&self, _object: &Value, _requested: Option<i64>) -> Option<i64> {
        None
    }

    /// Returns the finalizer that an object gets when its deletion begins.
    fn deletion_finalizer(&self) -> Option<&'static str> {
        None
    }

    /// Updates an object that is being marked as deleted (a namespace's phase).
    fn prepare_delete(&self, _r: &Resource, _object: &mut Value, _ctx: &Ctx) {}

    /// Returns whether `spec.finalizers` also delay the deletion (namespaces).
    fn waits_for_spec_finalizers(&self) -> bool {
        false
    }

    /// Returns whether a delete without a propagation policy orphans the dependents.
    fn orphans_by_default(&self) -> bool {
        false
    }

    /// Converts a stored object to the served version `r`.
    fn convert_stored(&self, r: &Resource, mut stored: Value) -> Value {
        stored["apiVersion"] = r.api_version().into();
        stored
    }

    /// The reverse of [`Strategy::convert_stored`].
    fn convert_to_stored(&self, r: &Resource, mut object: Value) -> Value {
        object["apiVersion"] = api_version(&r.storage.group, &r.storage.version).into();
        object
    }
}

/// A kind without hooks.
pub struct Plain;

impl Strategy for Plain {}
