//! OwnerReferencesPermissionEnforcement: changing an object's owner references requires permission to delete the
//! object; setting `blockOwnerDeletion` requires permission to update the owner's finalizers.

use std::collections::HashSet;

use api::Status;
use api::json::Value;

use crate::admission::Attributes;
use crate::authorization::{self, Target};

pub(crate) async fn check(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    if attributes.target() == ("", "pods", "status") {
        return Ok(());
    }
    let list = |object: &Value| object["metadata"]["ownerReferences"].as_array().cloned().unwrap_or_default();
    let owners = list(object);
    let before = attributes.old.map(list).unwrap_or_default();
    if owners == before {
        return Ok(());
    }
    let write = attributes.write;
    if attributes.old.is_some() {
        let resource = write.resource;
        let target = Target::resource(&resource.group, &resource.plural, write.namespace, attributes.name)
            .with(&resource.version, attributes.subresource());
        let access = authorization::Attributes { verb: "delete", target };
        let decision = attributes.handles.authorizer.authorize(write.user, &access).await?;
        if !decision.is_allowed() {
            return Err(attributes.forbid(format!(
                "cannot set an ownerRef on a resource you can't delete: {}, <nil>",
                decision.reason
            )));
        }
    }
    let blocks = |owner: &&Value| owner["blockOwnerDeletion"] == true;
    let blocked: HashSet<&Value> = before.iter().filter(blocks).map(|owner| &owner["uid"]).collect();
    let blocking: Vec<&Value> =
        owners.iter().filter(blocks).filter(|owner| !blocked.contains(&owner["uid"])).collect();
    if blocking.is_empty() {
        return Ok(());
    }
    let anything = Target::resource("*", "*", "", "*").with("*", "finalizers");
    let anything = authorization::Attributes { verb: "update", target: anything };
    if attributes.handles.authorizer.authorize(write.user, &anything).await?.is_allowed() {
        return Ok(());
    }
    for owner in blocking {
        may_finalize(attributes, owner).await?;
    }
    Ok(())
}

async fn may_finalize(attributes: &Attributes<'_>, owner: &Value) -> Result<(), Status> {
    let text = |field: &str| owner[field].as_str().unwrap_or_default();
    let (group, version) = text("apiVersion").split_once('/').unwrap_or(("", text("apiVersion")));
    let write = attributes.write;
    let serving = attributes.handles.served.get();
    let found = serving
        .resource_set
        .iter()
        .find(|r| r.group == group && r.version == version && r.kind == text("kind"))
        .cloned();
    let Some(found) = found else {
        return Err(attributes.forbid(format!(
            "cannot set blockOwnerDeletion in this case because cannot find RESTMapping for APIVersion {} Kind {}: no matches for kind {:?} in version {:?}",
            text("apiVersion"), text("kind"), text("kind"), text("apiVersion")
        )));
    };
    let namespace = if found.namespaced { write.namespace } else { "" };
    let target = Target::resource(&found.group, &found.plural, namespace, text("name"))
        .with(&found.version, "finalizers");
    let access = authorization::Attributes { verb: "update", target };
    let decision = attributes.handles.authorizer.authorize(write.user, &access).await?;
    match decision.is_allowed() {
        true => Ok(()),
        false => Err(attributes.forbid(format!(
            "cannot set blockOwnerDeletion if an ownerReference refers to a resource you can't set finalizers on: {}, <nil>",
            decision.reason
        ))),
    }
}
