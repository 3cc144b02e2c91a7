//! Conversion of custom resources between versions: the server's own steps, the requests to a conversion webhook and
//! the validation of its responses (Kubernetes' documentation, "Versions in CustomResourceDefinitions").
//!
//! A stored object is first pruned and defaulted by the current schema of the version it was stored in, then
//! converted, then pruned by the schema of its new version.

use crate::json::{Map, Value, go_type, json, text};
use crate::resource::{Family, Resource, api_version};
use crate::reviews::{self, ConversionReview};
use crate::{meta, schema};

/// The conversion webhook failed, or its response is invalid.
#[derive(Debug, thiserror::Error, PartialEq)]
#[error("{0}")]
pub struct BadConversion(String);

fn bad(text: impl Into<String>) -> BadConversion {
    BadConversion(text.into())
}

/// Returns the version in an object's `apiVersion`.
pub fn version_of(object: &Value) -> &str {
    text(object, "apiVersion").rsplit('/').next().unwrap_or_default()
}

/// Prunes and defaults a stored object by the current schema of its version.
pub fn settle(family: &Family, object: &mut Value) {
    if let Some(schema) = family.schema(version_of(object)) {
        schema::prune(&schema, object);
        schema::default(&schema, object);
    }
}

/// Drops fields of a converted object that are not in its version's schema.
pub fn prune(family: &Family, object: &mut Value) {
    if let Some(schema) = family.schema(version_of(object)) {
        schema::prune(&schema, object);
    }
}

/// Returns the `apiVersion` in which objects are stored.
pub fn storage_api_version(resource: &Resource) -> String {
    api_version(&resource.storage.group, &resource.storage.version)
}

/// Returns a `ConversionReview` request, in the first of the webhook's review versions that is supported here.
pub fn review(webhook: &Value, uid: &str, wanted: &str, objects: &[Value]) -> Result<Value, BadConversion> {
    let versions = webhook["conversionReviewVersions"].as_array().into_iter().flatten();
    let known = versions.filter_map(Value::as_str).find(|v| matches!(*v, "v1" | "v1beta1"));
    let version = known.ok_or_else(|| bad("no supported conversion review versions"))?;
    Ok(json!({
        "kind": "ConversionReview",
        "apiVersion": format!("apiextensions.k8s.io/{version}"),
        "request": {"uid": uid, "desiredAPIVersion": wanted, "objects": objects},
    }))
}

/// Returns the converted objects of a webhook's response, each checked against its original.
pub fn converted(review: &Value, returned: &[u8], originals: &[Value]) -> Result<Vec<Value>, BadConversion> {
    let failed = |why: String| bad(format!("conversion webhook for {} failed: {why}", gvk(&originals[0])));
    let objects = returned_objects(review, returned).map_err(failed)?;
    let kind = gvk(&originals[0]);
    if objects.len() != originals.len() {
        return Err(bad(format!(
            "conversion webhook for {kind} returned {} objects, expected {}",
            objects.len(),
            originals.len()
        )));
    }
    let wanted = text(review, "request.desiredAPIVersion");
    let mut out = Vec::with_capacity(objects.len());
    for (i, (original, object)) in originals.iter().zip(objects).enumerate() {
        check_object(original, &object, wanted).map_err(|why| {
            bad(format!(
                "conversion webhook for {kind} returned invalid converted object at index {i}: {why}"
            ))
        })?;
        let restored = with_metadata_of(original, object).map_err(|why| {
            bad(format!(
                "conversion webhook for {kind} returned invalid metadata in object at index {i}: {why}"
            ))
        })?;
        out.push(restored);
    }
    Ok(out)
}

fn returned_objects(review: &Value, returned: &[u8]) -> Result<Vec<Value>, String> {
    let version = text(review, "apiVersion");
    let returned: ConversionReview =
        reviews::decode(returned, version, "ConversionReview").map_err(|e| e.to_string())?;
    let is_v1 = version == "apiextensions.k8s.io/v1";
    let expected = format!("{version}, Kind=ConversionReview");
    if is_v1 && returned.gvk() != expected {
        return Err(format!("expected webhook response of {expected}, got {}", returned.gvk()));
    }
    let response = returned.response.ok_or("no response provided")?;
    let expected = text(review, "request.uid");
    if is_v1 && response.uid != expected {
        return Err(format!("expected response.uid={expected:?}, got {:?}", response.uid));
    }
    match (response.result.status.as_str(), response.result.message.as_str()) {
        ("Success", _) => Ok(response.converted_objects),
        (status, "") => Err(format!("response.result.status was '{status}', not 'Success'")),
        (_, message) => Err(message.to_owned()),
    }
}

/// Checks that the version is the requested one and that kind and identity did not change.
fn check_object(original: &Value, object: &Value, wanted: &str) -> Result<(), String> {
    let version = text(object, "apiVersion");
    if version != wanted {
        return Err(format!("invalid groupVersion (expected {wanted}, received {version})"));
    }
    let expected = text(original, "kind");
    let kind = text(object, "kind");
    if kind != expected {
        return Err(format!("invalid kind (expected {expected}, received {kind})"));
    }
    for (field, word) in [("name", "name"), ("namespace", "namespace"), ("uid", "UID")] {
        let path = format!("metadata.{field}");
        let before = text(original, &path);
        let after = text(object, &path);
        if before != after {
            return Err(format!("must have the same {word}: {before} != {after}"));
        }
    }
    Ok(())
}

/// Returns the object with the original's metadata, except for the labels and annotations, which the webhook may
/// change.
fn with_metadata_of(original: &Value, mut object: Value) -> Result<Value, String> {
    let converted = match &object["metadata"] {
        Value::Object(map) => map.clone(),
        Value::Null => return Err("missing metadata in converted object".into()),
        other => return Err(format!("invalid metadata of type {} in converted object", go_type(other))),
    };
    let mut metadata = original["metadata"].as_object().cloned().unwrap_or_default();
    for field in ["labels", "annotations"] {
        match converted.get(field) {
            None | Some(Value::Null) => {
                metadata.remove(field);
            }
            Some(Value::Object(map)) => {
                if converted.get(field) != metadata.get(field) {
                    check_entries(field, map)?;
                }
                metadata.insert(field.into(), map.clone().into());
            }
            Some(other) => {
                return Err(format!(
                    "invalid metadata.{field} of type {} in converted object",
                    go_type(other)
                ));
            }
        }
    }
    object["metadata"] = metadata.into();
    Ok(object)
}

/// Validates changed labels or annotations.
fn check_entries(field: &str, map: &Map) -> Result<(), String> {
    if let Some((key, value)) = map.iter().find(|(_, value)| !value.is_string()) {
        return Err(format!(
            "metadata.{field}[{key}] must be a string, but is {} in converted object",
            go_type(value)
        ));
    }
    let validate = if field == "labels" { meta::validate_labels } else { meta::validate_annotations };
    let mut errors = Vec::new();
    validate(&map.clone().into(), &format!("metadata.{field}"), &mut errors);
    errors.first().map_or(Ok(()), |error| Err(format!("{}: {}", error.path, error.body())))
}

/// `example.com/v1, Kind=Widget`
pub fn gvk(object: &Value) -> String {
    format!("{}, Kind={}", text(object, "apiVersion"), text(object, "kind"))
}
