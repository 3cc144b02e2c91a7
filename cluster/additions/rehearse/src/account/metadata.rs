//! Judges changed labels and annotations.

use api::annotations::CONFIGURATION_DIGESTS;
use api::json::{Value, json, text};
use api::selector::LabelSelector;
use registry::storage::View;

use super::rules::{Ruling, TEMPLATE};
use crate::changes::Versions;
use crate::fields::Field;
use crate::findings::Class;
use crate::objects::{is_custom, parse};

/// Beginnings of keys that only describe an object, or that clients keep for themselves.
const DESCRIPTIVE: [&str; 10] = [
    "app.kubernetes.io/",
    "checksum/",
    "deployment.kubernetes.io/",
    "helm.sh/chart",
    "helm.sh/hook",
    "kubectl.kubernetes.io/",
    "kubernetes.io/change-cause",
    "kubernetes.io/description",
    "meta.helm.sh/",
    CONFIGURATION_DIGESTS,
];
/// Kinds that built-in objects select.
const SELECTED: [&str; 5] = ["ClusterRole", "Namespace", "Node", "PersistentVolume", "Pod"];
/// Beginnings of the keys of objects without selectors of their own.
const UNSEARCHED: [&str; 6] = [
    "/apiextensions.k8s.io/",
    "/apps/controllerrevisions/",
    "/apps/replicasets/",
    "/core/configmaps/",
    "/core/pods/",
    "/core/secrets/",
];

/// The fields in all objects that select by labels.
#[derive(Default)]
pub struct Selectors {
    of_any_kind: Vec<Value>,
    of_selected_kinds: Vec<Value>,
}

impl Selectors {
    pub fn new(view: &View) -> Self {
        let mut found = Self::default();
        let is_searched =
            |key: &str| import::is_object_key(key) && !UNSEARCHED.iter().any(|start| key.starts_with(start));
        for object in view.range("/", None).filter(|object| is_searched(&object.key)) {
            let object = parse(&object);
            let is_open =
                is_custom(&object) || text(&object, "apiVersion").starts_with("admissionregistration.");
            let list = if is_open { &mut found.of_any_kind } else { &mut found.of_selected_kinds };
            let content = object
                .as_object()
                .into_iter()
                .flatten()
                .filter(|(key, _)| !["metadata", "status"].contains(&key.as_str()));
            content.for_each(|(key, value)| collect(key, value, list));
        }
        found
    }
}

fn collect(key: &str, value: &Value, found: &mut Vec<Value>) {
    let is_selector = key.to_lowercase().contains("selector") || key == "topologyKey";
    match value {
        Value::Array(items) => items.iter().for_each(|item| collect(key, item, found)),
        Value::Object(members) if !is_selector => {
            members.iter().for_each(|(key, value)| collect(key, value, found))
        }
        Value::Object(members) if members.values().all(Value::is_string) => {
            found.push(json!({"matchLabels": value}))
        }
        _ if is_selector => found.push(value.clone()),
        _ => {}
    }
}

/// Returns whether a selector may treat two sets of labels differently because of a key.
fn tells_apart(selector: &Value, key: &str, labels: [&Value; 2]) -> bool {
    let is_standard = selector.get("matchLabels").or(selector.get("matchExpressions")).is_some();
    let parsed = if is_standard { LabelSelector::from_value(selector).ok().flatten() } else { None };
    selector.to_string().contains(key)
        && parsed.is_none_or(|parsed| parsed.matches_map(labels[0]) != parsed.matches_map(labels[1]))
}

pub fn is_descriptive(key: &str) -> bool {
    ["app", "chart", "heritage", "release", "version"].contains(&key)
        || key.ends_with("/version")
        || DESCRIPTIVE.iter().any(|start| key.starts_with(start))
}

/// Returns `None` if the field is no label or annotation of the object or its templates.
pub fn judge<'a>(
    object: &Versions<'_>,
    field: &Field,
    selectors: impl FnOnce() -> &'a Selectors,
) -> Option<Ruling> {
    let [place @ .., metadata, map, key] = &field.keys[..] else { return None };
    let is_template = matches!(
        place.join(".").as_str(),
        "spec.template" | "spec.jobTemplate" | "spec.jobTemplate.spec.template"
    );
    if metadata != "metadata"
        || !["labels", "annotations"].contains(&map.as_str())
        || !(place.is_empty() || is_template)
    {
        return None;
    }
    let kind = text(&object.new, "kind");
    if kind == "Namespace"
        && key.starts_with("pod-security.kubernetes.io/")
        && (field.old.is_null() || field.new == "restricted")
    {
        return Some(Ruling::Tried(&[Class::Pods], "a new pod of each template is admitted"));
    }
    let unless_found = |reason| {
        Some(if is_template {
            TEMPLATE
        } else {
            Ruling::Open(&[Class::Connections, Class::Endpoints], reason)
        })
    };
    let is_mounted = kind == "Pod" && object.new["spec"].to_string().contains(&format!("metadata.{map}"));
    if is_mounted {
        return unless_found("its containers can read that key");
    }
    // By the convention of Kubernetes, a key without a prefix belongs to the user. Not all operators follow it.
    if !is_descriptive(key) && (key.contains('/') || is_custom(&object.new)) {
        return unless_found("a controller may act on that key");
    }
    let is_ownership =
        key.starts_with("meta.helm.sh/") || (key == "app.kubernetes.io/managed-by" && field.old == "Helm");
    if is_ownership && !is_template && !field.old.is_null() {
        return unless_found("Helm recognizes its objects by that key");
    }
    let is_version = key.ends_with("chart") || key.ends_with("version");
    if map == "labels" && ["ConfigMap", "Secret"].contains(&kind) && !field.old.is_null() && !is_version {
        return unless_found("a program may find it by that label");
    }
    if map == "annotations" {
        return Some(Ruling::Inert("these annotations only describe it"));
    }
    let labels = [&object.old, &object.new]
        .map(|version| &place.iter().fold(version, |at, key| &at[key.as_str()])["metadata"]["labels"]);
    let Selectors { of_any_kind, of_selected_kinds } = selectors();
    let built_in = if is_template || SELECTED.contains(&kind) { &of_selected_kinds[..] } else { &[] };
    match of_any_kind.iter().chain(built_in).any(|selector| tells_apart(selector, key, labels)) {
        true => unless_found("a selector depends on that label"),
        false => Some(Ruling::Inert("no selector depends on these labels")),
    }
}

#[cfg(test)]
mod tests {
    use sharing::Filter;

    use super::*;

    #[test]
    fn a_key_is_harmless_if_it_only_describes_and_nothing_selects_by_it() {
        let mut selectors = Selectors::default();
        collect(
            "spec",
            &json!({"monitorSelector": {"matchLabels": {"release": "a"}}, "rules": [{"selector": "tier=a"}]}),
            &mut selectors.of_any_kind,
        );
        collect("spec", &json!({"selector": {"app": "a"}}), &mut selectors.of_selected_kinds);
        for (kind, map, key, old, is_inert) in [
            ("Service", "labels", "helm.sh/chart", "a", true),
            ("Service", "labels", "release", "a", false),
            ("Service", "labels", "release", "c", true),
            ("Service", "labels", "tier", "c", false),
            ("Service", "labels", "app", "a", true),
            ("ConfigMap", "labels", "dashboard", "a", false),
            ("Pod", "labels", "app", "a", false),
            ("Service", "annotations", "release", "a", true),
            ("Service", "annotations", "meta.helm.sh/release-name", "a", false),
            ("Service", "labels", "app.kubernetes.io/managed-by", "Helm", false),
            ("Service", "annotations", "metallb.io/address-pool", "a", false),
        ] {
            let [old, new] = [old, "b"]
                .map(|value| json!({"apiVersion": "v1", "kind": kind, "metadata": {map: {key: value}}}));
            let fields = crate::fields::of_object(&Filter::new(""), &old, &new);
            let ruling = judge(&Versions { key: "", last: new.clone(), old, new }, &fields[0], || &selectors);
            assert_eq!(matches!(ruling, Some(Ruling::Inert(_))), is_inert, "{kind} {map} {key}");
        }
    }
}
