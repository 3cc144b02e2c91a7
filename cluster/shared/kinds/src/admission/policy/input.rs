//! The variables of a request in expressions.

use std::collections::HashMap;
use std::sync::Arc;

use api::cel::{Check, Decision, ResourceCheck};
use api::json::{Value, json};

/// Known decisions of the authorizer.
pub type Decisions = HashMap<Check, Decision>;

/// The variables of a request. Absent ones are null.
#[derive(Clone, Copy, Debug)]
pub struct Input<'a> {
    pub object: &'a Value,
    pub old: &'a Value,
    /// See [`request`].
    pub request: &'a Value,
    pub params: &'a Value,
    /// The object's Namespace, without `metadata.managedFields` and owner references.
    pub namespace: &'a Value,
    /// `authorizer.requestResource`
    pub resource: &'a Arc<ResourceCheck>,
    pub decisions: &'a Decisions,
}

/// The fields of `request`, as in an AdmissionRequest: group, version, and kind or resource.
#[derive(Clone, Copy, Debug)]
pub struct RequestParts<'a> {
    pub kind: [&'a str; 3],
    pub resource: [&'a str; 3],
    pub request_kind: [&'a str; 3],
    pub request_resource: [&'a str; 3],
    pub subresource: &'a str,
    pub name: &'a str,
    pub namespace: &'a str,
    pub operation: &'a str,
    /// `username`, `uid`, `groups`, `extra`
    pub user: &'a Value,
    pub dry_run: bool,
    /// The options of the operation, or null.
    pub options: &'a Value,
}

/// Returns the variable `request`. Empty strings are omitted where AdmissionRequest omits them.
pub fn request(parts: &RequestParts<'_>) -> Value {
    let kind = |k: [&str; 3]| json!({"group": k[0], "version": k[1], "kind": k[2]});
    let resource = |r: [&str; 3]| json!({"group": r[0], "version": r[1], "resource": r[2]});
    let mut request = json!({
        "uid": "",
        "kind": kind(parts.kind), "resource": resource(parts.resource),
        "requestKind": kind(parts.request_kind), "requestResource": resource(parts.request_resource),
        "operation": parts.operation, "userInfo": parts.user, "dryRun": parts.dry_run,
        "object": null, "oldObject": null, "options": parts.options,
    });
    let optional = [
        ("subResource", parts.subresource),
        ("requestSubResource", parts.subresource),
        ("name", parts.name),
        ("namespace", parts.namespace),
    ];
    for (field, text) in optional.into_iter().filter(|(_, text)| !text.is_empty()) {
        request[field] = text.into();
    }
    request
}
