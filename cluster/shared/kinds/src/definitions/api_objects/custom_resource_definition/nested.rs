//! Schemas below `items` and `additionalProperties`. These fields have several possible types, so that decoding skips them.

use api::json::{Value, get_mut, items_mut};
use api::schema::{self, Schema};

/// Checks the types of the nested schemas of an `openAPIV3Schema`, and drops their unknown and empty keywords.
pub(super) fn fit(root: &mut Value) -> Result<(), String> {
    let definition = schema::builtin("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
    let version =
        definition.as_ref().and_then(|definition| definition.child("spec")?.child("versions")?.item());
    match version.and_then(|version| version.child("schema")?.child("openAPIV3Schema")) {
        Some(keywords) => fit_below(root, keywords),
        None => Ok(()),
    }
}

fn fit_below(node: &mut Value, keywords: &Schema) -> Result<(), String> {
    for field in ["items", "additionalProperties", "not"] {
        let Some(nested) = get_mut(node, field).filter(|nested| nested.is_object()) else { continue };
        if field != "not" {
            schema::check_types(keywords, nested)?;
            schema::prune(keywords, nested);
        }
        fit_below(nested, keywords)?;
    }
    for list in ["allOf", "anyOf", "oneOf"] {
        items_mut(node, list).try_for_each(|nested| fit_below(nested, keywords))?;
    }
    let properties = get_mut(node, "properties").and_then(Value::as_object_mut);
    properties.into_iter().flatten().try_for_each(|(_, nested)| fit_below(nested, keywords))
}
