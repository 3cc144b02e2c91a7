//! Schemas of the built-in kinds: the type descriptions of k8s-openapi, combined with the markers in `marker_table.rs`.

pub mod kinds;
pub(crate) mod marker_table;
pub mod markers;
mod promoted;

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, OnceLock};

use parking_lot::Mutex;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;

use super::tree::{Default, Definition, Field, Link, MapType, Schema, Type};
use crate::json::{Map, Value};
use kinds::{KINDS, Kind};
use markers::{FieldMarkers, markers};

type Definitions = HashMap<&'static str, &'static Definition>;

/// Definitions built so far. They are never dropped; there are fewer than 600.
static DEFINITIONS: LazyLock<Mutex<Definitions>> = LazyLock::new(Mutex::default);

pub(super) fn lookup(group: &str, version: &str, kind: &str) -> Option<Arc<Schema>> {
    static SLOTS: LazyLock<Vec<OnceLock<Arc<Schema>>>> =
        LazyLock::new(|| KINDS.iter().map(|_| OnceLock::new()).collect());
    let wanted = (group, version, kind);
    let at = KINDS.binary_search_by(|k| (k.group, k.version, k.kind).cmp(&wanted)).ok()?;
    let built = SLOTS[at].get_or_init(|| build(&KINDS[at]));
    Some(built.clone())
}

/// Returns the schema of ObjectMeta.
pub(super) fn object_meta() -> Link {
    lookup("", "v1", "Namespace")
        .and_then(|namespace| namespace.field("metadata").map(|f| f.link.clone()))
        .expect("the namespace has metadata")
}

/// Like [`object_meta`], for callers that keep references to schemas.
pub(crate) fn object_meta_schema() -> Option<&'static Schema> {
    match object_meta() {
        Link::Named(definition) => Some(definition.get()),
        Link::Owned(_) => None,
    }
}

/// Returns a generator that names definitions as Kubernetes does.
pub fn generator() -> SchemaGenerator {
    SchemaSettings::draft2020_12().with(|settings| settings.transforms.clear()).into_generator()
}

fn build(kind: &Kind) -> Arc<Schema> {
    let mut generator = generator();
    (kind.describe)(&mut generator);
    let described = generator.take_definitions(false);
    let mut known = DEFINITIONS.lock();
    let mut fresh = Vec::new();
    for (name, description) in &described {
        if !known.contains_key(name.as_str()) {
            let name: &'static str = Box::leak(name.clone().into_boxed_str());
            let definition = Definition { name, schema: OnceLock::new() };
            let definition: &'static Definition = Box::leak(Box::new(definition));
            known.insert(name, definition);
            fresh.push((definition, description));
        }
    }
    for (definition, description) in fresh {
        let schema = convert_definition(&known, definition.name, &description.clone().into());
        let set = definition.schema.set(Arc::new(schema));
        assert!(set.is_ok(), "{} was built twice", definition.name);
    }
    known[kind.definition].get().clone()
}

fn convert_definition(known: &Definitions, name: &'static str, description: &Value) -> Schema {
    let markers = markers(name);
    let mut schema = match special(name) {
        Some(schema) => schema,
        None => convert(known, description, None, &markers.fields),
    };
    for (member, zero) in crate::protobuf::always_written(name) {
        if let Some(field) = schema.properties.iter_mut().find(|field| &*field.name == member) {
            field.unset = Some(zero);
        }
    }
    schema.name = name;
    schema.builtin = true;
    if markers.atomic {
        schema.map = MapType::Atomic;
    }
    schema
}

/// Returns the schema of definitions whose JSON form differs from their description.
fn special(name: &str) -> Option<Schema> {
    let kind = match name.rsplit('.').next()? {
        "Quantity" => Type::Quantity,
        "IntOrString" => Type::IntOrString,
        "Time" => Type::Time,
        "MicroTime" => Type::MicroTime,
        "RawExtension" | "FieldsV1" => Type::Object,
        "JSON" | "JSONSchemaPropsOrArray" | "JSONSchemaPropsOrBool" | "JSONSchemaPropsOrStringArray" => {
            Type::Any
        }
        _ => return None,
    };
    Some(Schema { kind, preserve_unknown: matches!(kind, Type::Object | Type::Any), ..Schema::default() })
}

fn convert(
    known: &Definitions,
    json: &Value,
    marker: Option<&FieldMarkers>,
    fields: &HashMap<&'static str, FieldMarkers>,
) -> Schema {
    let mut schema = Schema { builtin: true, kind: json_type(json), ..Schema::default() };
    if let Some(properties) = json.get("properties").and_then(Value::as_object) {
        let mut list = convert_properties(known, properties, fields);
        list.sort_by(|a, b| a.name.cmp(&b.name));
        schema.properties = list.into();
    }
    let required = json.get("required").and_then(Value::as_array);
    schema.required =
        required.into_iter().flatten().filter_map(|name| name.as_str().map(Arc::from)).collect();
    schema.additional = json.get("additionalProperties").map(|values| link(known, values, None));
    schema.items = json.get("items").map(|items| link(known, items, None));
    if let Some(marker) = marker {
        schema.list = marker.list.unwrap_or_default();
        schema.list_keys = marker.list_keys.iter().map(|key| Arc::from(*key)).collect();
        schema.map = marker.map.unwrap_or_default();
        schema.patch = marker.patch;
        schema.merge_key = marker.merge_key.map(Arc::from);
    }
    schema
}

fn convert_properties(
    known: &Definitions,
    properties: &Map,
    markers: &HashMap<&'static str, FieldMarkers>,
) -> Vec<Field> {
    let mut fields = Vec::with_capacity(properties.len());
    for (name, json) in properties {
        let marker = markers.get(name.as_str());
        let link = link(known, json, marker);
        // For a reference to a definition that is still being built the type is unknown; such values are objects.
        let owned = match &link {
            Link::Owned(schema) => Some(schema.kind),
            Link::Named(_) => None,
        };
        let collection = match &link {
            Link::Owned(schema) => matches!(schema.kind, Type::Array | Type::Object),
            Link::Named(_) => false,
        };
        fields.push(Field {
            name: Arc::from(name.as_str()),
            default: marker.and_then(|f| default_of(f, owned)),
            unset: None,
            map: marker.and_then(|f| f.map),
            patch: marker.map(|f| f.patch).unwrap_or_default(),
            replace: marker.is_some_and(|f| f.strategy == "replace"),
            drop_empty: marker.and_then(|f| f.drop_empty).unwrap_or(collection),
            link,
        });
    }
    fields
}

fn default_of(marker: &FieldMarkers, kind: Option<Type>) -> Option<Default> {
    match marker.default? {
        // The default equals the value that is omitted.
        "" if marker.drop_empty == Some(true) => None,
        "" => Some(Default::Zero(match kind {
            Some(Type::String | Type::Bytes) => Value::from(""),
            Some(Type::Int32 | Type::Int64) => Value::from(0),
            Some(Type::Number) => Value::from(0.0),
            Some(Type::Boolean) => Value::from(false),
            _ => Value::Object(Map::new()),
        })),
        text => {
            let value = serde_json::from_str(text);
            let value = value.expect("defaults in the table of markers are JSON");
            Some(Default::Value(value))
        }
    }
}

fn link(known: &Definitions, json: &Value, marker: Option<&FieldMarkers>) -> Link {
    match json.get("$ref").and_then(Value::as_str) {
        Some(reference) => {
            let name = reference.rsplit('/').next().unwrap_or(reference);
            Link::Named(known[name])
        }
        None => {
            let kind = json_type(json);
            match SCALARS.iter().find(|scalar| scalar.kind == kind) {
                Some(scalar) => Link::Owned(scalar.clone()),
                None => Link::Owned(Arc::new(convert(known, json, marker, &HashMap::new()))),
            }
        }
    }
}

/// Scalar schemas of built-in kinds differ only in their type, so that fields share them.
static SCALARS: LazyLock<Vec<Arc<Schema>>> = LazyLock::new(|| {
    let kinds =
        [Type::String, Type::Bytes, Type::Time, Type::Int32, Type::Int64, Type::Number, Type::Boolean];
    let plain = |kind| Schema { kind, builtin: true, ..Schema::default() };
    kinds.into_iter().map(|kind| Arc::new(plain(kind))).collect()
});

fn json_type(json: &Value) -> Type {
    let word = |key: &str| json.get(key).and_then(Value::as_str).unwrap_or_default();
    match (word("type"), word("format")) {
        ("object", _) => Type::Object,
        ("array", _) => Type::Array,
        ("string", "byte") => Type::Bytes,
        ("string", "date-time") => Type::Time,
        ("string", _) => Type::String,
        ("integer", "int32") => Type::Int32,
        ("integer", _) => Type::Int64,
        ("number", _) => Type::Number,
        ("boolean", _) => Type::Boolean,
        _ => Type::Any,
    }
}
