//! The entries of a local cluster in a kubeconfig: a cluster, a user and a context of one name. No I/O.
//!
//! An extension of the cluster entry has the data directory, which proves ownership, and the previous current context.

use std::path::Path;

use serde_json::{Value, json};

pub const LISTS: [&str; 3] = ["clusters", "users", "contexts"];
pub const CURRENT: &str = "current-context";
const EXTENSION: &str = "trireme.io/local";
const PREVIOUS: &str = "previous-context";

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Returns the item of a list with this name.
pub fn find<'l>(list: &'l Value, name: &str) -> Option<&'l Value> {
    items(list).iter().find(|item| item["name"] == name)
}

fn extension<'c>(config: &'c Value, cluster: &str, field: &str) -> Option<&'c str> {
    find(&find(&config["clusters"], cluster)?["cluster"]["extensions"], EXTENSION)?["extension"][field]
        .as_str()
}

/// Returns the data directory of the local cluster that owns the entries of this name.
pub fn owner<'c>(config: &'c Value, name: &str) -> Option<&'c Path> {
    extension(config, name, "directory").map(Path::new)
}

/// Returns whether entries of this name exist that were not written for a local cluster.
pub fn is_foreign(config: &Value, name: &str) -> bool {
    match owner(config, name) {
        Some(_) => find(&config["contexts"], name).is_some_and(|entry| entry["context"]["cluster"] != name),
        None => LISTS.iter().any(|list| find(&config[*list], name).is_some()),
    }
}

/// Adds the entries, or updates their address and credentials from the kubeconfig `admin`. Other fields stay.
pub fn add(config: &mut Value, name: &str, root: &Path, admin: &Value) {
    merge(&mut config["users"], name, "user", &admin["users"][0]["user"]);
    if find(&config["contexts"], name).is_none() {
        merge(&mut config["contexts"], name, "context", &json!({"cluster": name, "user": name}));
    }
    merge(&mut config["clusters"], name, "cluster", &admin["clusters"][0]["cluster"]);
    set_extension(config, name, "directory", &root.to_string_lossy());
}

/// Adds a second context for the entries of `name`. Returns false if another cluster has a context of that name.
pub fn add_alias(config: &mut Value, name: &str, alias: &str) -> bool {
    if let Some(existing) = find(&config["contexts"], alias) {
        return existing["context"]["cluster"] == name;
    }
    merge(&mut config["contexts"], alias, "context", &json!({"cluster": name, "user": name}));
    true
}

/// Makes an added context the current one.
pub fn select(config: &mut Value, name: &str) {
    let previous = config[CURRENT].as_str().unwrap_or_default().to_owned();
    if previous != name {
        pass_on_previous(config, name);
        set_extension(config, name, PREVIOUS, &previous);
        config[CURRENT] = name.into();
    }
}

/// Removes the entries of the cluster in `root`, with its renamed contexts. If one is the current context, returns the previous
/// one, which replaces it only if it is that of a local cluster.
pub fn remove(config: &mut Value, root: &Path) -> Option<String> {
    let mut replaced = None;
    for name in cluster_names(config) {
        let name = name.as_str();
        if owner(config, name) != Some(root) {
            continue;
        }
        let previous = pass_on_previous(config, name);
        let is_own = |entry: &Value| entry["context"]["cluster"] == name && entry["context"]["user"] == name;
        if config[CURRENT].as_str().and_then(|current| find(&config["contexts"], current)).is_some_and(is_own)
        {
            let cluster =
                find(&config["contexts"], &previous).and_then(|entry| entry["context"]["cluster"].as_str());
            let is_local =
                cluster.and_then(|cluster| owner(config, cluster)).is_some_and(|other| other != root);
            config[CURRENT] = if is_local { previous.as_str() } else { "" }.into();
            replaced = Some(previous);
        }
        for list in LISTS {
            if let Some(entries) = config[list].as_array_mut() {
                entries
                    .retain(|entry| if list == "contexts" { !is_own(entry) } else { entry["name"] != name });
            }
        }
    }
    replaced
}

/// Takes `name` out of the chain of previous contexts, and returns its own previous context.
fn pass_on_previous(config: &mut Value, name: &str) -> String {
    let previous = extension(config, name, PREVIOUS).unwrap_or_default().to_owned();
    for other in cluster_names(config) {
        if extension(config, &other, PREVIOUS) == Some(name) {
            set_extension(config, &other, PREVIOUS, &previous);
        }
    }
    previous
}

fn cluster_names(config: &Value) -> Vec<String> {
    items(&config["clusters"]).iter().filter_map(|entry| entry["name"].as_str()).map(str::to_owned).collect()
}

fn set_extension(config: &mut Value, name: &str, field: &str, value: &str) {
    let cluster = merge(&mut config["clusters"], name, "cluster", &Value::Null);
    merge(&mut cluster["extensions"], EXTENSION, "extension", &json!({field: value}));
}

/// Sets fields of the object `key` in the named item of a list, which is added if necessary. Returns that object.
fn merge<'l>(list: &'l mut Value, name: &str, key: &str, fields: &Value) -> &'l mut Value {
    let mut all = items(list).to_vec();
    let index = all.iter().position(|item| item["name"] == name).unwrap_or(all.len());
    if index == all.len() {
        all.push(json!({"name": name}));
    }
    let mut object = all[index][key].as_object().cloned().unwrap_or_default();
    object.extend(fields.as_object().cloned().unwrap_or_default());
    all[index][key] = Value::Object(object);
    *list = Value::Array(all);
    &mut list[index][key]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn foreign() -> Value {
        json!({
            "current-context": "work", "future": [1],
            "clusters": [{"name": "work", "cluster": {"future": true}}], "users": [{"name": "ada"}],
            "contexts": [{"name": "work", "context": {"cluster": "work", "user": "ada"}}],
        })
    }

    fn up(config: &mut Value, name: &str, server: &str) {
        add(config, name, Path::new(name), &json!({"clusters": [{"cluster": {"server": server}}]}));
        select(config, name);
    }

    #[test]
    fn a_second_context_never_replaces_that_of_another_cluster_and_ends_with_its_own() {
        let mut config = json!({"contexts": [{"name": "kind-real", "context": {"cluster": "kind-real"}}]});
        let before = config["contexts"].clone();
        add(&mut config, "own", Path::new("/own"), &Value::Null);
        assert_eq!(
            ["kind-real", "kind-own", "kind-own"].map(|alias| add_alias(&mut config, "own", alias)),
            [false, true, true]
        );
        assert_eq!(find(&config["contexts"], "kind-own").unwrap()["context"]["cluster"], "own");
        remove(&mut config, Path::new("/own"));
        assert_eq!(config["contexts"], before);
    }

    #[test]
    fn removals_in_any_order_restore_the_entries_and_select_only_local_clusters() {
        for [first, second] in [["a", "b"], ["b", "a"]] {
            let mut config = foreign();
            for name in ["a", "b", "a", "a"] {
                up(&mut config, name, "s");
            }
            remove(&mut config, Path::new(first));
            assert_eq!(config[CURRENT], second);
            assert_eq!(remove(&mut config, Path::new(second)).as_deref(), Some("work"));
            assert_eq!(config[CURRENT], "");
            config[CURRENT] = "work".into();
            assert_eq!(config, foreign());
        }
    }

    #[test]
    fn only_own_entries_and_fields_change() {
        let mut config = foreign();
        up(&mut config, "a", "old");
        config["contexts"][1]["context"]["namespace"] = "shop".into();
        up(&mut config, "a", "new");
        remove(&mut config, Path::new("a copy"));
        assert_eq!(config["contexts"][1]["context"]["namespace"], "shop");
        assert_eq!(config["clusters"][1]["cluster"]["server"], "new");
        assert_eq!(
            ["work", "ada", "a", "b"].map(|name| is_foreign(&config, name)),
            [true, true, false, false]
        );
        config["contexts"][1]["context"]["cluster"] = "work".into();
        assert!(is_foreign(&config, "a"));
    }
}
