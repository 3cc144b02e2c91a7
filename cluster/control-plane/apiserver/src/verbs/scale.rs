//! The `scale` subresource: an `autoscaling/v1` Scale, read from and written to its parent object.

use api::Status;
use api::json::Value;
use api::writes::codec::{check_as, parse_body};
use api::writes::scale::{KIND, applied_to_parent, read, to_scale, write as write_scale};
use api::writes::steps::server_side_apply;
use http::StatusCode;
use registry::convert;
use registry::write::Stored;

use super::call::Call;
use crate::reply::{self, Reply};
use registry::failure::Failure;
use registry::pipeline::Decoded;

pub(crate) async fn scale(call: &Call) -> Result<Reply, Status> {
    if call.request.info.verb == "get" {
        let view = call.view().await?;
        let object = view.get(&call.key()).ok_or_else(|| call.not_found())?;
        let scale = read(&call.resource, &call.to_requested_version(&object.bytes()?).await?)?;
        return Ok(reply::value(StatusCode::OK, call.accept.without_table(), &scale, call.pretty()));
    }
    let is_patch = call.request.info.verb == "patch";
    let content_type = call.request.content_type();
    if is_patch && content_type == "application/apply-patch+yaml" {
        return apply(call).await;
    }
    let (body, body_type) = call.request.read_body().await?;
    let given = match content_type {
        _ if !is_patch => parse_body(&body, body_type)?,
        "application/json-patch+json"
        | "application/merge-patch+json"
        | "application/strategic-merge-patch+json" => Value::Null,
        _ => return Err(Status::unsupported_media_type(&["application/merge-patch+json"])),
    };
    let manager = call.field_manager();
    let write = call.write(&manager, Some("scale"))?;
    let write = &write;
    let given = &given;
    let body = &body;
    let name = call.name();
    let committed = call
        .writer()
        .attempt_write(write, |view| async move {
            let old = Stored::read(&view, &write.key(name))?.ok_or_else(|| write.not_found(name))?;
            let old = convert::for_write(&call.writer().webhooks, old, write).await?;
            let current = write.resource.convert_stored(old.value.clone());
            let scale = match is_patch {
                true => patch_scale(&to_scale(write.resource, &current), content_type, body)?,
                false => given.clone(),
            };
            let version = scale["metadata"]["resourceVersion"].as_str().unwrap_or_default();
            if !version.is_empty() && version != old.object.revision.to_string() {
                return Err(Failure::Final(write.modified(name)));
            }
            // If the object has no replicas yet, a patch without replicas does not mean 0.
            if is_patch && scale["spec"]["replicas"].is_null() && read(write.resource, &current).is_err() {
                return Err(Failure::Final(Status::bad_request(
                    "spec.replicas: Required value: the object has none yet",
                )));
            }
            let conditional = !is_patch && !version.is_empty();
            let next = write_scale(write.resource, &current, &scale)?;
            let decoded = Decoded::new(write.resource, next, Vec::new());
            let mut valid = call.writer().prepare(decoded, write, &view, Some(&old)).await?;
            valid.yield_across_versions(call.writer(), write, &old).await?;
            valid.update(call.writer(), write, &view, old, conditional).await
        })
        .await?;
    let scale = read(&call.resource, &call.to_requested_version(&committed.bytes).await?)?;
    Ok(reply::value(StatusCode::OK, call.accept.without_table(), &scale, call.pretty()))
}

/// Server-side apply of a Scale: applies the replicas to the parent object.
async fn apply(call: &Call) -> Result<Reply, Status> {
    let bytes = call.request.read_patch().await?;
    let query = &call.request.query;
    if query.get("fieldManager").is_empty() {
        return Err(super::patch::invalid_options(
            "fieldManager: Required value: is required for apply patch",
        ));
    }
    let applied = parse_body(&bytes, "application/apply-patch+yaml")?;
    let version = applied["apiVersion"].as_str().unwrap_or_default();
    if version != SCALE_VERSION {
        return Err(Status::bad_request(format!(
            "Incorrect version specified in apply patch. Specified patch version: {version}, expected: {SCALE_VERSION}"
        )));
    }
    check_as(&applied, KIND)?;
    let manager = call.field_manager();
    let write = call.write(&manager, Some("scale"))?;
    let write = &write;
    let applied = &applied;
    let force = query.flag("force");
    let committed = call
        .writer()
        .attempt_write(write, |view| async move {
            let old =
                Stored::read(&view, &write.key(call.name()))?.ok_or_else(|| write.not_found(call.name()))?;
            let old = convert::for_write(&call.writer().webhooks, old, write).await?;
            let current = write.resource.convert_stored(old.value.clone());
            let patch = applied_to_parent(write.resource, &current, applied);
            let now = jiff::Timestamp::now();
            let merged = server_side_apply(
                write.resource,
                Some("scale"),
                Some(&current),
                patch,
                write.manager,
                force,
                now,
            )
            .map_err(|status| with_scale_version(status, &write.resource.api_version()))?;
            let decoded = Decoded::applied(write.resource, merged);
            let mut valid = call.writer().prepare(decoded, write, &view, Some(&old)).await?;
            if let Some(conflicts) = valid.yield_across_versions(call.writer(), write, &old).await?
                && !force
            {
                return Err(Failure::Final(with_scale_version(conflicts, &write.resource.api_version())));
            }
            valid.update(call.writer(), write, &view, old, false).await
        })
        .await?;
    let scale = read(&call.resource, &call.to_requested_version(&committed.bytes).await?)?;
    Ok(reply::value(StatusCode::OK, call.accept.without_table(), &scale, call.pretty()))
}

const SCALE_VERSION: &str = "autoscaling/v1";

/// Reports conflicts with managers of the replicas in the Scale's version.
fn with_scale_version(mut status: Status, parent: &str) -> Status {
    let from = format!(" using {parent}");
    let to = format!(" using {SCALE_VERSION}");
    status.message = status.message.replace(&from, &to);
    if let Some(details) = &mut status.details {
        for cause in &mut details.causes {
            cause.message = cause.message.replace(&from, &to);
        }
    }
    status
}

/// A Scale has no lists, so a strategic merge patch is a merge patch.
fn patch_scale(scale: &Value, content_type: &str, patch: &[u8]) -> Result<Value, Status> {
    if content_type == "application/json-patch+json" {
        return api::writes::patch::json(scale, patch).map_err(|e| Status::bad_request(e.to_string()));
    }
    let patch = api::schema::parse_json(patch).map_err(|e| Status::bad_request(e.to_string()))?.value;
    Ok(api::writes::patch::merge(scale, &patch))
}
