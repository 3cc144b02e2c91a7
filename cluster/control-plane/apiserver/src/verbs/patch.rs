//! The verb `patch`: JSON, merge and strategic merge patches. Server-side apply is in `apply`.

use std::sync::Arc;

use api::Status;
use api::writes::codec::{decode_patched, duplicates_of_patch};
use api::writes::steps::{FieldValidation, PatchKind, apply_patch};
use bytes::Bytes;
use http::StatusCode;
use registry::convert;
use registry::write::{Stored, Write};
use tokio_util::sync::CancellationToken;

use super::apply::Apply;
use super::apply::unchanged_applies::UnchangedApplies;
use super::call::Call;
use crate::authz::Authorizers;
use crate::eviction::EvictionHandler;
use crate::peers::heartbeats::{self, HeartbeatRelay};
use crate::reply::Reply;
use registry::failure::Failure;
use registry::pipeline::{Committed, Decoded};
use registry::storage::{Object, View};

const SUPPORTED_MEDIA_TYPES: [&str; 4] = [
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    "application/apply-patch+yaml",
];

/// State that the patches of a server share.
pub(crate) struct Patches {
    pub evictions: Option<Arc<dyn EvictionHandler>>,
    /// Authorizes an apply that creates its object.
    pub authorizers: Arc<Authorizers>,
    pub unchanged_applies: UnchangedApplies,
    pub heartbeats: Arc<HeartbeatRelay>,
    /// Ends the wait for a relayed heartbeat.
    pub stop: CancellationToken,
}

/// A parsed body.
enum Patch<'u> {
    Diff(Diff),
    Apply(Apply<'u>),
}

/// A patch of the current object.
struct Diff {
    kind: PatchKind,
    bytes: Bytes,
    validation: FieldValidation,
    /// Messages about duplicate fields.
    duplicates: Vec<String>,
}

pub(crate) async fn patch(
    call: &Call,
    patches: &Patches,
    subresource: Option<&str>,
) -> Result<Reply, Status> {
    let patch = parse_request(call, &patches.unchanged_applies).await?;
    if let Some(lease) = relay_heartbeat(call, patches).await? {
        return call.object_reply(StatusCode::OK, lease.bytes()?).await;
    }
    let manager = call.field_manager();
    let write = call.write(&manager, subresource)?;
    let write = &write;
    let patch = &patch;
    let name = call.name();
    let committed = call
        .writer()
        .attempt_write(write, |view| async move {
            let old = match Stored::read(&view, &write.key(name))? {
                Some(old) => Some(convert::for_write(&call.writer().webhooks, old, write).await?),
                None => None,
            };
            match patch {
                Patch::Diff(patch) => {
                    let old = old.ok_or_else(|| write.not_found(name))?;
                    patch_object(call, patches, write, &view, old, patch).await
                }
                Patch::Apply(apply) => apply.attempt(call, &patches.authorizers, write, &view, old).await,
            }
        })
        .await?;
    call.committed_reply(committed).await
}

/// Handles a node's patch of its Lease that need not be stored. Returns the unchanged Lease, or `None` if the patch must be applied.
async fn relay_heartbeat(call: &Call, patches: &Patches) -> Result<Option<Object>, Status> {
    if !heartbeats::may_relay(&call.request, &call.user) {
        return Ok(None);
    }
    call.store().check_contact()?;
    let Some(lease) = call.store().local_view().await?.get(&call.key()) else { return Ok(None) };
    let relayed = patches.stop.run_until_cancelled(patches.heartbeats.relay(call.name().into())).await;
    Ok((relayed == Some(true)).then_some(lease))
}

async fn parse_request<'u>(call: &Call, unchanged: &'u UnchangedApplies) -> Result<Patch<'u>, Status> {
    let kind = match call.request.content_type() {
        "application/json-patch+json" => Some(PatchKind::Json),
        "application/merge-patch+json" => Some(PatchKind::Merge),
        "application/strategic-merge-patch+json" if call.resource.custom.is_none() => {
            Some(PatchKind::Strategic)
        }
        "application/apply-patch+yaml" => None,
        _ if call.resource.custom.is_some() => {
            return Err(Status::unsupported_media_type(&[
                SUPPORTED_MEDIA_TYPES[0],
                SUPPORTED_MEDIA_TYPES[1],
                SUPPORTED_MEDIA_TYPES[3],
            ]));
        }
        _ => return Err(Status::unsupported_media_type(&SUPPORTED_MEDIA_TYPES)),
    };
    let bytes = call.request.read_patch().await?;
    let query = &call.request.query;
    let invalid = invalid_options;
    if let Some(kind) = kind {
        if query.flag("force") {
            return Err(invalid("force: Forbidden: may not be specified for non-apply patch"));
        }
        let validation = call.field_validation()?;
        let duplicates = match validation {
            FieldValidation::Ignore => Vec::new(),
            _ => duplicates_of_patch(kind, &bytes)?,
        };
        return Ok(Patch::Diff(Diff { kind, bytes, validation, duplicates }));
    }
    if query.get("fieldManager").is_empty() {
        return Err(invalid("fieldManager: Required value: is required for apply patch"));
    }
    Ok(Patch::Apply(Apply::new(call, unchanged, bytes).await?))
}

/// Returns the error for invalid patch options.
pub(super) fn invalid_options(message: &str) -> Status {
    Status::failure(422, "Invalid", format!("PatchOptions.meta.k8s.io \"\" is invalid: {message}"))
}

async fn patch_object(
    call: &Call,
    patches: &Patches,
    write: &Write<'_>,
    view: &View,
    old: Stored,
    patch: &Diff,
) -> Result<Committed, Failure> {
    let current = write.resource.convert_stored(old.value.clone());
    let apply = || apply_patch(write.resource, patch.kind, &current, &patch.bytes);
    let patched = apply()?;
    let name = old.value["metadata"]["name"].as_str().unwrap_or_default();
    // A resourceVersion in the patch is a precondition; the object's own one is not.
    match patched["metadata"]["resourceVersion"].as_str().unwrap_or_default() {
        "" => {}
        version if version == old.object.revision.to_string() => {}
        _ => return Err(Failure::Final(write.modified(name))),
    }
    let mut decoded = decode_patched(
        patched,
        write.resource,
        (patch.kind, &patch.bytes),
        || apply().unwrap_or_default(),
        patch.duplicates.clone(),
        patch.validation,
    )?;
    drop(current);
    if let Some(handler) = &patches.evictions
        && is_cordon(write, patch)
    {
        decoded.warnings.extend(handler.cordon_warning(view, name, write.ctx().now));
    }
    let decoded = Decoded::new(write.resource, decoded.object, decoded.warnings);
    let mut valid = call.writer().prepare(decoded, write, view, Some(&old)).await?;
    valid.yield_across_versions(call.writer(), write, &old).await?;
    valid.update(call.writer(), write, view, old, false).await
}

/// Returns whether this is the patch of `kubectl cordon`, also for a node that is cordoned already.
fn is_cordon(write: &Write<'_>, patch: &Diff) -> bool {
    write.resource.group.is_empty()
        && write.resource.plural == "nodes"
        && write.subresource.is_none()
        && serde_json::from_slice::<api::json::Value>(&patch.bytes)
            .is_ok_and(|own| api::json::flag(&own, "spec.unschedulable"))
}
