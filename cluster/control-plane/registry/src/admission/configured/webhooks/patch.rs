//! Applies a webhook's patch, in the version that the webhook got. Unknown fields are dropped and defaults are set
//! again.

use api::json::Value;
use api::reviews::AdmissionResponse;
use api::writes::patch;
use api::writes::steps::{FieldValidation, decode, default};
use api::{Resource, Status};

use super::call::Failure;
use super::review::JSON_PATCH;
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
    response: &AdmissionResponse,
    object: &mut Option<Value>,
) -> Result<Option<Patched>, Failure> {
    let operations = patch::decode(&response.patch.0).map_err(|why| {
        Failure::called(format!("received undecodable patch in webhook response: {why}"), 503)
    })?;
    if operations.is_empty() {
        return Ok(None);
    }
    let Some(current) = object.as_ref() else {
        return Err(Failure::Internal(Status::internal(format!(
            "admission webhook {:?} attempted to modify the object, which is not supported for this operation",
            matched.hook.name
        ))));
    };
    if let Some(other) = response.patch_type.as_deref().filter(|name| *name != JSON_PATCH) {
        return Err(Failure::called(format!("unsupported patch type {other:?}"), 400));
    }
    let broken = |status: Status| match status.code {
        500.. => Failure::Internal(status),
        _ => Failure::Internal(Status::internal(status.message)),
    };
    let seen = attributes.in_version_of(&matched.resource, current).await.map_err(broken)?;
    let next =
        patch::apply(&seen, &operations).map_err(|error| broken(Status::internal(error.to_string())))?;
    let resource = &matched.resource;
    let validation = FieldValidation::Ignore;
    let next = completed(attributes, resource, next, &seen, validation).await.map_err(broken)?;
    let changed = object.as_ref() != Some(&next);
    *object = Some(next);
    Ok(Some(Patched { patch: api::json::json!(operations), changed }))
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
