//! Merges the v2 documents of aggregated API servers into the local one, by kube-aggregator's rules: from each
//! document, the paths of its group-version and the definitions that they need. Existing paths take precedence. A
//! definition is renamed if its name is used for a different one.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest, Sha256};

use super::definitions::Definitions;
use super::{Served, Version};
use api::json::{Map, Value};

const DEFINITION: &str = "#/definitions/";
const PARAMETER: &str = "#/parameters/";

/// Paths and definitions from other API servers.
#[derive(Clone, Debug, Default)]
pub struct Foreign {
    pub(super) paths: BTreeMap<String, Value>,
    pub(super) definitions: BTreeMap<String, Value>,
}

impl Foreign {
    /// Merges documents, the one with the highest priority first. Each has the prefix of the paths to include
    /// (`/apis/GROUP/VERSION/`).
    pub fn of(served: &[Served], documents: &[(String, &Value)]) -> Self {
        let all: Vec<&Served> = served.iter().collect();
        let mut known: BTreeMap<String, [u8; 32]> = BTreeMap::new();
        Definitions::of(&all).each(Version::V2, &mut |name, schema| {
            known.insert(name.to_owned(), digest(schema));
        });
        let mut foreign = Self::default();
        for (prefix, document) in documents {
            foreign.add(prefix, document, &mut known);
        }
        foreign
    }

    fn add(&mut self, prefix: &str, document: &Value, known: &mut BTreeMap<String, [u8; 32]>) {
        let none = Map::new();
        let members = |name: &str| document[name].as_object().unwrap_or(&none);
        let definitions = members("definitions");
        let parameters = members("parameters");
        let taken = members("paths").iter().filter(|(path, item)| {
            path.starts_with(prefix) && item.is_object() && !self.paths.contains_key(*path)
        });
        let mut paths: Vec<(String, Value)> = taken.map(|(p, item)| (p.clone(), item.clone())).collect();
        let mut needed = BTreeSet::new();
        for (_, item) in &mut paths {
            inline_parameters(item, parameters);
            references(item, &mut needed);
        }
        let mut names = BTreeMap::new();
        let mut new = Vec::new();
        for name in closed(needed, definitions) {
            let schema = &definitions[&name];
            let (chosen, is_new) = choose(&name, digest(schema), known);
            if is_new {
                new.push((chosen.clone(), schema.clone()));
            }
            names.insert(name, chosen);
        }
        for (name, mut schema) in new {
            rename(&mut schema, &names);
            self.definitions.insert(name, schema);
        }
        for (path, mut item) in paths {
            rename(&mut item, &names);
            self.paths.insert(path, item);
        }
    }
}

fn digest(schema: &Value) -> [u8; 32] {
    Sha256::digest(schema.to_string()).into()
}

/// Collects the names of referenced definitions.
fn references(value: &Value, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(members) => {
            if let Some(name) = members.get("$ref").and_then(Value::as_str) {
                found.extend(name.strip_prefix(DEFINITION).map(str::to_owned));
            }
            members.values().for_each(|member| references(member, found));
        }
        Value::Array(list) => list.iter().for_each(|item| references(item, found)),
        _ => {}
    }
}

/// Returns the existing definitions in `open`, and those that they refer to, transitively.
fn closed(mut open: BTreeSet<String>, definitions: &Map) -> BTreeSet<String> {
    let mut closed = BTreeSet::new();
    while let Some(name) = open.pop_first() {
        let Some(schema) = definitions.get(&name) else { continue };
        if closed.insert(name) {
            let mut more = BTreeSet::new();
            references(schema, &mut more);
            open.extend(more.into_iter().filter(|name| !closed.contains(name)));
        }
    }
    closed
}

/// Returns the name for a definition, and whether it must be added: `NAME`, or `NAME_v2`, `NAME_v3` if a different
/// definition has the name.
fn choose(name: &str, digest: [u8; 32], known: &mut BTreeMap<String, [u8; 32]>) -> (String, bool) {
    let mut candidate = name.to_owned();
    let mut number = 1;
    loop {
        match known.get(&candidate) {
            Some(held) if *held == digest => return (candidate, false),
            Some(_) => {
                number += 1;
                candidate = format!("{name}_v{number}");
            }
            None => {
                known.insert(candidate.clone(), digest);
                return (candidate, true);
            }
        }
    }
}

fn rename(value: &mut Value, names: &BTreeMap<String, String>) {
    match value {
        Value::Object(members) => {
            let name = members.get("$ref").and_then(Value::as_str).and_then(|r| r.strip_prefix(DEFINITION));
            if let Some(new) = name.and_then(|name| names.get(name)) {
                let reference = format!("{DEFINITION}{new}");
                members.insert("$ref".to_owned(), reference.into());
            }
            members.values_mut().for_each(|member| rename(member, names));
        }
        Value::Array(list) => list.iter_mut().for_each(|item| rename(item, names)),
        _ => {}
    }
}

/// Replaces references to shared parameters by the parameters.
fn inline_parameters(value: &mut Value, parameters: &Map) {
    match value {
        Value::Object(members) => {
            let name = members.get("$ref").and_then(Value::as_str).and_then(|r| r.strip_prefix(PARAMETER));
            match name.and_then(|name| parameters.get(name)) {
                Some(parameter) => *value = parameter.clone(),
                None => members.values_mut().for_each(|member| inline_parameters(member, parameters)),
            }
        }
        Value::Array(list) => list.iter_mut().for_each(|item| inline_parameters(item, parameters)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    #[test]
    fn merges_needed_definitions_without_overwriting() {
        let first = json!({
            "paths": {
                "/apis/a/v1/things": {"get": {
                    "parameters": [{"$ref": "#/parameters/limit"}],
                    "responses": {"200": {"schema": {"$ref": "#/definitions/Thing"}}},
                }},
                "/apis/a/v2/things": {"get": {}},
                "/apis/a/v1/odd": 7,
            },
            "parameters": {"limit": {"name": "limit", "in": "query"}},
            "definitions": {
                "Thing": {"properties": {"part": {"$ref": "#/definitions/Part"}}},
                "Part": {"properties": {"thing": {"$ref": "#/definitions/Thing"}}},
                "Unused": {},
            },
        });
        let second = json!({
            "paths": {
                "/apis/a/v1/things": {"get": {"description": "later"}},
                "/apis/a/v1/others": {"get": {"schema": {"$ref": "#/definitions/Thing"}}},
                "/apis/a/v1/parts": {"get": {"schema": {"$ref": "#/definitions/Part"}}},
                "/apis/a/v1/lost": {"get": {"schema": {"$ref": "#/definitions/Nowhere"}}},
            },
            "definitions": {
                "Thing": {"type": "string"},
                "Part": {"properties": {"thing": {"$ref": "#/definitions/Thing"}}},
            },
        });
        let prefix = "/apis/a/v1/".to_owned();
        let foreign = Foreign::of(&[], &[(prefix.clone(), &first), (prefix, &second)]);
        let paths: Vec<&str> = foreign.paths.keys().map(String::as_str).collect();
        let of = |name: &str| format!("/apis/a/v1/{name}");
        assert_eq!(paths, [of("lost"), of("others"), of("parts"), of("things")]);
        let get = &foreign.paths["/apis/a/v1/things"]["get"];
        assert_eq!(get["parameters"][0]["name"], "limit");
        let definitions: Vec<&str> = foreign.definitions.keys().map(String::as_str).collect();
        assert_eq!(definitions, ["Part", "Thing", "Thing_v2"]);
        let other = &foreign.paths["/apis/a/v1/others"]["get"]["schema"]["$ref"];
        assert_eq!(other, "#/definitions/Thing_v2");
        for odd in
            [json!(null), json!({"paths": []}), json!({"paths": {"/apis/a/v1/x": {}}, "definitions": 7})]
        {
            Foreign::of(&[], &[("/apis/a/v1/".to_owned(), &odd)]);
        }
    }
}
