//! Names the fields in which two pod templates differ. Pure.

use std::collections::BTreeSet;

use api::json::{Value, json};
use sharing::Filter;

/// Number of fields that are named.
const MAX_FIELDS: usize = 4;
/// Number of characters up to which a value is shown.
const MAX_VALUE: usize = 60;

/// A value, and its shareable version.
#[derive(Clone, Copy)]
struct Part<'a> {
    value: &'a Value,
    shareable: &'a Value,
}

impl<'a> Part<'a> {
    fn member(self, key: &str) -> Self {
        Self { value: &self.value[key], shareable: &self.shareable[key] }
    }

    fn keys(self) -> impl Iterator<Item = &'a str> {
        self.shareable.as_object().into_iter().flatten().map(|(key, _)| key.as_str())
    }

    fn items(self) -> impl Iterator<Item = Self> {
        let [values, shareable] =
            [self.value, self.shareable].map(|list| list.as_array().into_iter().flatten());
        values.zip(shareable).map(|(value, shareable)| Self { value, shareable })
    }

    /// Returns the text of a short value, unless it is hidden.
    fn shown(self) -> Option<String> {
        let text = match self.value {
            Value::Null => "none".to_owned(),
            Value::Array(_) | Value::Object(_) => return None,
            value => value.as_str().map_or_else(|| value.to_string(), str::to_owned),
        };
        (self.value == self.shareable && text.len() <= MAX_VALUE).then_some(text)
    }
}

/// Returns the differences of two templates or pods. Those of the spec come first: a chart changes its labels with each version.
pub fn differences(filter: &Filter, old: &Value, new: &Value) -> String {
    let shareable = [old, new].map(|pod| {
        filter.object(
            &json!({"apiVersion": "v1", "kind": "Pod", "metadata": pod["metadata"], "spec": pod["spec"]}),
        )
    });
    let pods = [Part { value: old, shareable: &shareable[0] }, Part { value: new, shareable: &shareable[1] }];
    let mut found = Vec::new();
    compare("", pods.map(|pod| pod.member("spec")), &mut found);
    for field in ["annotations", "labels"] {
        compare(field, pods.map(|pod| pod.member("metadata").member(field)), &mut found);
    }
    let more = found.len().saturating_sub(MAX_FIELDS);
    found.truncate(MAX_FIELDS);
    found.extend((more > 0).then(|| format!("and {more} more")));
    found.join(", ")
}

fn compare(path: &str, parts @ [old, new]: [Part<'_>; 2], found: &mut Vec<String>) {
    if old.value == new.value {
        return;
    }
    let count = found.len();
    for key in BTreeSet::from_iter(old.keys().chain(new.keys())) {
        let path = if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
        compare(&path, parts.map(|part| part.member(key)), found);
    }
    for name in names_in(parts).unwrap_or_default() {
        match parts.map(|list| list.items().find(|item| item.value["name"] == name)) {
            [Some(old), Some(new)] => compare(&format!("{path}[{name}]"), [old, new], found),
            [_, new] => {
                found.push(format!("{path}[{name}] {}", if new.is_some() { "added" } else { "removed" }))
            }
        }
    }
    if found.len() == count {
        found.push(match (old.shown(), new.shown()) {
            (Some(old), Some(new)) => format!("{path}: {old} -> {new}"),
            _ => format!("{path} changed"),
        });
    }
}

/// Returns the names in two lists, if all their items have one that may be shown.
fn names_in<'a>(lists: [Part<'a>; 2]) -> Option<BTreeSet<&'a str>> {
    let names = lists.into_iter().flat_map(Part::items).map(|item| item.member("name"));
    names.map(|name| if name.value == name.shareable { name.value.as_str() } else { None }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_named_and_credentials_are_not_shown() {
        let template = |container: Value| json!({"spec": {"containers": [container]}});
        let old = template(
            json!({"name": "web", "image": "web:1", "env": [{"name": "A", "value": "x"}, {"name": "B"}]}),
        );
        for (field, value, expected) in [
            ("image", json!("web:2"), "containers[web].image: web:1 -> web:2"),
            ("name", json!("app"), "containers[app] added, containers[web] removed"),
            ("resources", json!({"limits": {"cpu": "1"}}), "containers[web].resources.limits.cpu: none -> 1"),
            ("workingDir", json!("/hunter2"), "containers[web].workingDir changed"),
            ("image", json!("jane:hunter2@host/web"), "containers[web].image changed"),
            ("args", json!(["--password=x"]), "containers[web].args changed"),
            (
                "env",
                json!([{"name": "A", "value": "y"}, {"name": "B"}]),
                "containers[web].env[A].value changed",
            ),
            ("env", json!([{"name": "B"}, {"name": "A", "value": "x"}]), "containers[web].env changed"),
        ] {
            let mut new = old.clone();
            new["spec"]["containers"][0][field] = value;
            assert_eq!(differences(&Filter::new(""), &old, &new), expected);
        }
    }
}
