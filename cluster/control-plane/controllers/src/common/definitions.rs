//! CustomResourceDefinitions as JSON: typed ones would contain all schemas, which can be large.

use api::accessors::Conditions;
use kube::{
    api::{ApiResource, DynamicObject},
    core::GroupVersionKind,
};
use serde_json::Value;

/// Returns the type of CustomResourceDefinitions.
pub(crate) fn definitions() -> ApiResource {
    ApiResource::from_gvk_with_plural(
        &GroupVersionKind::gvk("apiextensions.k8s.io", "v1", "CustomResourceDefinition"),
        "customresourcedefinitions",
    )
}

/// Removes the schemas.
pub(crate) fn trim(definition: &mut DynamicObject) {
    let versions = definition.data["spec"]["versions"].as_array_mut();
    versions.into_iter().flatten().for_each(|version| version["schema"] = Value::Null);
}

/// Returns whether the names of the definition were rejected.
pub(crate) fn has_rejected_names(definition: &Value) -> bool {
    definition.condition_with("NamesAccepted", "False").is_some()
}
