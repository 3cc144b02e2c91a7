//! Types of the values in a schema, for the type checker of CEL.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::builtin::object_meta;
use super::formats::Format;
use super::tree::{Schema, Type as JsonType};
use crate::cel::{Fields, ObjectType, Type, escape};

impl ObjectType for Schema {
    fn name(&self) -> &str {
        if self.name.is_empty() { "object" } else { self.name }
    }

    fn field(&self, name: &str) -> Option<Type> {
        let field = self.properties.iter().find(|field| escape(&field.name) == name)?;
        Some(value_type(field.link.get()))
    }
}

/// Returns the type of a whole object, which always has apiVersion, kind and metadata.
pub(super) fn object_type(schema: &Arc<Schema>) -> Type {
    let Type::Object(_) = value_type(schema) else { return value_type(schema) };
    let fields = schema.properties.iter();
    let mut fields: BTreeMap<String, Type> =
        fields.map(|field| (escape(&field.name), value_type(field.link.get()))).collect();
    fields.entry("apiVersion".into()).or_insert(Type::String);
    fields.entry("kind".into()).or_insert(Type::String);
    fields.insert("metadata".into(), value_type(object_meta().get()));
    Type::Object(Arc::new(Fields { name: "object", fields }))
}

/// Returns the type of a schema's values. Untyped values, and numbers that may be strings, are `dyn`.
fn value_type(schema: &Arc<Schema>) -> Type {
    if schema.embedded && schema.properties.is_empty() {
        return Type::Dyn;
    }
    match schema.kind {
        JsonType::Any | JsonType::IntOrString => Type::Dyn,
        JsonType::String | JsonType::Quantity => match schema.validations.as_ref().and_then(|v| v.format) {
            Some(Format::DateTime | Format::Date) => Type::Timestamp,
            Some(Format::Duration) => Type::Duration,
            Some(Format::Byte) => Type::Bytes,
            _ => Type::String,
        },
        JsonType::Bytes => Type::Bytes,
        JsonType::Int32 | JsonType::Int64 => Type::Int,
        JsonType::Number => Type::Double,
        JsonType::Boolean => Type::Bool,
        JsonType::Time | JsonType::MicroTime => Type::Timestamp,
        JsonType::Array => Type::list(schema.item().map_or(Type::Dyn, value_type)),
        JsonType::Object => match &schema.additional {
            Some(values) if schema.properties.is_empty() => Type::map(value_type(values.get())),
            None if schema.properties.is_empty() => Type::Dyn,
            _ => Type::Object(schema.clone()),
        },
    }
}
