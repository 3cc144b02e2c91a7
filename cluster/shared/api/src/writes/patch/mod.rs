//! The patch formats besides server-side apply: JSON patch, merge patch and strategic merge patch.

mod document;
mod lists;
mod operations;
pub mod strategic;

pub(super) use self::operations::check_types;
pub use self::operations::{Operation, apply, decode};
use crate::json::{Value, ensure};
use crate::schema::Schema;

/// Maximum operations in a JSON patch.
pub const MAX_JSON_PATCH_OPERATIONS: usize = 10_000;

/// Error of a patch.
#[derive(Debug, thiserror::Error, PartialEq)]
pub enum PatchError {
    /// The patch is not a valid document of its format (400).
    #[error("{0}")]
    Malformed(String),
    /// An operation of a JSON patch is invalid, or its path does not exist (422).
    #[error("{0}")]
    NotApplicable(String),
    /// A JSON patch's `test` found another value (422).
    #[error("{0}")]
    TestFailed(String),
    /// More operations than [`MAX_JSON_PATCH_OPERATIONS`] (413).
    #[error("the allowed maximum operations in a JSON patch is {max}, got {count}")]
    TooManyOperations { count: usize, max: usize },
    /// A strategic merge patch was sent for a custom resource (415).
    #[error("strategic merge patch is not supported for this kind")]
    Unsupported,
}

/// Applies a JSON patch, RFC 6902. `patch` is the request body.
pub fn json(current: &Value, patch: &[u8]) -> Result<Value, PatchError> {
    apply(current, &decode(patch)?)
}

/// Applies a JSON merge patch, RFC 7396.
pub fn merge(current: &Value, patch: &Value) -> Value {
    let mut merged = current.clone();
    merge_into(&mut merged, patch);
    merged
}

fn merge_into(target: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else { return target.clone_from(patch) };
    let members = ensure(target, "");
    for (key, value) in patch {
        match value {
            Value::Null => drop(members.remove(key)),
            value => merge_into(members.entry(key).or_insert(Value::Null), value),
        }
    }
}

/// Applies Kubernetes' strategic merge patch with its directives `$patch`, `$retainKeys`, `$setElementOrder/` and
/// `$deleteFromPrimitiveList/`. Only built-in kinds support it.
pub fn strategic(schema: &Schema, current: &Value, patch: &Value) -> Result<Value, PatchError> {
    if !schema.builtin {
        return Err(PatchError::Unsupported);
    }
    let (Value::Object(current), Value::Object(patch)) = (current, patch) else {
        return Err(PatchError::Malformed("invalid JSON document".into()));
    };
    let merged = strategic::merge_map(schema, current.clone(), patch.clone())?;
    Ok(Value::Object(merged))
}
