//! Secrets without their values.

use std::collections::{BTreeMap, BTreeSet};

use api::json::{Value, get, get_mut, items, json, members, text};
use api::well_known::LAST_APPLIED_ANNOTATION;
use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;

use super::{Original, Unread, helm};
use crate::objects::Name;

/// Annotations that other tools read, and that have no values of the Secret. Those of some tools, such as kapp and Fleet, do.
const KEPT_ANNOTATIONS: [&str; 8] = [
    "meta.helm.sh/",
    "helm.sh/",
    "kubernetes.io/",
    "trireme.io/",
    "argocd.argoproj.io/",
    "kustomize.toolkit.fluxcd.io/",
    "reloader.stakater.com/",
    "cert-manager.io/",
];

/// Returns the placeholder for a key, in Base64. No two are equal, so that a value which is copied to another Secret is a change.
/// A Secret with logins of registries must contain JSON.
pub fn placeholder(Name { namespace, name, .. }: &Name, key: &str) -> String {
    BASE64.encode(json!({"placeholder": format!("{namespace}/{name}/{key}")}).to_string())
}

/// Replaces the values of Secrets with placeholders, except Helm's records and the values that are in them.
pub fn remove_values(Original { objects, unread, .. }: &mut Original) {
    let deployed = helm::deployed_secrets(objects);
    for secret in objects.iter_mut().filter(|object| object["kind"] == "Secret" && !helm::is_record(object)) {
        remove_from(secret, deployed.get(&Name::from_object(secret)), unread);
    }
}

/// `manifest` is the Secret as Helm has deployed it.
fn remove_from(secret: &mut Value, manifest: Option<&Value>, unread: &mut Unread) {
    let name = Name::from_object(secret);
    let applied = get(secret, "metadata.annotations")[LAST_APPLIED_ANNOTATION].as_str();
    let applied = applied.and_then(|applied| api::json::parse(applied.as_bytes()).ok());
    let rendered = current_values(secret, manifest, is_helm);
    let mut known =
        current_values(secret, applied.as_ref(), |manager| annotates(manager, LAST_APPLIED_ANNOTATION));
    known.extend(rendered.clone());
    known.extend(
        members(secret, "data").filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))),
    );
    replace_values(secret, &name);
    rendered.iter().for_each(|(key, value)| secret["data"][key.as_str()] = value.as_str().into());
    match manifest {
        Some(manifest)
            if rendered.len() == members(secret, "data").count() && !unread.keys.contains(&name) =>
        {
            api::json::copy(manifest, secret, "immutable");
        }
        _ => {
            let sources = [Some(&*secret), applied.as_ref(), manifest].into_iter().flatten();
            let is_immutable = sources.filter_map(|source| source["immutable"].as_bool()).max();
            unread.immutable.extend(is_immutable.map(|is_immutable| (name.clone(), is_immutable)));
            // With other values, it would refuse an unchanged manifest.
            api::json::remove(secret, "immutable");
            unread.values.insert(name.clone());
            unread.known_values.insert(name.clone(), known);
        }
    }
    let Some(annotations) = get_mut(secret, "metadata.annotations").and_then(Value::as_object_mut) else {
        return;
    };
    annotations.remove(LAST_APPLIED_ANNOTATION);
    annotations.retain(|key, value| {
        is_kept(key)
            || manifest.is_some_and(|manifest| get(manifest, "metadata.annotations")[key.as_str()] == *value)
    });
    // kubectl finds the keys to remove in this annotation.
    if let Some(applied) = applied {
        let mut keys = json!({"data": applied["data"], "stringData": applied["stringData"]});
        replace_values(&mut keys, &name);
        api::json::remove_nulls(&mut keys);
        annotations.insert(LAST_APPLIED_ANNOTATION.to_owned(), keys.to_string().into());
    }
}

/// Returns whether an annotation is known to have no values of its object.
pub fn is_kept(annotation: &str) -> bool {
    KEPT_ANNOTATIONS.iter().any(|prefix| annotation.starts_with(prefix))
}

/// Returns those values of a manifest that the Secret still has. `is_writer` selects the field managers that have applied it.
fn current_values(
    secret: &Value,
    manifest: Option<&Value>,
    is_writer: impl Fn(&Value) -> bool,
) -> BTreeMap<String, String> {
    let managers = items(secret, "metadata.managedFields");
    let written =
        managers.iter().filter(|manager| is_writer(manager)).map(|manager| text(manager, "time")).max();
    let is_later = |manager: &&Value| {
        !is_writer(manager) && written.is_none_or(|written| text(manager, "time") >= written)
    };
    let overwritten = BTreeSet::from_iter(managers.iter().filter(is_later).flat_map(managed_keys));
    let mut values = manifest.map(helm::secret_values).unwrap_or_default();
    values.retain(|key, value| match secret["data"].get(key.as_str()) {
        Some(Value::Null) => !overwritten.contains(key.as_str()),
        actual => actual.and_then(Value::as_str) == Some(value),
    });
    values
}

/// Programs that use Helm as a library have names of their own.
fn is_helm(manager: &Value) -> bool {
    let name = text(manager, "manager");
    name.contains("helm") || (annotates(manager, helm::RELEASE_ANNOTATION) && !name.starts_with("kubectl"))
}

fn annotates(manager: &Value, annotation: &str) -> bool {
    get(manager, "fieldsV1.f:metadata.f:annotations").get(format!("f:{annotation}").as_str()).is_some()
}

fn managed_keys(manager: &Value) -> impl Iterator<Item = &str> {
    let fields = members(manager, "fieldsV1.f:data").chain(members(manager, "fieldsV1.f:stringData"));
    fields.filter_map(|(field, _)| field.strip_prefix("f:"))
}

fn replace_values(secret: &mut Value, name: &Name) {
    for field in ["data", "stringData"] {
        for (key, value) in secret.get_mut(field).and_then(Value::as_object_mut).into_iter().flatten() {
            *value = placeholder(name, key).into();
        }
    }
}

/// Returns the Secret of a row in a table, whose cells are its name, its type and the number of its keys. The names of the keys
/// are in its field managers, and their values are null.
pub fn from_row(row: &Value, unread: &mut Unread) -> Value {
    let metadata = get(row, "object.metadata");
    let keys = BTreeSet::from_iter(items(metadata, "managedFields").iter().flat_map(managed_keys));
    let data = Value::from_iter(keys.iter().map(|key| (*key, Value::Null)));
    let cells = &row["cells"];
    if cells[2].as_u64() != Some(keys.len() as u64) {
        unread.keys.insert(Name::new("Secret", text(metadata, "namespace"), text(metadata, "name")));
    }
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": cells[1], "data": data})
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `hunter2` in Base64.
    const VALUE: &str = "aHVudGVyMg==";

    fn manager(name: &str, second: u8, keys: &[&str], annotation: &str) -> Value {
        let keys = Value::from_iter(keys.iter().map(|key| (format!("f:{key}"), json!({}))));
        let annotations = Value::from_iter([(format!("f:{annotation}"), json!({}))]);
        let fields = json!({"f:data": keys, "f:metadata": {"f:annotations": annotations}});
        json!({"manager": name, "time": format!("2020-01-01T00:00:0{second}Z"), "fieldsV1": fields})
    }

    fn read(metadata: Value, count: usize, manifest: Option<&Value>) -> (Value, Unread) {
        let mut unread = Unread::default();
        let mut secret = from_row(
            &json!({"cells": ["s", "Opaque", count], "object": {"metadata": metadata}}),
            &mut unread,
        );
        remove_from(&mut secret, manifest, &mut unread);
        (secret, unread)
    }

    #[test]
    fn applied_values_are_known_but_not_in_the_copy() {
        let applied =
            json!({"stringData": {"a": "hunter2", "b": "hunter2"}, "data": {"c": VALUE}}).to_string();
        let annotations = json!({LAST_APPLIED_ANNOTATION: applied, "kapp.k14s.io/original": applied, "meta.helm.sh/release-name": "shop"});
        let managers = [
            manager("kubectl-create", 1, &["c"], "other"),
            manager("kubectl-client-side-apply", 2, &["a"], LAST_APPLIED_ANNOTATION),
            manager("kubectl-patch", 2, &["b"], "other"),
        ];
        let (secret, unread) =
            read(json!({"annotations": annotations, "managedFields": managers.to_vec()}), 3, None);
        assert!(!secret.to_string().contains("hunter2") && !secret.to_string().contains(VALUE), "{secret}");
        assert_eq!(secret["metadata"]["annotations"]["meta.helm.sh/release-name"], "shop");
        let [a, b, c] = ["a", "b", "c"].map(|key| placeholder(&Name::from_object(&secret), key));
        let keys = json!({"data": {"c": c}, "stringData": {"a": a, "b": b}});
        assert_eq!(secret["metadata"]["annotations"][LAST_APPLIED_ANNOTATION], keys.to_string().as_str());
        let answers = [("a", VALUE), ("a", "eA=="), ("b", VALUE), ("c", VALUE)]
            .map(|(key, value)| unread.has_original_value(&Name::from_object(&secret), key, value));
        assert_eq!(answers, [Some(true), Some(false), None, Some(true)]);
    }

    #[test]
    fn a_secret_has_the_values_of_helm_unless_others_have_changed_them() {
        let manifest = json!({"immutable": true, "stringData": {"a": "hunter2"}, "data": {"b": VALUE}});
        let helm = |keys| manager("deployer", 2, keys, helm::RELEASE_ANNOTATION);
        for (managers, count, b, is_whole) in [
            (vec![helm(&["a", "b"])], 2, VALUE, true),
            (vec![helm(&["a"]), manager("kubectl-edit", 1, &["b"], "other")], 2, VALUE, true),
            (vec![helm(&["a"]), manager("kubectl-edit", 3, &["b"], "other")], 2, "", false),
            (vec![helm(&["a", "b"]), manager("operator", 3, &["c"], "other")], 3, VALUE, false),
            (vec![helm(&["a", "b"])], 3, VALUE, false),
        ] {
            let (secret, unread) = read(json!({"managedFields": managers}), count, Some(&manifest));
            let b = if b.is_empty() { &placeholder(&Name::from_object(&secret), "b") } else { b };
            assert_eq!((text(&secret, "data.a"), text(&secret, "data.b")), (VALUE, b), "{secret}");
            assert_eq!(
                (unread.values.is_empty(), secret["immutable"] == true, unread.immutable.is_empty()),
                (is_whole, is_whole, is_whole),
                "{secret}"
            );
        }
    }

    #[test]
    fn keys_are_known_if_the_managers_name_all() {
        let managers = json!([{"fieldsV1": {"f:data": {".": {}, "f:a.b": {}}}}, {"fieldsV1": {"f:stringData": {"f:c": {}}}}]);
        for (count, is_known) in [(2, true), (3, false)] {
            let (secret, unread) = read(json!({"managedFields": managers}), count, None);
            let [first, second] = ["a.b", "c"].map(|key| placeholder(&Name::from_object(&secret), key));
            assert_eq!(secret["data"], json!({"a.b": first, "c": second}));
            assert_eq!(unread.keys.is_empty(), is_known);
        }
    }
}
