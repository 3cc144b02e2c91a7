//! The patch formats besides server-side apply: JSON patch, merge patch and strategic merge patch.

mod document;
mod lists;
pub mod strategic;

use std::borrow::Cow;

use base::deadline;
use json_patch::{AddOperation, PatchOperation, ReplaceOperation, TestOperation};

use self::document::Node;
use crate::json::{Value, brief, ensure};
use crate::schema::Schema;

/// Maximum operations in a JSON patch.
pub const MAX_JSON_PATCH_OPERATIONS: usize = 10_000;

/// Maximum bytes that `copy` operations of a JSON patch may add (Kubernetes' limit is that of a request body).
pub const MAX_COPIED_BYTES: usize = 3 << 20;
/// Maximum nesting depth of a request body that can be parsed.
const DEEPEST_BODY: usize = 128;
/// Maximum nesting depth while a patch is applied: values are processed and dropped recursively.
const DEEPEST: usize = 1000;

/// Error of a patch.
#[derive(Debug, thiserror::Error, PartialEq)]
pub enum PatchError {
    /// The patch is not a valid document of its format (400).
    #[error("{0}")]
    Malformed(String),
    /// A JSON patch's `test` failed or its path does not exist (422).
    #[error("{0}")]
    NotApplicable(String),
    /// More operations than [`MAX_JSON_PATCH_OPERATIONS`] (413).
    #[error("the allowed maximum operations in a JSON patch is {max}, got {count}")]
    TooManyOperations { count: usize, max: usize },
    /// A strategic merge patch was sent for a custom resource (415).
    #[error("strategic merge patch is not supported for this kind")]
    Unsupported,
}

/// Applies a JSON patch, RFC 6902. `patch` is the request body.
pub fn json(current: &Value, patch: &[u8]) -> Result<Value, PatchError> {
    // Go encodes a nil slice as `null`.
    let operations = serde_json::from_slice::<Option<Vec<Value>>>(patch)
        .map_err(|e| PatchError::Malformed(format!("error decoding patch: {e}")))?
        .unwrap_or_default();
    if operations.len() > MAX_JSON_PATCH_OPERATIONS {
        return Err(PatchError::TooManyOperations {
            count: operations.len(),
            max: MAX_JSON_PATCH_OPERATIONS,
        });
    }
    let operations: json_patch::Patch = crate::json::from_value(Value::Array(operations))
        .map_err(|e| PatchError::Malformed(format!("error decoding patch: {e}")))?;
    // Stored text counts as checked, which it is only in its own place.
    let moves = |operation| matches!(operation, &PatchOperation::Move(_) | &PatchOperation::Copy(_));
    let mut document = Node::Closed(match operations.0.iter().any(moves) {
        true => serde_json::Value::from(current.clone()).into(),
        false => current.clone(),
    });
    let mut growth = Growth { copied: 0, depth: DEEPEST_BODY };
    for (i, operation) in operations.0.iter().enumerate() {
        deadline::check();
        let Some(operation) = as_in_kubernetes(&mut document, operation) else { continue };
        growth.allow(&mut document, &operation)?;
        document.apply(&operation).map_err(|why| {
            let path = brief(operation.path().as_str());
            PatchError::NotApplicable(format!("operation {i} failed at path {path:?}: {why}"))
        })?;
    }
    let patched = document.into_value();
    if patched.depth() > DEEPEST_BODY { Err(too_deep()) } else { Ok(patched) }
}

/// Adapts an operation to Kubernetes' behavior: `replace` adds an absent member of an object, and `test` treats an
/// absent member as null. Returns `None` if there is nothing to do.
fn as_in_kubernetes<'o>(
    document: &mut Node,
    operation: &'o PatchOperation,
) -> Option<Cow<'o, PatchOperation>> {
    match operation {
        PatchOperation::Replace(ReplaceOperation { path, value }) if document.is_absent(path) => {
            Some(Cow::Owned(PatchOperation::Add(AddOperation { path: path.clone(), value: value.clone() })))
        }
        PatchOperation::Test(TestOperation { path, value: serde_json::Value::Null })
            if document.is_absent(path) =>
        {
            None
        }
        other => Some(Cow::Borrowed(other)),
    }
}

/// Limits the growth of the document: a small JSON patch can double its size by repeated copies, and nest values
/// deeply by repeated moves.
struct Growth {
    /// Bytes added by copies so far.
    copied: usize,
    /// Upper bound of the document's nesting depth.
    depth: usize,
}

impl Growth {
    fn allow(&mut self, document: &mut Node, operation: &PatchOperation) -> Result<(), PatchError> {
        match operation {
            PatchOperation::Copy(copy) => {
                let source = document.at(&copy.from).map(|source| source.clone().into_value());
                self.copied += source.map_or(0, |value| value.to_string().len());
                if self.copied > MAX_COPIED_BYTES {
                    return Err(PatchError::NotApplicable(format!(
                        "Unable to complete the copy, the accumulated size increase of copy is {}, exceeding the limit {MAX_COPIED_BYTES}",
                        self.copied
                    )));
                }
                self.nest(document, copy.path.count())
            }
            PatchOperation::Move(moved) => self.nest(document, moved.path.count()),
            // Their values come from the request body, which limits their depth.
            PatchOperation::Add(AddOperation { path, .. })
            | PatchOperation::Replace(ReplaceOperation { path, .. }) => {
                self.depth = self.depth.max(path.count() + DEEPEST_BODY);
                self.limit()
            }
            _ => Ok(()),
        }
    }

    /// Accounts for moving a part of the document to a path with `place` elements. The actual depth is only
    /// determined when the upper bound exceeds the limit.
    fn nest(&mut self, document: &Node, place: usize) -> Result<(), PatchError> {
        self.depth += place;
        if self.depth > DEEPEST {
            self.depth = document.depth() + place;
        }
        self.limit()
    }

    fn limit(&self) -> Result<(), PatchError> {
        if self.depth > DEEPEST { Err(too_deep()) } else { Ok(()) }
    }
}

fn too_deep() -> PatchError {
    PatchError::NotApplicable("the patched object is nested too deeply".into())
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
