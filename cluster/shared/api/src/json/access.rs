//! Access to the parts of a value.

use serde_json::Number;

use super::tree::{Map, Value};

/// Key of an object, or position in an array.
pub trait Index {
    fn get_in<'v>(&self, value: &'v Value) -> Option<&'v Value>;

    fn get_mut_in<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value>;

    /// Adds an absent member of an object or of null. Panics for other types, and for an absent item.
    fn get_or_add_in<'v>(&self, value: &'v mut Value) -> &'v mut Value;
}

impl Index for usize {
    fn get_in<'v>(&self, value: &'v Value) -> Option<&'v Value> {
        value.as_array()?.get(*self)
    }

    fn get_mut_in<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
        value.as_array_mut()?.get_mut(*self)
    }

    fn get_or_add_in<'v>(&self, value: &'v mut Value) -> &'v mut Value {
        self.get_mut_in(value).unwrap_or_else(|| panic!("the JSON value has no item {self}"))
    }
}

impl Index for str {
    #[inline]
    fn get_in<'v>(&self, value: &'v Value) -> Option<&'v Value> {
        value.as_object()?.get(self)
    }

    fn get_mut_in<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
        value.as_object_mut()?.get_mut(self)
    }

    fn get_or_add_in<'v>(&self, value: &'v mut Value) -> &'v mut Value {
        if value.is_null() {
            *value = Value::Object(Map::new());
        }
        let Value::Object(map) = value else {
            panic!("cannot set {self:?} in a value that is not an object")
        };
        map.entry(self).or_insert(Value::Null)
    }
}

macro_rules! index_by_target {
    ($([$($generics:tt)*] $type:ty),*) => {$(
        impl<$($generics)*> Index for $type {
            #[inline]
            fn get_in<'v>(&self, value: &'v Value) -> Option<&'v Value> {
                (**self).get_in(value)
            }

            fn get_mut_in<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
                (**self).get_mut_in(value)
            }

            fn get_or_add_in<'v>(&self, value: &'v mut Value) -> &'v mut Value {
                (**self).get_or_add_in(value)
            }
        }
    )*};
}

index_by_target!([] String, [T: Index + ?Sized] &T);

impl<I: Index> std::ops::Index<I> for Value {
    type Output = Value;

    /// Returns null for an absent part.
    #[inline]
    fn index(&self, index: I) -> &Value {
        static NULL: Value = Value::Null;
        index.get_in(self).unwrap_or(&NULL)
    }
}

impl<I: Index> std::ops::IndexMut<I> for Value {
    fn index_mut(&mut self, index: I) -> &mut Value {
        index.get_or_add_in(self)
    }
}

impl Default for &Value {
    fn default() -> Self {
        &Value::Null
    }
}

impl Value {
    #[inline]
    pub fn get(&self, index: impl Index) -> Option<&Value> {
        index.get_in(self)
    }

    pub fn get_mut(&mut self, index: impl Index) -> Option<&mut Value> {
        index.get_mut_in(self)
    }

    /// Returns the part at a JSON pointer (RFC 6901).
    pub fn pointer(&self, pointer: &str) -> Option<&Value> {
        tokens(pointer)?.try_fold(self, |at, token| match at {
            Value::Array(items) => items.get(position(&token)?),
            other => other.get(&token),
        })
    }

    pub fn pointer_mut(&mut self, pointer: &str) -> Option<&mut Value> {
        tokens(pointer)?.try_fold(self, |at, token| match at {
            Value::Array(items) => items.get_mut(position(&token)?),
            other => other.get_mut(&token),
        })
    }

    /// Returns the value, and leaves null.
    pub fn take(&mut self) -> Value {
        std::mem::take(self)
    }

    #[inline]
    pub fn as_bool(&self) -> Option<bool> {
        if let Value::Bool(value) = self { Some(*value) } else { None }
    }

    #[inline]
    pub fn as_number(&self) -> Option<&Number> {
        if let Value::Number(value) = self { Some(value) } else { None }
    }

    #[inline]
    pub fn as_str(&self) -> Option<&str> {
        if let Value::String(value) = self { Some(value) } else { None }
    }

    #[inline]
    pub fn as_array(&self) -> Option<&Vec<Value>> {
        if let Value::Array(value) = self { Some(value) } else { None }
    }

    #[inline]
    pub fn as_array_mut(&mut self) -> Option<&mut Vec<Value>> {
        if let Value::Array(value) = self { Some(value) } else { None }
    }

    #[inline]
    pub fn as_object(&self) -> Option<&Map> {
        if let Value::Object(value) = self { Some(value) } else { None }
    }

    #[inline]
    pub fn as_object_mut(&mut self) -> Option<&mut Map> {
        if let Value::Object(value) = self { Some(value) } else { None }
    }

    pub fn as_i64(&self) -> Option<i64> {
        self.as_number()?.as_i64()
    }

    pub fn as_u64(&self) -> Option<u64> {
        self.as_number()?.as_u64()
    }

    pub fn as_f64(&self) -> Option<f64> {
        self.as_number()?.as_f64()
    }

    #[inline]
    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    #[inline]
    pub fn is_boolean(&self) -> bool {
        matches!(self, Value::Bool(_))
    }

    #[inline]
    pub fn is_number(&self) -> bool {
        matches!(self, Value::Number(_))
    }

    #[inline]
    pub fn is_string(&self) -> bool {
        matches!(self, Value::String(_))
    }

    #[inline]
    pub fn is_array(&self) -> bool {
        matches!(self, Value::Array(_))
    }

    #[inline]
    pub fn is_object(&self) -> bool {
        matches!(self, Value::Object(_))
    }

    #[inline]
    pub fn is_i64(&self) -> bool {
        self.as_number().is_some_and(Number::is_i64)
    }

    #[inline]
    pub fn is_u64(&self) -> bool {
        self.as_number().is_some_and(Number::is_u64)
    }

    #[inline]
    pub fn is_f64(&self) -> bool {
        self.as_number().is_some_and(Number::is_f64)
    }
}

fn tokens(pointer: &str) -> Option<impl Iterator<Item = String>> {
    let mut tokens = pointer.split('/');
    let unescape = |token: &str| token.replace("~1", "/").replace("~0", "~");
    (tokens.next() == Some("")).then(|| tokens.map(unescape))
}

fn position(token: &str) -> Option<usize> {
    token.parse().ok().filter(|position: &usize| position.to_string() == token)
}
