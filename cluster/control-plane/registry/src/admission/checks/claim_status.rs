//! Parts of a ResourceClaim's status need permissions besides `resourceclaims/status`: a driver must not allocate
//! claims, and may report only on its own devices.

use std::collections::BTreeSet;

use api::json::Value;
use api::well_known::NODE_NAME_EXTRA;
use api::{FieldError, Status, User};

use crate::admission::Attributes;
use crate::authorization::{self, Target};

/// Authorizes a change of the status.
///
/// # Errors
/// 422 without `resourceclaims/binding` for the allocation and reservations, or without `resourceclaims/driver` for a
/// driver whose devices change.
pub(crate) async fn check(attributes: &Attributes<'_>, claim: &Value) -> Result<(), Status> {
    let (Some(old), Some(request)) = (attributes.old, attributes.write.request) else { return Ok(()) };
    let old = &old["status"];
    let new = &claim["status"];
    let verb = request.verb;
    let mut errors = Vec::new();
    if (old["allocation"] != new["allocation"] || items(&old["reservedFor"]) != items(&new["reservedFor"]))
        && let Some(why) = refusal(attributes, &[verb.to_owned()], "binding", "", "").await?
    {
        let needed = format!("resource=\"resourceclaims/binding\", verb=\"{verb}\" permission: {why}");
        let why = format!("changing status.allocation or status.reservedFor requires {needed}");
        errors.push(FieldError::forbidden("status.allocation", why));
    }
    // The devices of a claim are dropped together with its allocation.
    if new["allocation"].is_object() {
        let verbs = driver_verbs(attributes.write.user, &new["allocation"], verb);
        for driver in changed_drivers(old, new) {
            if let Some(why) = refusal(attributes, &verbs, "driver", attributes.namespace(), driver).await? {
                let needed = format!("resource=\"resourceclaims/driver\", verb=\"[{}]\"", verbs.join(" "));
                let why = format!("changing status.devices requires {needed} permission: {why}");
                errors.push(FieldError::forbidden("status.devices", why));
            }
        }
    }
    let resource = attributes.resource();
    if errors.is_empty() {
        Ok(())
    } else {
        Err(Status::invalid(&resource.group, &resource.kind, attributes.name, errors))
    }
}

/// Returns why the first of `verbs` is refused; `None` if any of them is allowed.
async fn refusal(
    attributes: &Attributes<'_>,
    verbs: &[String],
    subresource: &str,
    namespace: &str,
    name: &str,
) -> Result<Option<String>, Status> {
    let user = attributes.write.user;
    let resource = attributes.resource();
    let mut first = None;
    for verb in verbs {
        let target = Target::resource(&resource.group, &resource.plural, namespace, name);
        let access = authorization::Attributes { verb, target: target.with(&resource.version, subresource) };
        match attributes.handles.authorizer.authorize(user, &access).await?.required(user, &access) {
            Ok(()) => return Ok(None),
            Err(status) => first = first.or(Some(status.message)),
        }
    }
    Ok(first)
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the drivers of devices that were added, changed or removed.
fn changed_drivers<'s>(old: &'s Value, new: &'s Value) -> BTreeSet<&'s str> {
    let old = items(&old["devices"]);
    let new = items(&new["devices"]);
    let changed = old.iter().filter(|device| !new.contains(device));
    let changed = changed.chain(new.iter().filter(|device| !old.contains(device)));
    changed.map(|device| device["driver"].as_str().unwrap_or_default()).collect()
}

/// Returns the verbs of which a driver needs one. A pod on the node of the allocation needs less.
fn driver_verbs(user: &User, allocation: &Value, verb: &str) -> Vec<String> {
    let is_on_node = match user.extra.get(NODE_NAME_EXTRA).map(Vec::as_slice) {
        Some([node]) => user.service_account().is_some() && only_node(allocation) == Some(node),
        _ => false,
    };
    let associated = is_on_node.then(|| format!("associated-node:{verb}"));
    associated.into_iter().chain([format!("arbitrary-node:{verb}")]).collect()
}

/// Returns the node of an allocation whose selector names exactly one.
fn only_node(allocation: &Value) -> Option<&str> {
    let [term] = items(&allocation["nodeSelector"]["nodeSelectorTerms"]) else { return None };
    let ([field], []) = (items(&term["matchFields"]), items(&term["matchExpressions"])) else { return None };
    let [node] = items(&field["values"]) else { return None };
    node.as_str().filter(|_| field["key"] == "metadata.name" && field["operator"] == "In")
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    #[test]
    fn only_a_pod_on_the_allocated_node_is_associated() {
        let account = "system:serviceaccount:ns:driver";
        for (name, operator, nodes, is_associated) in [
            (account, "In", &["n1"][..], true),
            (account, "In", &["n2"], false),
            (account, "In", &["n1", "n2"], false),
            (account, "NotIn", &["n1"], false),
            ("ada", "In", &["n1"], false),
        ] {
            let mut user = User::new(name, &[]);
            user.extra.insert(NODE_NAME_EXTRA.into(), vec!["n1".into()]);
            let field = json!({"key": "metadata.name", "operator": operator, "values": nodes});
            let allocation = json!({"nodeSelector": {"nodeSelectorTerms": [{"matchFields": [field]}]}});
            let expected = &["associated-node:patch", "arbitrary-node:patch"][usize::from(!is_associated)..];
            assert_eq!(driver_verbs(&user, &allocation, "patch"), expected, "{name} {operator} {nodes:?}");
        }
    }
}
