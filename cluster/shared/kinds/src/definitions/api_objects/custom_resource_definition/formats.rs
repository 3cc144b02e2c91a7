//! Warnings about formats in a schema that Kubernetes ignores.

use std::collections::BTreeSet;

use super::versions::SCHEMA;
use api::json::{Value, get, items, members, text};

/// Formats of strings, without their dashes.
const OF_STRINGS: &str = "bsonobjectid byte cidr creditcard date datetime duration email hexcolor hostname ipv4 ipv6 isbn isbn10 \
    isbn13 k8slongname k8sshortname mac password rgbcolor ssn uri uuid uuid3 uuid4 uuid5";

/// Returns a warning for each unrecognized format that the definition has and `old` did not.
pub(super) fn warnings(definition: &Value, old: Option<&Value>) -> Vec<String> {
    let known = old.map(unrecognized).unwrap_or_default();
    unrecognized(definition)
        .difference(&known)
        .map(|format| format!("unrecognized format {format:?}"))
        .collect()
}

fn unrecognized(definition: &Value) -> BTreeSet<&str> {
    let mut found = BTreeSet::new();
    let mut pending: Vec<&Value> =
        items(definition, "spec.versions").iter().map(|version| get(version, SCHEMA)).collect();
    while let Some(node) = pending.pop() {
        let format = text(node, "format");
        if !format.is_empty() && !is_recognized(text(node, "type"), format) {
            found.insert(format);
        }
        let single = ["items", "additionalProperties", "not"].map(|field| get(node, field));
        pending.extend(single.into_iter().filter(|nested| nested.is_object()));
        pending.extend(["allOf", "anyOf", "oneOf"].into_iter().flat_map(|list| items(node, list)));
        pending.extend(members(node, "properties").map(|(_, nested)| nested));
    }
    found
}

fn is_recognized(kind: &str, format: &str) -> bool {
    match kind {
        "" | "string" => {
            let normalized = format.replace('-', "");
            OF_STRINGS.split(' ').any(|known| known == normalized)
        }
        "integer" => matches!(format, "int32" | "int64"),
        "number" => matches!(format, "float" | "double"),
        _ => false,
    }
}
