//! Server-side tables (`meta.k8s.io/v1` Table).

use jiff::Timestamp;

use crate::json;
use crate::json::{ObjectWriter, Value, get, json, reader};
use crate::resource::Resource;
use crate::resource::columns::Column;

/// The `includeObject` query parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum IncludeObject {
    None,
    #[default]
    Metadata,
    Object,
}

impl IncludeObject {
    /// Parses the query parameter; empty means the default.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "" | "Metadata" => Some(Self::Metadata),
            "None" => Some(Self::None),
            "Object" => Some(Self::Object),
            _ => None,
        }
    }
}

/// Returns a Table of `objects` (in the served version) with the metadata `list_meta`. `headers` is false for the
/// second and later events of a watch.
pub fn table(
    resource: &Resource,
    objects: &[Value],
    list_meta: Value,
    include: IncludeObject,
    headers: bool,
    now: Timestamp,
) -> Value {
    let mut table = empty(resource, list_meta, headers);
    table["rows"] = objects.iter().map(|object| row(resource, object, include, now)).collect();
    table
}

/// Returns a Table without rows.
pub fn empty(resource: &Resource, list_meta: Value, headers: bool) -> Value {
    let columns: Option<Vec<Value>> = headers.then(|| resource.columns.iter().map(column_value).collect());
    json!({
        "kind": "Table",
        "apiVersion": "meta.k8s.io/v1",
        "metadata": list_meta,
        "columnDefinitions": columns,
    })
}

/// Returns the table row of an object (in the served version).
pub fn row(resource: &Resource, object: &Value, include: IncludeObject, now: Timestamp) -> Value {
    let mut row = row_of(resource, object, now);
    row["object"] = match include {
        IncludeObject::None => Value::Null,
        IncludeObject::Metadata => partial_metadata(object),
        IncludeObject::Object => object.clone(),
    };
    row
}

/// Like [`row`], from JSON to JSON. Only the fields of the cells are parsed. `version` is that of PartialObjectMetadata.
/// Returns `None` if the JSON is invalid.
pub fn write_row(
    out: &mut Vec<u8>,
    resource: &Resource,
    json: &[u8],
    (include, version): (IncludeObject, &str),
    now: Timestamp,
) -> Option<()> {
    let object = crate::json::parse_lazily(json)?;
    let mut row = ObjectWriter::new(out);
    json::write_array(row.key("cells"), &resource.strategy.row(resource, &object, now), json::write);
    let conditions = resource.strategy.row_conditions(&object);
    if !conditions.is_null() {
        json::write(row.key("conditions"), &conditions);
    }
    match include {
        IncludeObject::None => row.key("object").extend_from_slice(b"null"),
        IncludeObject::Metadata => {
            write_metadata(row.key("object"), version, |out| json::write(out, &object["metadata"]))
        }
        IncludeObject::Object => row.key("object").extend_from_slice(json),
    }
    row.end();
    Some(())
}

/// Like [`partial_metadata`], from JSON to JSON without parsing it. Returns `None` if the JSON is invalid.
pub fn write_partial_metadata(out: &mut Vec<u8>, json: &[u8], version: &str) -> Option<()> {
    let metadata = reader::find_member(std::str::from_utf8(json).ok()?, "metadata").ok()??;
    write_metadata(out, version, |out| out.extend_from_slice(metadata.as_bytes()));
    Some(())
}

fn write_metadata(out: &mut Vec<u8>, version: &str, write: impl FnOnce(&mut Vec<u8>)) {
    let mut object = ObjectWriter::new(out);
    object.string("apiVersion", version);
    object.string("kind", "PartialObjectMetadata");
    write(object.key("metadata"));
    object.end();
}

fn row_of(resource: &Resource, object: &Value, now: Timestamp) -> Value {
    let cells = resource.strategy.row(resource, object, now);
    match resource.strategy.row_conditions(object) {
        Value::Null => json!({"cells": cells}),
        conditions => json!({"cells": cells, "conditions": conditions}),
    }
}

fn column_value(column: &Column) -> Value {
    json!({
        "name": column.name,
        "type": column.kind,
        "format": column.format,
        "description": column.description,
        "priority": column.priority,
    })
}

/// Returns the PartialObjectMetadata of an object.
pub fn partial_metadata(object: &Value) -> Value {
    json!({
        "kind": "PartialObjectMetadata",
        "apiVersion": "meta.k8s.io/v1",
        "metadata": get(object, "metadata"),
    })
}
