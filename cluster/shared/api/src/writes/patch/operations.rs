//! The operations of a JSON patch, as Kubernetes applies them. That differs from RFC 6902:
//!
//! - An absent `value` is null, and so is an absent member of an object for `test` and `copy`. `replace` adds such a member.
//! - A path begins at its first slash. Only `replace` and `test` take the empty path.
//! - An invalid operation is an error when it is applied, not when it is decoded.

use base::deadline;
use base::go_json::{self, Rules};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::document::{Node, Refusal};
use super::{MAX_JSON_PATCH_OPERATIONS, PatchError};
use crate::json::{Value, brief};

/// Maximum bytes that `copy` operations of a JSON patch may add (Kubernetes' limit is that of a request body).
const MAX_COPIED_BYTES: usize = 3 << 20;
/// Maximum nesting depth of a request body that can be parsed.
const DEEPEST_BODY: usize = 128;
/// Maximum nesting depth while a patch is applied: values are processed and dropped recursively.
const DEEPEST: usize = 1000;

/// An operation of a JSON patch. `T` is the type of the fields that should be strings.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Operation<T: Default = Value> {
    op: T,
    path: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<T>,
    #[serde(skip_serializing_if = "Value::is_null")]
    value: Value,
}

/// Decodes a JSON patch.
pub fn decode(patch: &[u8]) -> Result<Vec<Operation>, PatchError> {
    read(patch)
}

/// Checks that the fields of all operations have their types, which the field validation of a request demands.
pub(in crate::writes) fn check_types(patch: &[u8]) -> Result<(), PatchError> {
    read::<Vec<Operation<String>>>(patch).map(drop)
}

fn read<T: DeserializeOwned>(patch: &[u8]) -> Result<T, PatchError> {
    go_json::read(patch, Rules::Kubernetes)
        .map_err(|e| PatchError::Malformed(format!("error decoding patch: {e}")))
}

/// Returns the object after all operations.
pub fn apply(current: &Value, operations: &[Operation]) -> Result<Value, PatchError> {
    if operations.len() > MAX_JSON_PATCH_OPERATIONS {
        return Err(PatchError::TooManyOperations {
            count: operations.len(),
            max: MAX_JSON_PATCH_OPERATIONS,
        });
    }
    // Stored text counts as checked, which it is only in its own place.
    let root = Node::Closed(match operations.iter().any(|operation| operation.from.is_some()) {
        true => serde_json::Value::from(current.clone()).into(),
        false => current.clone(),
    });
    let mut document = Document { root, copied: 0, depth: DEEPEST_BODY };
    for (i, operation) in operations.iter().enumerate() {
        deadline::check();
        document.apply(operation).map_err(|why| {
            let path = brief(operation.path.as_str().unwrap_or_default());
            let message = format!("operation {i} failed at path {path:?}: {why}");
            if why == Refusal::Mismatch {
                PatchError::TestFailed(message)
            } else {
                PatchError::NotApplicable(message)
            }
        })?;
    }
    let patched = document.root.into_value();
    if patched.depth() > DEEPEST_BODY {
        Err(PatchError::NotApplicable(Refusal::TooDeep.to_string()))
    } else {
        Ok(patched)
    }
}

/// A document whose growth is limited: a small JSON patch can double its size by repeated copies, and nest values
/// deeply by repeated moves.
struct Document {
    root: Node,
    /// Bytes added by copies so far.
    copied: usize,
    /// Upper bound of the nesting depth.
    depth: usize,
}

impl Document {
    fn apply(&mut self, operation: &Operation) -> Result<(), Refusal> {
        let path = operation.path.as_str().ok_or(Refusal::Field("path"))?;
        let from = || operation.from.as_ref().and_then(Value::as_str).ok_or(Refusal::Field("from"));
        let value = &operation.value;
        let place = path.matches('/').count();
        let (node, depth) = match operation.op.as_str().unwrap_or_default() {
            "remove" => return self.root.remove(path).map(drop).ok_or(Refusal::Path),
            "test" => return self.root.test(path, value),
            "add" | "replace" => (Node::Closed(value.clone()), self.depth.max(place + DEEPEST_BODY)),
            "move" => {
                let depth = self.nested(place);
                (self.root.remove(from()?).ok_or(Refusal::From)?, depth)
            }
            "copy" => (self.copy(from()?)?, self.nested(place)),
            _ => return Err(Refusal::Operation),
        };
        self.depth = depth;
        match operation.op == "replace" {
            _ if depth > DEEPEST => Err(Refusal::TooDeep),
            true => self.root.replace(path, node),
            false => self.root.add(path, node),
        }
    }

    fn copy(&mut self, from: &str) -> Result<Node, Refusal> {
        let value = self.root.get(from).ok_or(Refusal::From)?.clone().into_value();
        self.copied += value.to_string().len();
        match self.copied > MAX_COPIED_BYTES {
            true => Err(Refusal::TooLarge { copied: self.copied, limit: MAX_COPIED_BYTES }),
            false => Ok(Node::Closed(value)),
        }
    }

    /// Returns an upper bound of the depth after a part has moved to a path with `place` elements. The actual depth is only
    /// determined when the bound exceeds the limit.
    fn nested(&self, place: usize) -> usize {
        place + if self.depth + place > DEEPEST { self.root.depth() } else { self.depth }
    }
}
