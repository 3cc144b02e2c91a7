//! The verb `patch`: JSON, merge and strategic merge patches, and server-side apply.

use std::borrow::Cow;

use api::Status;
use api::codec::{decode_applied, decode_patched, duplicates_of_patch};
use api::pipeline::{FieldValidation, PatchKind, apply_patch, server_side_apply};
use bytes::Bytes;
use registry::convert;
use registry::pipeline::refuse_terminating;
use registry::write::{Stored, Write};
use serde_json::Value;

use crate::call::Call;
use crate::reply::Reply;
use registry::failure::Failure;
use registry::pipeline::{Committed, Decoded};
use registry::storage::View;

const SUPPORTED_MEDIA_TYPES: [&str; 4] = [
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    "application/apply-patch+yaml",
];

/// A parsed body.
enum Patch {
    Diff(Diff),
    Apply { object: Value, force: bool, warnings: Vec<String> },
}

/// A patch of the current object.
struct Diff {
    kind: PatchKind,
    bytes: Bytes,
    validation: FieldValidation,
    /// Messages about duplicate fields.
    duplicates: Vec<String>,
}

pub(crate) async fn patch(call: &Call, subresource: Option<&str>) -> Result<Reply, Status> {
    let patch = parse_request(call).await?;
    let manager = call.field_manager();
    let write = call.write(&manager, subresource)?;
    let (write, patch, name) = (&write, &patch, call.name());
    let committed = call
        .writer()
        .attempt_write(write, |view| async move {
            let old = match Stored::read(&view, &write.key(name))? {
                Some(old) => Some(convert::for_write(&call.services.webhooks, old, write).await?),
                None => None,
            };
            match patch {
                Patch::Diff(patch) => {
                    let old = old.ok_or_else(|| write.not_found(name))?;
                    patch_object(call, write, &view, old, patch).await
                }
                Patch::Apply { object, force, warnings } => {
                    apply(call, write, &view, old, object, *force, warnings).await
                }
            }
        })
        .await?;
    call.committed_reply(committed).await
}

async fn parse_request(call: &Call) -> Result<Patch, Status> {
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
    let decoded = decode_applied(&bytes, &call.resource, call.field_validation()?)?;
    let mut object = decoded.object;
    check_identity(call, &mut object)?;
    Ok(Patch::Apply { object, force: query.flag("force"), warnings: decoded.warnings })
}

/// Returns the error for invalid patch options.
pub(super) fn invalid_options(message: &str) -> Status {
    Status::failure(422, "Invalid", format!("PatchOptions.meta.k8s.io \"\" is invalid: {message}"))
}

/// Checks that an applied object is the one of the path.
fn check_identity(call: &Call, object: &mut Value) -> Result<(), Status> {
    let meta = object["metadata"].take();
    let mut meta = if meta.is_object() { meta } else { serde_json::json!({}) };
    match meta["name"].as_str().unwrap_or_default() {
        "" => meta["name"] = call.name().into(),
        name if name == call.name() => {}
        name => {
            return Err(Status::bad_request(format!(
                "the name of the object ({name}) does not match the name on the URL ({})",
                call.name()
            )));
        }
    }
    if call.resource.namespaced && meta["namespace"].as_str().unwrap_or_default().is_empty() {
        meta["namespace"] = call.namespace().into();
    }
    object["metadata"] = meta;
    Ok(())
}

fn in_requested_version<'o>(write: &Write<'_>, old: &'o Stored) -> Cow<'o, Value> {
    match write.resource.converts() {
        true => Cow::Owned(write.resource.convert_stored(old.value.clone())),
        false => Cow::Borrowed(&old.value),
    }
}

async fn patch_object(
    call: &Call,
    write: &Write<'_>,
    view: &View,
    old: Stored,
    patch: &Diff,
) -> Result<Committed, Failure> {
    let current = in_requested_version(write, &old);
    let apply = || apply_patch(write.resource, patch.kind, &current, &patch.bytes);
    let patched = apply()?;
    let name = old.value["metadata"]["name"].as_str().unwrap_or_default();
    // A resourceVersion in the patch is a precondition; the object's own one is not.
    match patched["metadata"]["resourceVersion"].as_str().unwrap_or_default() {
        "" => {}
        version if version == old.object.revision.to_string() => {}
        _ => return Err(Failure::Final(write.modified(name))),
    }
    let decoded = decode_patched(
        patched,
        write.resource,
        (patch.kind, &patch.bytes),
        || apply().unwrap_or_default(),
        patch.duplicates.clone(),
        patch.validation,
    )?;
    drop(current);
    let decoded = Decoded::new(write.resource, decoded.object, decoded.warnings);
    let mut valid = call.writer().prepare(decoded, write, view, Some(&old)).await?;
    valid.yield_across_versions(call.writer(), write, &old).await?;
    valid.update(call.writer(), write, view, old, false).await
}

async fn apply(
    call: &Call,
    write: &Write<'_>,
    view: &View,
    old: Option<Stored>,
    object: &Value,
    force: bool,
    warnings: &[String],
) -> Result<Committed, Failure> {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    if old.is_none() && write.subresource.is_some() {
        return Err(Failure::Final(write.not_found(name)));
    }
    if old.is_none() {
        if let Some(uid) = object["metadata"]["uid"].as_str().filter(|uid| !uid.is_empty()) {
            let why = format!(
                "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
            );
            return Err(Failure::Final(Status::conflict(
                &write.resource.group,
                &write.resource.plural,
                name,
                why,
            )));
        }
        super::create::authorize_create(call, write, name).await?;
    }
    let current = old.as_ref().map(|old| in_requested_version(write, old));
    check_apply_version(write, old.as_ref(), object, name)?;
    let now = jiff::Timestamp::now();
    let merged = server_side_apply(
        write.resource,
        write.subresource,
        current.as_deref(),
        object.clone(),
        write.manager,
        force,
        now,
    )?;
    drop(current);
    let decoded = Decoded::applied(write.resource, merged);
    let mut valid = call.writer().prepare(decoded, write, view, old.as_ref()).await?;
    if let Some(old) = &old
        && let Some(conflicts) = valid.yield_across_versions(call.writer(), write, old).await?
        && !force
    {
        return Err(Failure::Final(conflicts));
    }
    if old.is_none() {
        refuse_terminating(write)?;
    }
    let mut committed = match old {
        None => match valid.create(call.writer(), write, None).await {
            // The object was created concurrently: merge with it.
            Err(Failure::Final(status)) if status.reason == "AlreadyExists" => {
                return Err(Failure::Stale(status));
            }
            other => other?,
        },
        Some(old) => valid.update(call.writer(), write, view, old, false).await?,
    };
    committed.warnings.splice(0..0, warnings.iter().cloned());
    Ok(committed)
}

/// A resourceVersion in an applied object is a precondition.
fn check_apply_version(
    write: &Write<'_>,
    old: Option<&Stored>,
    object: &Value,
    name: &str,
) -> Result<(), Status> {
    let version = object["metadata"]["resourceVersion"].as_str().unwrap_or_default();
    match old {
        _ if version.is_empty() => Ok(()),
        Some(old) if version == old.object.revision.to_string() => Ok(()),
        _ => Err(write.modified(name)),
    }
}
