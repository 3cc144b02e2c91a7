//! Claims with `adminAccess` get devices that other pods use. They are allowed only in namespaces with a label.

use api::json::Value;
use api::{FieldError, Status};

use crate::admission::Attributes;

const LABEL: &str = "resource.kubernetes.io/admin-access";

/// Checks a new ResourceClaim or ResourceClaimTemplate, or a new allocation.
pub(crate) fn check(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    let find = |object: &Value| {
        ["status/allocation/devices/results", "spec/devices/requests", "spec/spec/devices/requests"]
            .into_iter()
            .find_map(|path| {
                let mut items = object.pointer(&format!("/{path}"))?.as_array()?.iter();
                let index = items
                    .position(|item| item["adminAccess"] == true || item["exactly"]["adminAccess"] == true)?;
                // Kubernetes' message has the path of a claim for a template too.
                Some(format!("{}[{index}].adminAccess", path.replace("spec/spec", "spec").replace('/', ".")))
            })
    };
    let is_allocated = |object: &Value| object["status"]["allocation"].is_object();
    let is_new = attributes.old.is_none_or(|old| is_allocated(object) && !is_allocated(old));
    let Some(path) = find(object).filter(|_| is_new) else { return Ok(()) };
    let namespace = attributes.view.get(&format!("/core/namespaces/{}", attributes.namespace()));
    let namespace: Option<Value> = namespace.map(|namespace| namespace.parse()).transpose()?;
    if namespace.is_some_and(|namespace| namespace["metadata"]["labels"][LABEL] == "true") {
        return Ok(());
    }
    let reason =
        format!("admin access to devices requires the `{LABEL}: true` label on the containing namespace");
    let resource = attributes.resource();
    Err(Status::invalid(
        &resource.group,
        &resource.kind,
        attributes.name,
        vec![FieldError::forbidden(path, reason)],
    ))
}
