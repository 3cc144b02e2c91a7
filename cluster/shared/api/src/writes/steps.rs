//! The stages of a request, in the order in which the API server calls them. All are pure.
//!
//! The stages after `decode` work on the stored version: if `resource.converts()`, the server first converts the
//! object ([`Resource::convert_to_stored`]) and passes the storage resource ([`crate::ResourceSet::storage_of`]).

use std::borrow::Cow;
use std::collections::HashSet;

use crate::context::Ctx;
use crate::json::{Value, copy, has, items, items_mut, remove, same, set_default};
use crate::resource::Resource;
use crate::status::{Cause, Status};
pub use crate::writes::codec::{Decoded, Encoded, FieldValidation, PatchKind, decode, encode};
use crate::writes::managed::{self, ApplyError, Writer};
use crate::writes::patch::PatchError;
use crate::writes::{metadata_rules, patch, ratchet, size_limits};
use crate::{FieldError, field, json, meta, schema};

/// Text of a `Warning: 299` header.
pub type Warning = String;

/// Refuses an object with too long lists. Call this before [`default`], which multiplies their size. Validation repeats it for
/// the result of admission.
pub fn check_sizes(
    resource: &Resource,
    subresource: Option<&str>,
    object: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    match subresource {
        Some("status") => Ok(()),
        _ => reject(resource, object, size_limits::validate(resource, object, old)),
    }
}

/// Sets the kind's defaults.
pub fn default(resource: &Resource, object: &mut Value) {
    if resource.custom.is_some() {
        schema::default(&resource.schema(), object);
        resource.strategy.default(resource, object);
    } else {
        // Computed defaults first: the schema's constant defaults only fill in what is still absent.
        resource.strategy.default(resource, object);
        schema::default(&resource.schema(), object);
    }
}

/// Like [`default`], for a write of the status: that discards the spec, so its defaults are not needed.
pub fn default_status(resource: &Resource, object: &mut Value) {
    let Some(Value::Object(spec)) = object.get("spec").cloned() else { return default(resource, object) };
    // The defaults of a status can depend on a field such as the type of a Service.
    let scalars = spec.iter().filter(|(_, value)| !value.is_object() && !value.is_array());
    object["spec"] = scalars.map(|(name, value)| (name, value.clone())).collect();
    default(resource, object);
    object["spec"] = spec.into();
}

/// Gives the large parts that an update leaves unchanged their stored text. The later stages compare them several times.
pub fn share_unchanged(subresource: Option<&str>, new: &mut Value, old: &Value) {
    const MANAGERS: &str = "metadata.managedFields";
    for name in ["spec", "status"] {
        if let Some(part) = new.get_mut(name).filter(|_| subresource != Some(name)) {
            part.share_if_equal(&old[name], json::to_vec);
        }
    }
    for (entry, stored) in items_mut(new, MANAGERS).zip(items(old, MANAGERS)) {
        entry.share_if_equal(stored, json::to_vec);
    }
}

/// Prepares an object for admission: sets the namespace of the request, and drops the system fields of a new object.
pub fn identify(resource: &Resource, object: &mut Value, is_new: bool, ctx: &Ctx) -> Result<(), Status> {
    metadata_rules::match_namespace(resource, object, ctx)?;
    if is_new {
        metadata_rules::remove_system_fields(object);
    }
    Ok(())
}

/// Prepares a create: checks the namespace, sets system fields (name from generateName, uid, creationTimestamp,
/// generation) and drops fields that clients may not set.
pub fn prepare_create(resource: &Resource, object: &mut Value, ctx: &Ctx) -> Result<(), Status> {
    metadata_rules::match_namespace(resource, object, ctx)?;
    if !resource.is_stored() {
        return Ok(());
    }
    metadata_rules::set_system_fields(object, ctx);
    if resource.has_status && !resource.status_on_create {
        remove(object, "status");
        if resource.custom.is_none() {
            set_default(object, "status", crate::json::json!({}));
        }
    }
    if resource.generation {
        meta::set_generation(object, 1);
    }
    resource.strategy.prepare_create(resource, object, ctx);
    if let (None, Some(status)) = (&resource.custom, object.get_mut("status"))
        && let Some(schema) = resource.schema().child("status")
    {
        schema::default(schema, status);
    }
    Ok(())
}

/// Prepares an update: keeps immutable metadata and the fields of other subresources, and increments the generation
/// if the spec changed.
pub fn prepare_update(
    resource: &Resource,
    subresource: Option<&str>,
    new: &mut Value,
    old: &Value,
    ctx: &Ctx,
) -> Result<(), Status> {
    metadata_rules::match_namespace(resource, new, ctx)?;
    metadata_rules::keep_on_update(resource, new, old)?;
    let counts_changes = resource.generation && subresource != Some("status");
    let old = &*match counts_changes && spec_changed(resource, new, old) {
        true => with_defaults(resource, old),
        false => Cow::Borrowed(old),
    };
    match subresource {
        None | Some("scale") => {
            if resource.has_status {
                copy(old, new, "status");
            }
            resource.strategy.prepare_update(resource, new, old, ctx);
        }
        Some("status") => {
            keep_for_status(resource, new, old);
            resource.strategy.prepare_subresource(resource, "status", new, old, ctx);
        }
        Some(other) => resource.strategy.prepare_subresource(resource, other, new, old, ctx),
    }
    if counts_changes && spec_changed(resource, new, old) {
        meta::raise_generation(new, old);
    }
    Ok(())
}

/// Returns a stored object with today's defaults, which an earlier release may not have set. Custom resources get theirs
/// when they are read.
fn with_defaults<'o>(resource: &Resource, stored: &'o Value) -> Cow<'o, Value> {
    let mut object = Cow::Borrowed(stored);
    if resource.custom.is_none() {
        default(resource, object.to_mut());
    }
    object
}

/// Keeps all fields but the status in a status update; metadata according to the kind's
/// [`StatusMetadata`](crate::resource::StatusMetadata).
fn keep_for_status(resource: &Resource, new: &mut Value, old: &Value) {
    use crate::resource::StatusMetadata;
    let (Some(members), Some(stored)) = (new.as_object_mut(), old.as_object()) else { return };
    // Most requests leave the other fields as they are, and comparing costs less than copying.
    members.retain(|key, value| {
        if key == "status" { !value.is_null() } else { key == "metadata" || stored.contains_key(key) }
    });
    for (key, value) in stored.iter().filter(|(key, _)| !matches!(key.as_str(), "metadata" | "status")) {
        if members.get(key) != Some(value) {
            members.insert(key.clone(), value.clone());
        }
    }
    if resource.status_metadata == StatusMetadata::Kept {
        let managed = remove(new, "metadata.managedFields").filter(|managed| !managed.is_null());
        let kept = crate::json::members(old, "metadata").filter(|(key, _)| *key != "managedFields");
        let kept = kept.map(|(key, value)| (key.clone(), value.clone()));
        new["metadata"] = kept.chain(managed.map(|managed| ("managedFields".to_owned(), managed))).collect();
    }
}

/// Returns whether any field but metadata differs. The status counts if it has no subresource.
fn spec_changed(resource: &Resource, new: &Value, old: &Value) -> bool {
    let counted = |key: &&String| match key.as_str() {
        "metadata" | "apiVersion" | "kind" => false,
        "status" => !resource.has_status,
        _ => true,
    };
    let keys = |object: &Value| -> Vec<String> {
        let keys = object.as_object().into_iter().flat_map(|m| m.keys());
        keys.filter(counted).cloned().collect()
    };
    let differs = |key: &String| match resource.custom {
        Some(_) => new.get(key) != old.get(key),
        None => !same(&new[key.as_str()], &old[key.as_str()]),
    };
    keys(new).iter().any(differs) || keys(old).iter().any(differs)
}

/// Validates a new object.
pub fn validate_create(resource: &Resource, object: &Value) -> Result<Vec<Warning>, Status> {
    check_sizes(resource, None, object, None)?;
    let mut errors = Vec::new();
    if resource.is_stored() {
        field::extend(&mut errors, metadata_rules::validate(resource, object));
    }
    if resource.custom.is_some() {
        field::extend(&mut errors, schema::validate(&resource.schema(), object, None));
    }
    field::extend(&mut errors, resource.strategy.validate(resource, object));
    field::extend(&mut errors, resource.strategy.validate_create(resource, object));
    reject(resource, object, errors)?;
    Ok(resource.strategy.warnings(resource, object, None))
}

/// Validates an update. Violations that the stored object has too only cause warnings.
pub fn validate_update(
    resource: &Resource,
    subresource: Option<&str>,
    new: &Value,
    old: &Value,
) -> Result<Vec<Warning>, Status> {
    check_sizes(resource, subresource, new, Some(old))?;
    let mut errors = update_errors(resource, subresource, new, old);
    let mut existing = Vec::new();
    if !errors.is_empty() {
        let new = with_defaults(resource, new);
        let old = with_defaults(resource, old);
        errors = update_errors(resource, subresource, &new, &old);
        existing = ratchet::take_existing(&mut errors, &update_errors(resource, subresource, &old, &old));
        // Some kinds skip unchanged parts in an update, and validate a whole part again when some of it changes.
        if !errors.is_empty() && subresource.is_none() {
            let mut stored = resource.strategy.validate_create(resource, &old);
            ratchet::take_existing(&mut stored, &existing);
            existing.extend(ratchet::take_existing(&mut errors, &stored));
        }
    }
    if resource.custom.is_some() {
        field::extend(&mut errors, schema::validate(&resource.schema(), new, Some(old)));
    }
    reject(resource, new, errors)?;
    if subresource.is_some() {
        return Ok(Vec::new());
    }
    let mut warnings = resource.strategy.warnings(resource, new, Some(old));
    warnings.extend(existing.iter().map(|error| format!("{error} (kept, but refused in new objects)")));
    Ok(warnings)
}

fn update_errors(
    resource: &Resource,
    subresource: Option<&str>,
    new: &Value,
    old: &Value,
) -> Vec<FieldError> {
    let strategy = resource.strategy;
    let mut errors = metadata_rules::validate_update(resource, new, old);
    match subresource {
        None | Some("scale") => {
            field::extend(&mut errors, strategy.validate(resource, new));
            field::extend(&mut errors, strategy.validate_update(resource, new, old));
        }
        Some(name) => field::extend(&mut errors, strategy.validate_subresource(resource, name, new, old)),
    }
    errors
}

/// Runs validation that only the requested version has, for a built-in kind stored in another version. The objects
/// are in the stored version; `old` is the current object of an update.
pub fn validate_requested(requested: &Resource, object: &Value, old: Option<&Value>) -> Result<(), Status> {
    if !requested.converts() {
        return Ok(());
    }
    let errors = match old {
        None => requested.strategy.validate_create(requested, object),
        Some(old) => {
            let mut old = old.clone();
            let storage = &requested.storage;
            if let Some(schema) = schema::builtin(&storage.group, &storage.version, &storage.kind) {
                schema::default(&schema, &mut old);
            }
            requested.strategy.validate_update(requested, object, &old)
        }
    };
    reject(requested, object, errors)
}

fn reject(resource: &Resource, object: &Value, mut errors: Vec<FieldError>) -> Result<(), Status> {
    // Duplicates have the same type and message; the message contains the value.
    let mut seen = HashSet::new();
    errors.retain(|error| seen.insert((error.kind, error.to_string())));
    match errors.is_empty() {
        true => Ok(()),
        false => {
            let name = meta::name(object);
            Err(Status::invalid(&resource.group, &resource.kind, name, errors))
        }
    }
}

/// Applies a patch to the current object. The result is not yet decoded, defaulted or validated.
pub fn apply_patch(
    resource: &Resource,
    kind: PatchKind,
    current: &Value,
    patch: &[u8],
) -> Result<Value, Status> {
    let parse = || -> Result<Value, Status> {
        crate::schema::parse_json(patch)
            .map(|parsed| parsed.value)
            .map_err(|e| Status::bad_request(format!("error decoding patch: {e}")))
    };
    let patched = match kind {
        PatchKind::Json => patch::json(current, patch),
        PatchKind::Merge => {
            let patch = parse()?;
            if !patch.is_object() {
                let message = "error decoding patch: the patch must be a JSON object";
                return Err(Status::bad_request(message));
            }
            Ok(patch::merge(current, &patch))
        }
        PatchKind::Strategic if resource.custom.is_some() => Err(PatchError::Unsupported),
        PatchKind::Strategic => patch::strategic(&resource.schema(), current, &parse()?),
    };
    patched.map_err(|error| match error {
        PatchError::Malformed(message) => Status::bad_request(message),
        PatchError::NotApplicable(message) | PatchError::TestFailed(message) => {
            let text = "the server rejected our request due to an error in our request";
            Status::failure(422, "Invalid", text).with_cause(Cause {
                reason: "UnexpectedServerResponse".into(),
                message,
                field: String::new(),
            })
        }
        error @ PatchError::TooManyOperations { .. } => Status::request_entity_too_large(error.to_string()),
        PatchError::Unsupported => Status::unsupported_media_type(&[
            "application/json-patch+json",
            "application/merge-patch+json",
            "application/apply-patch+yaml",
        ]),
    })
}

/// Server-side apply: returns the merged object with its managedFields, or a conflict with the other managers.
pub fn server_side_apply(
    resource: &Resource,
    subresource: Option<&str>,
    current: Option<&Value>,
    patch: Value,
    manager: &str,
    force: bool,
    now: jiff::Timestamp,
) -> Result<Value, Status> {
    if has(&patch, "metadata.managedFields") {
        let message = "metadata.managedFields must be nil";
        return Err(Status::bad_request(message));
    }
    let api_version = resource.api_version();
    let writer = writer(resource, &api_version, subresource, manager, now);
    let merged = managed::apply(&resource.schema(), current, patch, &writer, force);
    let mut merged = merged.map_err(refused_apply)?;
    // Checks types that the merge does not: quantities, times, number ranges.
    let fitted = crate::writes::codec::fit(&mut merged, resource);
    fitted.map_err(|why| Status::failure(500, "", format!("failed to convert new object: {why}")))?;
    Ok(merged)
}

/// Returns the `Status` of a failed apply.
pub fn refused_apply(error: ApplyError) -> Status {
    match error {
        ApplyError::Conflicts { message, conflicts } => {
            let causes = conflicts.into_iter().map(|conflict| Cause {
                reason: "FieldManagerConflict".into(),
                message: conflict.message,
                field: conflict.field,
            });
            Status::apply_conflict(causes.collect(), message)
        }
        ApplyError::Invalid(message) => Status::bad_request(message),
        ApplyError::Typed(message) => Status::failure(500, "", message),
    }
}

/// Updates managedFields with the fields that `manager` changed by a create, update or patch.
pub fn track_update(
    resource: &Resource,
    subresource: Option<&str>,
    old: Option<&Value>,
    new: &mut Value,
    manager: &str,
    now: jiff::Timestamp,
) {
    let api_version = resource.api_version();
    let writer = writer(resource, &api_version, subresource, manager, now);
    managed::update(&resource.schema(), old, new, &writer);
}

fn writer<'a>(
    resource: &Resource,
    api_version: &'a str,
    subresource: Option<&'a str>,
    manager: &'a str,
    now: jiff::Timestamp,
) -> Writer<'a> {
    let subresource = subresource.unwrap_or_default();
    let custom = resource.custom.is_some() && resource.subresource("status").is_some();
    Writer {
        manager,
        api_version,
        subresource,
        now,
        reset: managed::reset_fields(&resource.group, &resource.kind, subresource, custom),
    }
}
