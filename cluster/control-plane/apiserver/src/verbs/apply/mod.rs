//! Server-side apply.

pub(crate) mod unchanged_applies;

use std::sync::OnceLock;

use api::Status;
use api::json::Value;
use api::writes::codec::decode_applied;
use api::writes::steps::server_side_apply;
use bytes::Bytes;
use registry::failure::Failure;
use registry::pipeline::{Committed, Decoded, Valid, refuse_terminating};
use registry::storage::{Revision, View};
use registry::write::{Stored, Write};

use super::call::Call;
use crate::authz::Authorizers;
use unchanged_applies::UnchangedApplies;

/// The body and options of an apply.
pub(super) struct Apply<'u> {
    unchanged: &'u UnchangedApplies,
    body: Bytes,
    force: bool,
    /// Hash of the request, for [`unchanged_applies`].
    hash: u64,
    decoded: OnceLock<api::writes::codec::Decoded>,
}

impl<'u> Apply<'u> {
    /// Checks the body, unless the same request has left the current object unchanged.
    pub(super) async fn new(
        call: &Call,
        unchanged: &'u UnchangedApplies,
        body: Bytes,
    ) -> Result<Self, Status> {
        let request = &call.request;
        let force = call.request.query.flag("force");
        let definition = call.resource.custom.as_ref().map(|custom| custom.family.revision);
        let options = (call.field_manager(), force, call.field_validation()? as u8);
        let hash = unchanged.hash((&request.info.path, definition, options, &body));
        let apply = Self { unchanged, body, force, hash, decoded: OnceLock::new() };
        let current = call.store().local_view().await?.get(&call.key());
        if !current.is_some_and(|current| apply.changes_nothing(current.revision)) {
            apply.decoded(call)?;
        }
        Ok(apply)
    }

    fn hash_at(&self, revision: Revision) -> u64 {
        self.unchanged.hash((self.hash, revision))
    }

    fn changes_nothing(&self, revision: Revision) -> bool {
        self.unchanged.contains(self.hash_at(revision))
    }

    fn decoded(&self, call: &Call) -> Result<&api::writes::codec::Decoded, Status> {
        if let Some(decoded) = self.decoded.get() {
            return Ok(decoded);
        }
        let mut decoded = decode_applied(&self.body, &call.resource, call.field_validation()?)?;
        check_identity(call, &mut decoded.object)?;
        Ok(self.decoded.get_or_init(|| decoded))
    }

    /// Makes one attempt on a view, in which the object is `old`.
    pub(super) async fn attempt(
        &self,
        call: &Call,
        authorizers: &Authorizers,
        write: &Write<'_>,
        view: &View,
        old: Option<Stored>,
    ) -> Result<Committed, Failure> {
        let revision = old.as_ref().map(|old| old.object.revision);
        let (decoded, warnings) = match &old {
            Some(old) if self.changes_nothing(old.object.revision) => (Decoded::unchanged(old), &[][..]),
            _ => {
                let api::writes::codec::Decoded { object, warnings } = self.decoded(call)?;
                (merge(authorizers, write, old.as_ref(), object, self.force).await?, &warnings[..])
            }
        };
        let valid = call.writer().prepare(decoded, write, view, old.as_ref()).await?;
        let is_same = valid.was_unchanged;
        let mut committed = commit(call, write, view, old, valid, self.force).await?;
        committed.warnings.splice(0..0, warnings.iter().cloned());
        if is_same && Some(committed.revision) == revision && committed.warnings.is_empty() {
            self.unchanged.insert(self.hash_at(committed.revision));
        }
        Ok(committed)
    }
}

/// Checks that an applied object is the one of the path.
fn check_identity(call: &Call, object: &mut Value) -> Result<(), Status> {
    let meta = object["metadata"].take();
    let mut meta = if meta.is_object() { meta } else { api::json::json!({}) };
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

async fn merge(
    authorizers: &Authorizers,
    write: &Write<'_>,
    old: Option<&Stored>,
    object: &Value,
    force: bool,
) -> Result<Decoded, Failure> {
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
        super::create::authorize_create(authorizers, write, name).await?;
    }
    let current = old.map(|old| write.resource.convert_stored(old.value.clone()));
    check_apply_version(write, old, object, name)?;
    let now = jiff::Timestamp::now();
    let merged = server_side_apply(
        write.resource,
        write.subresource,
        current.as_ref(),
        object.clone(),
        write.manager,
        force,
        now,
    )?;
    Ok(Decoded::applied(write.resource, merged))
}

async fn commit(
    call: &Call,
    write: &Write<'_>,
    view: &View,
    old: Option<Stored>,
    mut valid: Valid,
    force: bool,
) -> Result<Committed, Failure> {
    if let Some(old) = &old
        && let Some(conflicts) = valid.yield_across_versions(call.writer(), write, old).await?
        && !force
    {
        return Err(Failure::Final(conflicts));
    }
    if old.is_none() {
        refuse_terminating(write)?;
    }
    match old {
        None => match valid.create(call.writer(), write, None).await {
            // The object was created concurrently: merge with it.
            Err(Failure::Final(status)) if status.reason == "AlreadyExists" => Err(Failure::Stale(status)),
            other => other,
        },
        Some(old) => valid.update(call.writer(), write, view, old, false).await,
    }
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
