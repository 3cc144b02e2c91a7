//! The table of requests and of kube-apiserver's responses, `tests/reference/responses.jsonl.gz`.
//!
//! Each line is JSON. An object starts a group: `url` of a collection, and a valid `object` for it. The arrays after it are
//! rows: `[verb, pointer, value, response]`. A row sets one field of the object and creates it, or, with another verb than
//! `create`, sets the field of the stored object or of its subresource of that name.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};

use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/reference/responses.jsonl.gz");

#[derive(Deserialize, Serialize)]
pub struct Group {
    pub url: String,
    pub object: Value,
    /// The response to the creation of the object; null if ours differs on purpose.
    pub response: Value,
    #[serde(skip)]
    pub rows: Vec<Row>,
}

#[derive(Deserialize)]
pub struct Row {
    pub verb: String,
    pub pointer: String,
    pub value: Value,
    /// The changed [`leaves`] of the returned object, or else the status code and the fields and reasons of the causes.
    pub response: Value,
}

impl Row {
    pub fn patch(&self) -> Value {
        json!([{"op": "add", "path": self.pointer, "value": self.value}])
    }

    pub fn apply_to(&self, object: &Value) -> Value {
        api::writes::patch::json(&object.clone().into(), self.patch().to_string().as_bytes()).unwrap().into()
    }
}

pub fn read() -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for line in BufReader::new(GzDecoder::new(std::fs::File::open(FILE).unwrap())).lines().map(Result::unwrap)
    {
        match line.starts_with('{') {
            true => groups.push(serde_json::from_str(&line).unwrap()),
            false => groups.last_mut().unwrap().rows.push(serde_json::from_str(&line).unwrap()),
        }
    }
    groups
}

pub fn write(groups: &[Group]) {
    let mut file = GzEncoder::new(std::fs::File::create(FILE).unwrap(), Compression::best());
    for group in groups {
        writeln!(file, "{}", json!(group)).unwrap();
        for row in &group.rows {
            writeln!(file, "{}", json!([row.verb, row.pointer, row.value, row.response])).unwrap();
        }
    }
    file.finish().unwrap();
}

pub type Leaves = BTreeMap<String, Value>;

/// Fields whose values differ between two requests.
const GENERATED: &str = "uid resourceVersion creationTimestamp managedFields nodePort healthCheckNodePort clusterIP \
    clusterIPs controller-uid batch.kubernetes.io/controller-uid timeAdded lastTransitionTime lastPhaseTransitionTime";

/// Returns the scalars and empty collections of an object by their paths.
pub fn leaves(object: &Value) -> Leaves {
    fn collect(value: &Value, path: String, found: &mut Leaves) {
        match value {
            Value::Object(fields) if !fields.is_empty() => {
                for (key, field) in
                    fields.iter().filter(|(key, _)| GENERATED.split(' ').all(|name| name != *key))
                {
                    collect(field, format!("{path}/{key}"), found);
                }
            }
            Value::Array(items) if !items.is_empty() => {
                items.iter().enumerate().for_each(|(i, item)| collect(item, format!("{path}/{i}"), found));
            }
            _ => drop(found.insert(path, value.clone())),
        }
    }
    let mut found = Leaves::new();
    collect(object, String::new(), &mut found);
    found
}

/// Returns a response in the form of the table. `before` is what the unchanged object gives.
pub fn summary((code, body): &(u16, Value), before: &Leaves) -> Value {
    if *code < 300 {
        let after = leaves(body);
        let absent = json!("(absent)");
        let changed = after.keys().chain(before.keys()).filter(|path| after.get(*path) != before.get(*path));
        return changed.map(|path| (path, after.get(path).unwrap_or(&absent).clone())).collect();
    }
    let cause = |cause: &Value| {
        let text = |field: &str| cause[field].as_str().unwrap_or_default().to_owned();
        format!("{} {}", text("field"), text("reason").trim_start_matches("FieldValue"))
    };
    let causes = body["details"]["causes"].as_array().into_iter().flatten();
    let causes: std::collections::BTreeSet<String> = causes.map(cause).collect();
    [json!(code)].into_iter().chain(causes.into_iter().map(Value::from)).collect()
}
