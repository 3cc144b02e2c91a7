//! The schema tree.

use std::fmt;
use std::sync::{Arc, OnceLock};

use super::formats::Format;
use super::pattern::Pattern;
use super::validation_rule::ValidationRule;
use crate::json::Value;

/// The JSON type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Type {
    /// Any value: no type, or `x-kubernetes-preserve-unknown-fields` without one.
    #[default]
    Any,
    Object,
    Array,
    String,
    /// Base64 text.
    Bytes,
    Int32,
    Int64,
    Number,
    Boolean,
    IntOrString,
    /// `resource.Quantity`: a string, or a number that is converted to one.
    Quantity,
    /// RFC 3339 with seconds.
    Time,
    /// RFC 3339 with microseconds.
    MicroTime,
}

/// Identity of a list's items (`x-kubernetes-list-type`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum ListType {
    #[default]
    Atomic,
    Set,
    Map,
}

/// Ownership of an object's fields, separate or as a whole (`x-kubernetes-map-type`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum MapType {
    #[default]
    Granular,
    Atomic,
}

/// `x-kubernetes-patch-strategy`, only used by strategic merge patches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct PatchStrategy {
    pub merge: bool,
    pub retain_keys: bool,
}

/// A node of a schema.
#[derive(Debug, Default)]
pub struct Schema {
    pub kind: Type,
    pub nullable: bool,
    /// Unknown fields are kept (`x-kubernetes-preserve-unknown-fields`, RawExtension).
    pub preserve_unknown: bool,
    /// The value is a whole object with apiVersion, kind and metadata (`x-kubernetes-embedded-resource`).
    pub embedded: bool,
    /// Name of a built-in definition (`io.k8s.api.core.v1.PodSpec`), otherwise empty.
    pub name: &'static str,
    /// Part of the built-in API: null means absent, and empty values are omitted.
    pub builtin: bool,
    /// Sorted by name.
    pub properties: Box<[Field]>,
    /// Schema of a map's values.
    pub additional: Option<Link>,
    pub items: Option<Link>,
    pub required: Box<[Arc<str>]>,
    pub list: ListType,
    pub list_keys: Box<[Arc<str>]>,
    pub map: MapType,
    pub patch: PatchStrategy,
    pub merge_key: Option<Arc<str>>,
    /// Default of a list item or map value. That of a property is in [`Field`].
    pub default: Option<Value>,
    /// Ranges, patterns, enums and CEL rules, which only custom resources have.
    pub validations: Option<Box<ValueValidations>>,
}

/// A named property of an object.
#[derive(Debug)]
pub struct Field {
    pub name: Arc<str>,
    pub link: Link,
    pub default: Option<Default>,
    /// The value that Kubernetes writes for this field of a built-in kind if it is not set.
    pub unset: Option<Value>,
    /// Overrides the map type of the linked schema.
    pub map: Option<MapType>,
    /// Patch strategy of the property, which is separate from that of its type.
    pub patch: PatchStrategy,
    /// A strategic merge patch replaces the object instead of merging.
    pub replace: bool,
    /// Empty values (`""`, `0`, `false`, `[]`, `{}`) are treated as absent.
    pub drop_empty: bool,
}

/// Validations of a custom resource's value besides its type.
#[derive(Debug, Default)]
pub struct ValueValidations {
    pub format: Option<Format>,
    pub values: Vec<Value>,
    pub minimum: Option<Bound>,
    pub maximum: Option<Bound>,
    pub multiple_of: Option<f64>,
    pub min_length: Option<u64>,
    pub max_length: Option<u64>,
    pub pattern: Option<Pattern>,
    pub min_items: Option<u64>,
    pub max_items: Option<u64>,
    pub min_properties: Option<u64>,
    pub max_properties: Option<u64>,
    pub all_of: Vec<Schema>,
    pub any_of: Vec<Schema>,
    pub one_of: Vec<Schema>,
    pub not: Option<Box<Schema>>,
    /// `x-kubernetes-validations`
    pub rules: Vec<ValidationRule>,
}

/// A limit of a range.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Bound {
    pub at: f64,
    pub exclusive: bool,
}

/// Default of a property.
#[derive(Clone, Debug, PartialEq)]
pub enum Default {
    /// A documented default: set if the field is absent.
    Value(Value),
    /// The zero value that Go writes for a field without `omitempty` (`""`, `0`, `false`, `{}`).
    Zero(Value),
}

/// A reference to another node: owned, or a named definition.
#[derive(Clone, Debug)]
pub enum Link {
    Owned(Arc<Schema>),
    Named(&'static Definition),
}

/// A definition of the built-in API, shared by all references.
pub struct Definition {
    pub name: &'static str,
    pub(super) schema: OnceLock<Arc<Schema>>,
}

impl fmt::Debug for Definition {
    /// Prints only the name: definitions may be recursive.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl Definition {
    /// Returns the schema. A definition is complete before links to it are returned: both are created under one lock.
    pub fn get(&self) -> &Arc<Schema> {
        let built = self.schema.get();
        built.expect("a definition is filled in before links to it are handed out")
    }
}

impl Link {
    pub fn get(&self) -> &Arc<Schema> {
        match self {
            Self::Owned(schema) => schema,
            Self::Named(definition) => definition.get(),
        }
    }
}

impl Schema {
    /// Returns the property with this name.
    pub fn field(&self, name: &str) -> Option<&Field> {
        // Most names differ in their first byte, which is compared without a function call.
        let first = |name: &str| name.bytes().next();
        let order =
            |field: &Field| first(&field.name).cmp(&first(name)).then_with(|| (*field.name).cmp(name));
        let at = self.properties.binary_search_by(order);
        at.ok().map(|i| &self.properties[i])
    }

    /// Returns the schema of a property or map value.
    pub fn child(&self, name: &str) -> Option<&Arc<Schema>> {
        match self.field(name) {
            Some(field) => Some(field.link.get()),
            None => self.additional.as_ref().map(Link::get),
        }
    }

    /// Returns whether the object has one owner as a whole, as reached through `field`.
    pub fn is_atomic(&self, field: Option<&Field>) -> bool {
        field.and_then(|f| f.map).unwrap_or(self.map) == MapType::Atomic
    }

    /// Returns whether any content is valid: neither properties nor map values are declared.
    pub fn is_untyped(&self) -> bool {
        self.kind == Type::Any
            || (self.preserve_unknown && self.properties.is_empty() && self.additional.is_none())
    }

    /// Returns the schema of a list's items.
    pub fn item(&self) -> Option<&Arc<Schema>> {
        self.items.as_ref().map(Link::get)
    }

    /// Returns the schema at a path of property names: `schema.at(&["spec", "template"])`.
    pub fn at(&self, path: &[&str]) -> Option<&Schema> {
        path.iter().try_fold(self, |s, name| s.child(name).map(|c| &**c))
    }
}
