//! Conversion of CustomResourceDefinitions from `v1beta1`, in which all releases of Kubernetes store them, to `v1`.

use api::json::{Value, json};

/// Fields of a version that `v1beta1` has in the spec if they are the same in all versions, with their names there.
const SHARED: [(&str, &str); 4] = [
    ("validation", "schema"),
    ("subresources", "subresources"),
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
];

/// Converts a definition. Returns other objects unchanged.
pub fn to_v1(mut object: Value) -> Value {
    if object["apiVersion"] != "apiextensions.k8s.io/v1beta1" || object["kind"] != "CustomResourceDefinition"
    {
        return object;
    }
    object["apiVersion"] = "apiextensions.k8s.io/v1".into();
    let Some(spec) = object["spec"].as_object_mut() else { return object };
    let first = spec.remove("version");
    let versions = spec.entry("versions").or_insert_with(|| json!([])).take();
    let mut versions = versions.as_array().cloned().unwrap_or_default();
    if versions.is_empty() {
        versions.push(json!({"name": first, "served": true, "storage": true}));
    }
    for (shared, own) in SHARED {
        let Some(value) = spec.remove(shared) else { continue };
        for version in versions.iter_mut().filter(|version| version[own].is_null()) {
            version[own] = value.clone();
        }
    }
    for version in &mut versions {
        if let Some(version) = version.as_object_mut() {
            version.retain(|_, value| !value.is_null());
        }
        for column in
            version.get_mut("additionalPrinterColumns").and_then(Value::as_array_mut).into_iter().flatten()
        {
            let path = column.as_object_mut().and_then(|column| column.remove("JSONPath"));
            column["jsonPath"] = path.unwrap_or_default();
        }
    }
    spec.insert("versions".to_owned(), versions.into());
    // True is the default of v1beta1, and false that of v1.
    if spec.get("preserveUnknownFields") == Some(&json!(false)) {
        spec.remove("preserveUnknownFields");
    } else {
        spec.insert("preserveUnknownFields".to_owned(), true.into());
    }
    if let Some(conversion) = spec.get_mut("conversion").and_then(Value::as_object_mut) {
        let client = conversion.remove("webhookClientConfig");
        let reviews = conversion.remove("conversionReviewVersions");
        if conversion.get("strategy") == Some(&json!("Webhook")) {
            let webhook = json!({"clientConfig": client, "conversionReviewVersions": reviews});
            conversion.insert("webhook".to_owned(), webhook);
        }
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_of_all_versions_move_to_each_version() {
        let definition = |version: &str, spec: Value| {
            json!({
                "apiVersion": format!("apiextensions.k8s.io/{version}"), "kind": "CustomResourceDefinition",
                "spec": spec,
            })
        };
        let column = |path: &str| json!([{"name": "Size", "type": "integer", path: ".spec.size"}]);
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        let table = [
            (
                json!({
                    "version": "v1", "preserveUnknownFields": false, "validation": schema,
                    "additionalPrinterColumns": column("JSONPath"), "subresources": {"status": {}},
                    "versions": [{"name": "v1", "storage": true}, {"name": "v2", "storage": false}],
                }),
                json!({"versions": [
                    {"name": "v1", "storage": true, "schema": schema, "subresources": {"status": {}},
                        "additionalPrinterColumns": column("jsonPath")},
                    {"name": "v2", "storage": false, "schema": schema, "subresources": {"status": {}},
                        "additionalPrinterColumns": column("jsonPath")},
                ]}),
            ),
            (
                json!({"version": "v1"}),
                json!({
                    "preserveUnknownFields": true,
                    "versions": [{"name": "v1", "served": true, "storage": true}],
                }),
            ),
            (
                json!({
                    "preserveUnknownFields": false, "versions": [{"name": "v1"}],
                    "conversion": {
                        "strategy": "Webhook", "webhookClientConfig": {"url": "https://x.example"},
                        "conversionReviewVersions": ["v1"],
                    },
                }),
                json!({
                    "versions": [{"name": "v1"}],
                    "conversion": {"strategy": "Webhook", "webhook": {
                        "clientConfig": {"url": "https://x.example"}, "conversionReviewVersions": ["v1"],
                    }},
                }),
            ),
        ];
        for (old, new) in table {
            assert_eq!(to_v1(definition("v1beta1", old)), definition("v1", new));
        }
        let current = definition("v1", json!({"versions": []}));
        assert_eq!(to_v1(current.clone()), current);
    }
}
