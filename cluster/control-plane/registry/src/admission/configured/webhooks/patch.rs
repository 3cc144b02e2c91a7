//! Applies a webhook's patch, in the version that the webhook got. Unknown fields are dropped and defaults are set
//! again.

use api::json::Value;
use api::writes::patch::PatchError;
use api::writes::steps::{FieldValidation, decode, default};
use api::{Resource, Status};

use super::call::Failure;
use super::select::Matched;
use crate::admission::Attributes;

/// An applied patch.
pub(super) struct Patched {
    pub patch: Value,
    /// Set if the patch changes the object.
    pub changed: bool,
}

/// Applies a patch; returns none if it is empty.
pub(super) async fn apply(
    attributes: &Attributes<'_>,
    matched: &Matched,
    patch: &[u8],
    object: &mut Option<Value>,
) -> Result<Option<Patched>, Failure> {
    if patch.is_empty() {
        return Ok(None);
    }
    let operations: Value = serde_json::from_slice(patch).map_err(|e| undecodable(&e.to_string()))?;
    match operations.as_array() {
        // Go encodes a nil slice as `null`.
        None if operations.is_null() => return Ok(None),
        None => return Err(undecodable("a JSON patch is a list of operations")),
        Some(list) if list.is_empty() => return Ok(None),
        Some(_) => {}
    }
    let Some(current) = object.as_ref() else {
        return Err(Failure::Internal(Status::internal(format!(
            "admission webhook {:?} attempted to modify the object, which is not supported for this operation",
            matched.hook.name
        ))));
    };
    let broken = |status: Status| match status.code {
        500.. => Failure::Internal(status),
        _ => Failure::Internal(Status::internal(status.message)),
    };
    let seen = attributes.in_version_of(&matched.resource, current).await.map_err(broken)?;
    let next = api::writes::patch::json(&seen, patch).map_err(|error| match error {
        PatchError::Malformed(why) => undecodable(&why),
        other => Failure::Internal(Status::internal(other.to_string())),
    })?;
    let resource = &matched.resource;
    let validation = FieldValidation::Ignore;
    let next = completed(attributes, resource, next, &seen, validation).await.map_err(broken)?;
    let changed = object.as_ref() != Some(&next);
    *object = Some(next);
    Ok(Some(Patched { patch: operations, changed }))
}

fn undecodable(why: &str) -> Failure {
    Failure::called(format!("received undecodable patch in webhook response: {why}"), 503)
}

/// Prepares the patched object for the next admission stage, in the requested version.
pub(crate) async fn completed(
    attributes: &Attributes<'_>,
    resource: &Resource,
    next: Value,
    seen: &Value,
    validation: FieldValidation,
) -> Result<Value, Status> {
    if attributes.has_own_kind() {
        return match ["apiVersion", "kind"].iter().all(|field| next[*field] == seen[*field]) {
            true => Ok(next),
            false => Err(Status::internal("the patch changes the kind of the object")),
        };
    }
    let bytes = next.to_string();
    let decoded = decode(bytes.as_bytes(), "application/json", resource, validation)?;
    let own = attributes.in_own_version(resource, decoded.object).await?;
    let mut stored = attributes.resource().convert_to_stored(own);
    default(attributes.write.storage, &mut stored);
    Ok(attributes.resource().convert_stored(stored))
}
