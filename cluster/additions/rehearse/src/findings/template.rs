//! Names the fields in which two pod templates differ. Pure.

use std::collections::BTreeSet;

use api::json::Value;

/// Number of fields that are named.
const MAX_FIELDS: usize = 4;
/// Number of characters up to which a value is shown.
const MAX_VALUE: usize = 60;
/// Fields whose values may be credentials. A report may become public in a pull request.
const HIDDEN: [&str; 4] = ["env", "args", "command", "httpHeaders"];

/// Returns the differences of two templates or pods. Those of the spec come first: a chart changes its labels with each version.
pub fn differences(old: &Value, new: &Value) -> String {
    let mut found = Vec::new();
    compare("", &old["spec"], &new["spec"], true, &mut found);
    for field in ["annotations", "labels"] {
        compare(field, &old["metadata"][field], &new["metadata"][field], true, &mut found);
    }
    let more = found.len().saturating_sub(MAX_FIELDS);
    found.truncate(MAX_FIELDS);
    found.extend((more > 0).then(|| format!("and {more} more")));
    found.join(", ")
}

fn compare(path: &str, old: &Value, new: &Value, shows_values: bool, found: &mut Vec<String>) {
    if old == new {
        return;
    }
    let count = found.len();
    if old.is_object() || new.is_object() {
        let keys = [old, new].into_iter().flat_map(|object| object.as_object().into_iter().flatten());
        for key in BTreeSet::from_iter(keys.map(|(key, _)| key.as_str())) {
            let path = if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
            compare(&path, &old[key], &new[key], shows_values && !HIDDEN.contains(&key), found);
        }
    } else if let Some(names) = names_in([old, new]) {
        for name in names {
            let [old, new] = [old, new]
                .map(|list| list.as_array().into_iter().flatten().find(|item| item["name"] == name));
            match (old, new) {
                (Some(old), Some(new)) => compare(&format!("{path}[{name}]"), old, new, shows_values, found),
                (_, new) => {
                    found.push(format!("{path}[{name}] {}", if new.is_some() { "added" } else { "removed" }))
                }
            }
        }
    }
    if found.len() == count {
        found.push(match (shown(old), shown(new)) {
            (Some(old), Some(new)) if shows_values => format!("{path}: {old} -> {new}"),
            _ => format!("{path} changed"),
        });
    }
}

/// Returns the names in two lists, if all their items have one.
fn names_in(lists: [&Value; 2]) -> Option<BTreeSet<&str>> {
    lists
        .into_iter()
        .flat_map(|list| list.as_array().into_iter().flatten())
        .map(|item| item["name"].as_str())
        .collect()
}

fn shown(value: &Value) -> Option<String> {
    let text = match value {
        Value::Null => "none".to_owned(),
        Value::Array(_) | Value::Object(_) => return None,
        _ => value.as_str().map_or_else(|| value.to_string(), str::to_owned),
    };
    (text.len() <= MAX_VALUE).then_some(text)
}

#[cfg(test)]
mod tests {
    use api::json::json;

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
            assert_eq!(differences(&old, &new), expected);
        }
    }
}
