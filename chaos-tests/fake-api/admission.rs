//! Admission of new objects, as far as controllers depend on it.

use api::json::{Value, items, json, set};
use api::status::Cause;
use api::well_known::UNREACHABLE_TAINT;
use api::{Status, meta};

use crate::store::{Store, Target};

/// Refuses objects in terminating namespaces, adds the default toleration to pods, and establishes definitions.
pub fn admit(store: &Store, target: &Target, object: &mut Value) -> Result<(), Status> {
    let resource = &target.resource;
    if store.get("namespaces", "", &target.namespace).is_some_and(|found| meta::is_deleting(&found.value)) {
        let message = "the namespace is being terminated";
        let cause =
            Cause { reason: "NamespaceTerminating".into(), message: message.into(), field: String::new() };
        return Err(Status::forbidden(&resource.group, &resource.plural, meta::name(object), message)
            .with_cause(cause));
    }
    match resource.plural.as_str() {
        "pods" => {
            let mut tolerations = items(object, "spec.tolerations").to_vec();
            if !tolerations.iter().any(|toleration| toleration["key"] == UNREACHABLE_TAINT) {
                tolerations
                    .push(json!({"key": UNREACHABLE_TAINT, "operator": "Exists", "effect": "NoExecute",
                    "tolerationSeconds": store.settings.default_toleration_s}));
            }
            set(object, "spec.tolerations", tolerations);
        }
        "customresourcedefinitions" => {
            let conditions =
                ["NamesAccepted", "Established"].map(|kind| json!({"type": kind, "status": "True"}));
            set(object, "status.conditions", conditions.to_vec());
            set(object, "status.acceptedNames", object["spec"]["names"].clone());
        }
        _ => {}
    }
    Ok(())
}
