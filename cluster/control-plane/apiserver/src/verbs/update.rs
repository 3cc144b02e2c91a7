//! The verb `update`: PUT of the whole object, or of the part that a subresource owns.

use api::Status;
use api::json::Value;
use registry::convert;
use registry::write::{Stored, Write};

use super::call::Call;
use super::sent::SentObject;
use crate::authz::Authorizers;
use crate::extension::Extensions;
use crate::reply::Reply;
use registry::failure::Failure;
use registry::pipeline::{Committed, Decoded};
use registry::storage::View;

pub(crate) async fn update(
    call: &Call,
    authorizers: &Authorizers,
    extensions: &Extensions,
    subresource: Option<&str>,
) -> Result<Reply, Status> {
    let sent = SentObject::read(call).await?;
    let manager = call.field_manager();
    let write = call.write(&manager, subresource)?;
    let write = &write;
    let source = &sent;
    let name = call.name();
    let mut committed = call
        .writer()
        .attempt_write(write, |view| async move {
            let mut object = source.take()?;
            check_identity(call, &mut object)?;
            match Stored::read(&view, &write.key(name))? {
                Some(old) => {
                    let old = convert::for_write(&call.writer().webhooks, old, write).await?;
                    extensions
                        .kept_fields
                        .iter()
                        .for_each(|keep| keep(write.resource, &old.value, &mut object));
                    replace(call, write, &view, old, object).await
                }
                None if write.resource.create_on_update && subresource.is_none() => {
                    check_uid(write, name, "", &object)?;
                    super::create::authorize_create(authorizers, write, name).await?;
                    create_missing(call, write, &view, object).await
                }
                None => Err(Failure::Final(write.not_found(name))),
            }
        })
        .await?;
    committed.warnings.splice(0..0, sent.warnings);
    call.committed_reply(committed).await
}

/// Checks that name and namespace of the body are those of the path, and fills in a missing namespace.
fn check_identity(call: &Call, object: &mut Value) -> Result<(), Status> {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    if name != call.name() {
        let message = match name {
            "" => "name must be provided".to_owned(),
            name => format!(
                "the name of the object ({name}) does not match the name on the URL ({})",
                call.name()
            ),
        };
        return Err(Status::bad_request(message));
    }
    if call.resource.namespaced {
        match object["metadata"]["namespace"].as_str().unwrap_or_default() {
            "" => object["metadata"]["namespace"] = call.namespace().into(),
            ns if ns == call.namespace() => {}
            ns => {
                return Err(Status::bad_request(format!(
                    "the namespace of the object ({ns}) does not match the namespace on the URL ({})",
                    call.namespace()
                )));
            }
        }
    }
    Ok(())
}

async fn replace(
    call: &Call,
    write: &Write<'_>,
    view: &View,
    old: Stored,
    object: Value,
) -> Result<Committed, Failure> {
    let conditional = check_preconditions(write, &old, &object)?;
    let decoded = Decoded::new(write.resource, object, Vec::new());
    let mut valid = call.writer().prepare(decoded, write, view, Some(&old)).await?;
    valid.yield_across_versions(call.writer(), write, &old).await?;
    valid.update(call.writer(), write, view, old, conditional).await
}

/// Checks that uid and resourceVersion in the client's object are the stored ones. Returns whether it has a
/// resourceVersion.
fn check_preconditions(write: &Write<'_>, old: &Stored, object: &Value) -> Result<bool, Status> {
    let name = old.value["metadata"]["name"].as_str().unwrap_or_default();
    check_uid(write, name, old.value["metadata"]["uid"].as_str().unwrap_or_default(), object)?;
    match object["metadata"]["resourceVersion"].as_str().unwrap_or_default() {
        "" | "0" if write.resource.unconditional_update => Ok(false),
        "" | "0" => {
            let error =
                api::FieldError::invalid("metadata.resourceVersion", 0, "must be specified for an update");
            Err(Status::invalid(&write.resource.group, &write.resource.kind, name, vec![error]))
        }
        version if version == old.object.revision.to_string() => Ok(true),
        _ => Err(write.modified(name)),
    }
}

/// Checks that the client's object has the uid of the current one.
fn check_uid(write: &Write<'_>, name: &str, current: &str, object: &Value) -> Result<(), Status> {
    let requested = object["metadata"]["uid"].as_str().filter(|uid| !uid.is_empty() && *uid != current);
    let Some(uid) = requested else { return Ok(()) };
    let why = format!("Precondition failed: UID in precondition: {uid}, UID in object meta: {current}");
    Err(Status::conflict(&write.resource.group, &write.resource.plural, name, why))
}

async fn create_missing(
    call: &Call,
    write: &Write<'_>,
    view: &View,
    object: Value,
) -> Result<Committed, Failure> {
    let decoded = Decoded::new(write.resource, object, Vec::new());
    let valid = call.writer().prepare(decoded, write, view, None).await?;
    valid.create(call.writer(), write, None).await
}
