//! Rules for the metadata of objects that clients write: system fields, immutable fields, validation.

use std::collections::HashSet;

use base::deadline;

use crate::context::Ctx;
use crate::field::{self, FieldError};
use crate::formats::names;
use crate::json::{Value, copy, ensure, get, has, items, remove, set, set_default, text, texts};
use crate::meta::{
    FOREGROUND, IMMUTABLE, NAME_SUFFIX_LEN, ORPHAN, is_deleting, name, namespace, time, validate_annotations,
    validate_labels,
};
use crate::resource::Resource;
use crate::status::Status;

/// Maximum length of the `generateName` prefix; longer ones are truncated.
const GENERATE_NAME_BASE_MAX: usize = 63 - NAME_SUFFIX_LEN;

/// Fields of a new object's metadata that only the server may set.
const SYSTEM_FIELDS: [&str; 5] =
    ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"];

/// Sets the object's namespace to that of the request; a different one is rejected.
pub fn match_namespace(r: &Resource, object: &mut Value, ctx: &Ctx) -> Result<(), Status> {
    let wanted = match r.namespaced {
        true => ctx.namespace.as_deref().unwrap_or_default(),
        false => "",
    };
    let given = namespace(object);
    if given == wanted {
        return Ok(());
    }
    if wanted.is_empty() {
        remove(object, "metadata.namespace");
    } else if given.is_empty() {
        set(object, "metadata.namespace", wanted);
    } else {
        return Err(Status::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }
    Ok(())
}

/// Drops fields of a new object that only the server may set.
pub fn remove_system_fields(object: &mut Value) {
    remove_from_metadata(object, &SYSTEM_FIELDS);
}

fn remove_from_metadata(object: &mut Value, fields: &[&str]) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|name, _| !fields.contains(&name.as_str()));
    }
}

/// Sets the system fields of a new object's metadata.
pub fn set_system_fields(object: &mut Value, ctx: &Ctx) {
    remove_system_fields(object);
    remove_from_metadata(object, &["resourceVersion", "generation"]);
    set(object, "metadata.uid", ctx.uid.as_str());
    set(object, "metadata.creationTimestamp", time(ctx.now));
    let base = text(object, "metadata.generateName");
    if !base.is_empty() && name(object).is_empty() {
        let mut end = base.len().min(GENERATE_NAME_BASE_MAX);
        while !base.is_char_boundary(end) {
            end -= 1;
        }
        let full = format!("{}{}", &base[..end], ctx.name_suffix);
        set(object, "metadata.name", full);
    }
}

/// Keeps immutable metadata in an update, and rejects it if name, uid or resourceVersion do not match the stored
/// object.
pub fn keep_on_update(r: &Resource, new: &mut Value, old: &Value) -> Result<(), Status> {
    ensure(new, "metadata");
    let (new, old, is_deleting) = (&mut new["metadata"], get(old, "metadata"), is_deleting(old));
    let name = text(old, "name");
    let given = text(new, "name");
    if given.is_empty() {
        let message =
            format!("the name of the object ({name} based on URL) was undeterminable: name must be provided");
        return Err(Status::bad_request(message));
    } else if given != name {
        return Err(Status::bad_request(format!(
            "the name of the object ({given}) does not match the name on the URL ({name})"
        )));
    }
    let uid = text(new, "uid");
    if !uid.is_empty() && uid != text(old, "uid") {
        let error = FieldError::invalid("metadata.uid", uid, IMMUTABLE);
        return Err(Status::invalid(&r.group, &r.kind, name, vec![error]));
    }
    let version = text(new, "resourceVersion");
    if version.is_empty() || version == "0" {
        if !r.unconditional_update {
            let path = "metadata.resourceVersion";
            let error = FieldError::invalid(path, 0, "must be specified for an update");
            return Err(Status::invalid(&r.group, &r.kind, name, vec![error]));
        }
    } else if version != text(old, "resourceVersion") {
        return Err(Status::modified(&r.group, &r.plural, name));
    }
    for field in ["resourceVersion", "uid", "creationTimestamp", "generation"] {
        copy(old, new, field);
    }
    remove(new, "selfLink");
    if is_deleting {
        copy(old, new, "deletionTimestamp");
        copy(old, new, "deletionGracePeriodSeconds");
    } else {
        remove(new, "deletionTimestamp");
        remove(new, "deletionGracePeriodSeconds");
    }
    copy_if_absent(old, new, "generateName");
    Ok(())
}

fn copy_if_absent(from: &Value, to: &mut Value, path: &str) {
    if has(from, path) {
        set_default(to, path, get(from, path).clone());
    }
}

/// Validates the metadata of a new object.
pub fn validate(r: &Resource, object: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let base = text(object, "metadata.generateName");
    if !base.is_empty() {
        for reason in r.name_rule.check(base, true) {
            field::add(&mut errors, FieldError::invalid("metadata.generateName", base, reason));
        }
    }
    match name(object) {
        "" => {
            field::add(&mut errors, FieldError::required("metadata.name", "name or generateName is required"))
        }
        name => {
            for reason in r.name_rule.check(name, false) {
                field::add(&mut errors, FieldError::invalid("metadata.name", name, reason));
            }
        }
    }
    validate_common(r, object, &mut errors);
    errors
}

fn validate_common(r: &Resource, object: &Value, errors: &mut Vec<FieldError>) {
    match (r.namespaced, namespace(object)) {
        (true, "") => field::add(errors, FieldError::required("metadata.namespace", "")),
        (true, namespace) => {
            for reason in names::label(namespace) {
                field::add(errors, FieldError::invalid("metadata.namespace", namespace, reason));
            }
        }
        (false, "") => {}
        (false, _) => {
            field::add(errors, FieldError::forbidden("metadata.namespace", "not allowed on this type"))
        }
    }
    let metadata = get(object, "metadata");
    validate_labels(get(metadata, "labels"), "metadata.labels", errors);
    validate_annotations(get(metadata, "annotations"), "metadata.annotations", errors);
    validate_owners(items(metadata, "ownerReferences"), errors);
    if has(metadata, "finalizers") {
        validate_finalizers(r, object, errors);
    }
}

fn validate_owners(owners: &[Value], errors: &mut Vec<FieldError>) {
    const PATH: &str = "metadata.ownerReferences";
    let mut controller: Option<String> = None;
    let mut is_reported = false;
    for owner in owners {
        let api_version = text(owner, "apiVersion");
        let kind = text(owner, "kind");
        let version = api_version.rsplit('/').next().unwrap_or_default();
        let checks = [
            (version, "apiVersion", "version must not be empty"),
            (kind, "kind", "must not be empty"),
            (text(owner, "name"), "name", "must not be empty"),
            (text(owner, "uid"), "uid", "must not be empty"),
        ];
        for (value, field, detail) in checks {
            if value.is_empty() {
                let given = text(owner, field);
                field::add(errors, FieldError::invalid(format!("{PATH}.{field}"), given, detail));
            }
        }
        if api_version == "v1" && kind == "Event" {
            let detail = "/v1, Kind=Event is disallowed from being an owner";
            field::add(errors, FieldError::invalid(PATH, owner.clone(), detail));
        }
        if owner.get("controller") == Some(&Value::Bool(true)) {
            let this = format!("{kind}/{}", text(owner, "name"));
            match (&controller, is_reported) {
                (None, _) => controller = Some(this),
                // Reported once: the error quotes all references.
                (Some(first), false) => {
                    let detail = format!(
                        "Only one reference can have Controller set to true. Found \"true\" in references for {first} and {this}"
                    );
                    field::add(errors, FieldError::invalid(PATH, owners.to_vec(), detail));
                    is_reported = true;
                }
                _ => {}
            }
        }
    }
}

/// Returns the error of a finalizer that has no domain and is not one of Kubernetes.
pub fn unqualified_finalizer(finalizer: &str, path: String) -> Option<FieldError> {
    let is_valid = finalizer.contains('/') || ["kubernetes", ORPHAN, FOREGROUND].contains(&finalizer);
    let detail = "name is neither a standard finalizer name nor is it fully qualified";
    (!is_valid).then(|| FieldError::invalid(path, finalizer, detail))
}

/// Returns whether Kubernetes accepts finalizers without a domain for a kind.
fn has_free_finalizers(r: &Resource) -> bool {
    const GROUPS: [&str; 6] = [
        "admissionregistration.k8s.io",
        "apiextensions.k8s.io",
        "apiregistration.k8s.io",
        "coordination.k8s.io",
        "node.k8s.io",
        "policy",
    ];
    r.custom.is_some() || GROUPS.contains(&r.group.as_str()) || r.kind == "Event"
}

fn validate_finalizers(r: &Resource, object: &Value, errors: &mut Vec<FieldError>) {
    const PATH: &str = "metadata.finalizers";
    for finalizer in texts(object, PATH) {
        deadline::check();
        for reason in names::qualified(finalizer) {
            field::add(errors, FieldError::invalid(PATH, finalizer, reason));
        }
    }
    for (i, finalizer) in texts(object, PATH).enumerate().filter(|_| !has_free_finalizers(r)) {
        field::extend(errors, unqualified_finalizer(finalizer, format!("{PATH}[{i}]")));
    }
    let has = |wanted| texts(object, PATH).any(|f| f == wanted);
    if has(ORPHAN) && has(FOREGROUND) {
        let detail = format!("finalizer {ORPHAN} and {FOREGROUND} cannot be both set");
        field::add(errors, FieldError::invalid(PATH, get(object, PATH).clone(), detail));
    }
}

/// Validates the metadata of an updated object.
pub fn validate_update(r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for reason in names::path_segment(name(new)) {
        field::add(&mut errors, FieldError::invalid("metadata.name", name(new), reason));
    }
    validate_common(r, new, &mut errors);
    if is_deleting(old) {
        let known: HashSet<&str> = texts(old, "metadata.finalizers").collect();
        let mut extra: Vec<&str> = texts(new, "metadata.finalizers").filter(|f| !known.contains(f)).collect();
        extra.sort_unstable();
        if !extra.is_empty() {
            let list: Vec<String> = extra.iter().map(|f| format!("{f:?}")).collect();
            let detail = format!(
                "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
                list.join(", ")
            );
            field::add(&mut errors, FieldError::forbidden("metadata.finalizers", detail));
        }
    }
    errors
}
