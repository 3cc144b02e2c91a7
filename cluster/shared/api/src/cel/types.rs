//! Types of CEL expressions.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use super::names::{escape, is_reserved};

/// A type of CEL.
#[derive(Clone, Debug)]
pub enum Type {
    /// Only known at evaluation time.
    Dyn,
    /// Not inferred yet: the item type of an empty list.
    Free,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    Duration,
    Timestamp,
    /// The type of types.
    Type,
    List(Arc<Type>),
    Map(Arc<Type>, Arc<Type>),
    Optional(Arc<Type>),
    Object(Arc<dyn ObjectType>),
    /// A type without fields (`net.IP`, `kubernetes.Quantity`), or a constructed type.
    Named(Arc<str>),
    /// A type parameter in a function's signature.
    Parameter(u8),
}

/// An object type. Fields are looked up one at a time, because schemas may be recursive.
pub trait ObjectType: Debug + Send + Sync {
    /// Returns the name in error messages.
    fn name(&self) -> &str;

    /// Returns the type of a field, given its name in CEL.
    fn field(&self, name: &str) -> Option<Type>;
}

/// An object type with a list of fields.
#[derive(Clone, Debug)]
pub struct Fields {
    pub name: &'static str,
    pub fields: BTreeMap<String, Type>,
}

impl ObjectType for Fields {
    fn name(&self) -> &str {
        self.name
    }

    fn field(&self, name: &str) -> Option<Type> {
        self.fields.get(name).cloned()
    }
}

/// Returns whether the name is that of a type, which is also a value.
pub(super) fn is_type_name(name: &str) -> bool {
    const NAMES: [&str; 12] = [
        "bool",
        "bytes",
        "double",
        "dyn",
        "int",
        "list",
        "map",
        "null_type",
        "string",
        "type",
        "uint",
        "optional_type",
    ];
    NAMES.contains(&name)
}

impl Type {
    pub fn list(item: Type) -> Self {
        Self::List(Arc::new(item))
    }

    pub fn map(value: Type) -> Self {
        Self::Map(Arc::new(Self::String), Arc::new(value))
    }

    pub fn named(name: &str) -> Self {
        Self::Named(name.into())
    }

    pub fn fields<const N: usize>(name: &'static str, fields: [(&str, Type); N]) -> Self {
        let fields = fields.into_iter().map(|(name, kind)| (name.to_owned(), kind)).collect();
        Self::Object(Arc::new(Fields { name, fields }))
    }

    /// Returns the name in error messages.
    pub fn name(&self) -> String {
        match self {
            Self::Dyn | Self::Free => "dyn".into(),
            Self::Null => "null".into(),
            Self::Bool => "bool".into(),
            Self::Int => "int".into(),
            Self::Uint => "uint".into(),
            Self::Double => "double".into(),
            Self::String => "string".into(),
            Self::Bytes => "bytes".into(),
            Self::Duration => "google.protobuf.Duration".into(),
            Self::Timestamp => "google.protobuf.Timestamp".into(),
            Self::Type => "type".into(),
            Self::List(item) => format!("list({})", item.name()),
            Self::Map(key, value) => format!("map({}, {})", key.name(), value.name()),
            Self::Optional(inner) => format!("optional_type({})", inner.name()),
            Self::Object(object) => object.name().into(),
            Self::Named(name) => name.to_string(),
            Self::Parameter(n) => char::from(b'A' + n).into(),
        }
    }

    /// Returns whether the type is unknown, so that any use is valid.
    pub(super) fn is_open(&self) -> bool {
        matches!(self, Self::Dyn | Self::Free)
    }

    /// Returns whether both types are equal.
    pub fn is(&self, other: &Type) -> bool {
        match (self, other) {
            (Self::List(a), Self::List(b)) | (Self::Optional(a), Self::Optional(b)) => {
                a.is(b) || matches!((&**a, &**b), (Self::Free, _) | (_, Self::Free))
            }
            (Self::Map(a, x), Self::Map(b, y)) => a.is(b) && x.is(y),
            (Self::Object(a), Self::Object(b)) => std::ptr::addr_eq(Arc::as_ptr(a), Arc::as_ptr(b)),
            (Self::Named(a), Self::Named(b)) => a == b,
            (Self::Parameter(a), Self::Parameter(b)) => a == b,
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }

    /// Returns the type of a field. The error is the compiler's message.
    pub(super) fn field(&self, name: &str) -> Result<Self, String> {
        let undefined = || format!("undefined field '{name}'");
        match self {
            Self::Dyn | Self::Free => Ok(Self::Dyn),
            Self::Map(_, value) => Ok(value.as_ref().clone()),
            Self::Optional(inner) => Ok(Self::Optional(Arc::new(inner.field(name)?))),
            Self::Object(object) => match object.field(name) {
                None if is_reserved(name) => object.field(&escape(name)).ok_or_else(undefined),
                found => found.ok_or_else(undefined),
            },
            Self::Named(name) if is_constructed(name) => Ok(Self::Dyn),
            other => Err(format!("type '{}' does not support field selection", other.name())),
        }
    }
}

/// Returns whether `NAME{...}` constructs a value of this type.
pub(super) fn is_constructed(name: &str) -> bool {
    name == "JSONPatch" || name == "Object" || name.starts_with("Object.")
}

/// Types bound to the parameters of a signature.
#[derive(Clone, Default)]
pub(super) struct Bound([Option<Type>; 4]);

impl Bound {
    /// Returns whether a value of type `given` is accepted where `wanted` is expected.
    pub(super) fn accepts(&mut self, wanted: &Type, given: &Type) -> bool {
        if let Type::Parameter(n) = wanted {
            let slot = usize::from(*n) % self.0.len();
            return match self.0[slot].clone() {
                None => {
                    self.0[slot] = Some(given.clone());
                    true
                }
                Some(known) => match join(&known, given) {
                    Some(joined) => {
                        self.0[slot] = Some(joined);
                        true
                    }
                    None => false,
                },
            };
        }
        match (wanted, given) {
            (_, Type::Dyn | Type::Free) | (Type::Dyn, _) => true,
            (Type::List(a), Type::List(b)) | (Type::Optional(a), Type::Optional(b)) => self.accepts(a, b),
            (Type::Map(k, v), Type::Map(x, y)) => self.accepts(k, x) && self.accepts(v, y),
            (Type::Duration | Type::Timestamp | Type::Named(_), Type::Null) => true,
            (a, b) => a.is(b),
        }
    }

    pub(super) fn resolved(&self, result: &Type) -> Type {
        match result {
            Type::Parameter(n) => self.0[usize::from(*n) % self.0.len()].clone().unwrap_or(Type::Free),
            Type::List(item) => Type::list(self.resolved(item)),
            Type::Optional(inner) => Type::Optional(Arc::new(self.resolved(inner))),
            Type::Map(key, value) => Type::Map(Arc::new(self.resolved(key)), Arc::new(self.resolved(value))),
            other => other.clone(),
        }
    }
}

/// Returns the common type; `None` if the types are incompatible.
pub(super) fn join(a: &Type, b: &Type) -> Option<Type> {
    match (a, b) {
        (Type::Free, other) | (other, Type::Free) => Some(other.clone()),
        (Type::Dyn, _) | (_, Type::Dyn) => Some(Type::Dyn),
        (Type::Null, other) | (other, Type::Null) => match other {
            Type::Bool | Type::Int | Type::Uint | Type::Double | Type::String | Type::Bytes => None,
            other => Some(other.clone()),
        },
        (Type::List(a), Type::List(b)) => join(a, b).map(Type::list),
        (Type::Optional(a), Type::Optional(b)) => join(a, b).map(|inner| Type::Optional(Arc::new(inner))),
        (Type::Map(k, v), Type::Map(x, y)) => Some(Type::Map(Arc::new(join(k, x)?), Arc::new(join(v, y)?))),
        (Type::Object(_), Type::Object(_)) if !a.is(b) => Some(Type::Dyn),
        (a, b) if a.is(b) => Some(a.clone()),
        _ => None,
    }
}
