//! Finds the ConfigMap, Secret or key whose absence keeps a pod from starting. Pure.

use api::json::{Value, flag, items, text};

use crate::objects::{SourceKind, containers};
use crate::obstacle::Obstacle;

/// Result of looking up a ConfigMap or Secret.
pub enum Source {
    Missing,
    Found(Value),
    /// It may exist, with any keys.
    Unknown,
}

/// A use of a ConfigMap or Secret.
struct Reference<'a> {
    kind: SourceKind,
    /// The object with `optional`, and with `key` or `items`.
    selector: &'a Value,
    name: &'a str,
}

/// Returns the first missing source or key. `find` gets a kind and a name.
pub fn obstacle(spec: &Value, find: impl Fn(SourceKind, &str) -> Source) -> Option<Obstacle> {
    let required =
        references(spec).into_iter().filter(|used| !used.name.is_empty() && !flag(used.selector, "optional"));
    required.into_iter().find_map(|Reference { kind, selector, name }| match find(kind, name) {
        Source::Unknown => None,
        Source::Missing => Some(Obstacle::MissingSource { kind, name: name.to_owned() }),
        Source::Found(source) => {
            let mut keys =
                items(selector, "items").iter().chain([selector]).filter_map(|item| item["key"].as_str());
            let missing = keys
                .find(|key| source["data"].get(*key).is_none() && source["binaryData"].get(*key).is_none())?;
            Some(Obstacle::MissingKey { kind, name: name.to_owned(), key: missing.to_owned() })
        }
    })
}

fn references(spec: &Value) -> Vec<Reference<'_>> {
    let mut found = Vec::new();
    let mut add =
        |kind, selector, field| found.push(Reference { kind, selector, name: text(selector, field) });
    // A node prepares no volume that is not mounted.
    let is_mounted = |volume: &&Value| {
        containers(spec)
            .flat_map(|container| items(container, "volumeMounts"))
            .any(|mount| mount["name"] == volume["name"])
    };
    for volume in items(spec, "volumes").iter().filter(is_mounted) {
        add(SourceKind::Secret, &volume["secret"], "secretName");
        add(SourceKind::ConfigMap, &volume["configMap"], "name");
        for source in items(volume, "projected.sources") {
            add(SourceKind::Secret, &source["secret"], "name");
            add(SourceKind::ConfigMap, &source["configMap"], "name");
        }
    }
    for container in containers(spec) {
        for source in items(container, "envFrom") {
            add(SourceKind::Secret, &source["secretRef"], "name");
            add(SourceKind::ConfigMap, &source["configMapRef"], "name");
        }
        for variable in items(container, "env") {
            add(SourceKind::Secret, &variable["valueFrom"]["secretKeyRef"], "name");
            add(SourceKind::ConfigMap, &variable["valueFrom"]["configMapKeyRef"], "name");
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    #[test]
    fn only_required_sources_and_keys_hold_up_a_pod() {
        let find = |_, name: &str| match name {
            "there" => Source::Found(json!({"data": {"a": ""}, "binaryData": {"b": ""}})),
            "unknown" => Source::Unknown,
            _ => Source::Missing,
        };
        let variable =
            |selector: Value| json!({"containers": [{"env": [{"valueFrom": {"secretKeyRef": selector}}]}]});
        let volume = |mount: &str, source: Value| json!({"initContainers": [{"volumeMounts": [{"name": mount}]}], "volumes": [{"name": "v", "configMap": source}]});
        for (spec, expected) in [
            (variable(json!({"name": "there", "key": "a"})), None),
            (variable(json!({"name": "there", "key": "c"})), Some("couldn't find key c in Secret there")),
            (variable(json!({"name": "there", "key": "c", "optional": true})), None),
            (variable(json!({"name": "unknown", "key": "c"})), None),
            (variable(json!({"name": "gone", "key": "a"})), Some("secret \"gone\" not found")),
            (volume("v", json!({"name": "gone"})), Some("configmap \"gone\" not found")),
            (volume("other", json!({"name": "gone"})), None),
            (volume("v", json!({"name": "there", "items": [{"key": "b"}]})), None),
            (
                volume("v", json!({"name": "there", "items": [{"key": "c"}]})),
                Some("couldn't find key c in ConfigMap there"),
            ),
        ] {
            assert_eq!(
                obstacle(&spec, find).map(|obstacle| obstacle.to_string()).as_deref(),
                expected,
                "{spec}"
            );
        }
    }
}
