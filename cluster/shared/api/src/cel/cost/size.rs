//! Maximum sizes of the values in an expression.

use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum size of a value and of its parts.
#[derive(Clone, Debug)]
pub(crate) struct Size {
    /// Characters, bytes, items or entries; at most 1 for scalars and objects.
    pub max: u64,
    parts: Parts,
}

#[derive(Clone, Debug)]
enum Parts {
    Unknown,
    /// The list, map or optional value is empty.
    Empty,
    /// Items of a list, values of a map, or content of an optional value.
    Items(Arc<Size>),
    /// Fields of an object, by their names in CEL.
    Fields(Arc<BTreeMap<String, Size>>),
}

impl Size {
    /// Returns the size of a value whose parts are unknown or irrelevant.
    pub fn new(max: u64) -> Self {
        Self { max, parts: Parts::Unknown }
    }

    /// Returns the size of a value that can have any size.
    pub fn unlimited() -> Self {
        Self::new(u64::MAX)
    }

    /// Returns the size of an empty list, map or optional value.
    pub fn empty() -> Self {
        Self { max: 0, parts: Parts::Empty }
    }

    /// Returns the size of a list or map with at most `max` items of this size.
    pub fn of_items(max: u64, item: Size) -> Self {
        Self { max, parts: Parts::Items(Arc::new(item)) }
    }

    /// Returns the size of an object.
    pub fn of_fields(fields: BTreeMap<String, Size>) -> Self {
        Self { max: 0, parts: Parts::Fields(Arc::new(fields)) }
    }

    /// Returns the size of an optional value with this content.
    pub fn optional(self) -> Self {
        Self::of_items(self.max, self)
    }

    /// Returns the size of the items, values or content.
    pub fn item(&self) -> Size {
        match &self.parts {
            Parts::Items(item) => item.as_ref().clone(),
            Parts::Empty => Self::empty(),
            Parts::Unknown | Parts::Fields(_) => Self::unlimited(),
        }
    }

    /// Returns the size of an object's field or a map's value.
    pub fn field(&self, name: &str) -> Size {
        match &self.parts {
            Parts::Fields(fields) => fields.get(name).cloned().unwrap_or_else(Self::unlimited),
            _ => self.item(),
        }
    }

    /// Returns the size of a value that is one of both.
    pub fn or(&self, other: &Size) -> Size {
        let parts = match (&self.parts, &other.parts) {
            (Parts::Empty, known) | (known, Parts::Empty) => known.clone(),
            (Parts::Items(a), Parts::Items(b)) => Parts::Items(Arc::new(a.or(b))),
            (Parts::Fields(a), Parts::Fields(b)) if Arc::ptr_eq(a, b) => self.parts.clone(),
            _ => Parts::Unknown,
        };
        Size { max: self.max.max(other.max), parts }
    }
}
