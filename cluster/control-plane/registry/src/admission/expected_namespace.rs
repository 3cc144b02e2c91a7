//! Options of a write that describe its namespace. `trireme undo` sets them.
//!
//! - `namespaceUID` is a precondition. It holds at the commit, because a create is conditional on the namespace's revision.
//! - `assumedNamespace` gives a dry run the labels and annotations of a namespace that does not exist yet.

use std::collections::BTreeMap;

use api::json::json;
use api::status::Cause;
use api::writes::steps::{default, prepare_create, validate_create};
use api::{Ctx, Status};
use kinds::ResourceSet;
use serde::Deserialize;
use store::Put;

use super::plugins::namespace::default_account;
use crate::request::context::RequestContext;
use crate::served::ServedCell;
use crate::storage::View;
use crate::write::{Stored, Write, encoded};

/// Value of `assumedNamespace`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AssumedMetadata {
    labels: Option<BTreeMap<String, String>>,
    annotations: Option<BTreeMap<String, String>>,
}

/// Checks the options against a linearizable view, and returns the view for admission.
///
/// # Errors
/// 400 for an invalid option; 422 if the assumed namespace is invalid; 409 unless the namespace has the UID.
pub(crate) fn with_expected_namespace(
    served: &ServedCell,
    write: &Write<'_>,
    view: View,
) -> Result<View, Status> {
    let Some(request) = write.request.filter(|request| request.expects_namespace()) else { return Ok(view) };
    let RequestContext { namespace_uid, assumed_namespace, .. } = request;
    let existing = Stored::read(&view, &format!("/core/namespaces/{}", write.namespace))?;
    if !namespace_uid.is_empty() {
        check_uid(write, existing.as_ref(), namespace_uid)?;
    }
    if assumed_namespace.is_empty() {
        return Ok(view);
    }
    if !write.dry_run {
        return Err(Status::bad_request("assumedNamespace requires dryRun=All"));
    }
    let metadata: AssumedMetadata = serde_json::from_str(assumed_namespace)
        .map_err(|error| Status::bad_request(format!("invalid assumedNamespace: {error}")))?;
    if existing.is_some() || !write.storage.namespaced {
        return Ok(view);
    }
    let objects = new_namespace(&served.get().resource_set, write, metadata)?;
    Ok(view.assuming(&objects))
}

fn check_uid(write: &Write<'_>, namespace: Option<&Stored>, expected: &str) -> Result<(), Status> {
    if !write.storage.namespaced {
        return Err(Status::bad_request("namespaceUID requires a namespaced resource"));
    }
    let message = match namespace.and_then(|namespace| namespace.value["metadata"]["uid"].as_str()) {
        Some(uid) if uid == expected => return Ok(()),
        Some(_) => format!("the namespace has another UID than {expected}"),
        None => format!("the namespace with the UID {expected} does not exist"),
    };
    let status = Status::conflict("", "namespaces", write.namespace, &message);
    let cause = Cause { reason: "NamespaceUIDMismatch".into(), message, field: "metadata.namespace".into() };
    Err(status.with_cause(cause))
}

/// Returns the objects that the creation of the namespace would store.
fn new_namespace(
    resource_set: &ResourceSet,
    write: &Write<'_>,
    metadata: AssumedMetadata,
) -> Result<Vec<Put>, Status> {
    let namespaces = resource_set
        .get("", "v1", "namespaces")
        .ok_or_else(|| Status::internal("namespaces are not served"))?;
    let name = write.namespace;
    let mut namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
    for (field, pairs) in [("labels", metadata.labels), ("annotations", metadata.annotations)] {
        for (key, value) in pairs.unwrap_or_default() {
            namespace["metadata"][field][key.as_str()] = value.into();
        }
    }
    default(namespaces, &mut namespace);
    prepare_create(namespaces, &mut namespace, &Ctx { namespace: None, ..write.ctx() })?;
    validate_create(namespaces, &namespace)?;
    let mut objects = vec![encoded(namespaces, namespaces.key("", name), &namespace)?];
    objects.extend(default_account(resource_set, write, name)?);
    Ok(objects)
}
