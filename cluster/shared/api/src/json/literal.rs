//! The macro for JSON literals.

use serde::Serialize;

use super::convert::to_value;
use super::tree::{Map, Value};

/// Builds a value from JSON with Rust expressions as keys and values. Panics for a value that serde cannot encode as JSON.
#[macro_export]
#[doc(hidden)]
macro_rules! json_literal {
    (@items [$($done:expr,)*]) => { vec![$($done),*] };
    (@items [$($done:expr,)*] $item:tt $(, $($rest:tt)*)?) => {
        $crate::json::json!(@items [$($done,)* $crate::json::json!($item),] $($($rest)*)?)
    };
    (@items [$($done:expr,)*] $item:expr $(, $($rest:tt)*)?) => {
        $crate::json::json!(@items [$($done,)* $crate::json::json!($item),] $($($rest)*)?)
    };
    // The brackets collect the tokens of a key.
    (@members $map:ident []) => {};
    (@members $map:ident [$($key:tt)+] : $value:tt $(, $($rest:tt)*)?) => {
        $map.insert(($($key)+).into(), $crate::json::json!($value));
        $crate::json::json!(@members $map [] $($($rest)*)?);
    };
    (@members $map:ident [$($key:tt)+] : $value:expr $(, $($rest:tt)*)?) => {
        $map.insert(($($key)+).into(), $crate::json::json!($value));
        $crate::json::json!(@members $map [] $($($rest)*)?);
    };
    (@members $map:ident [$($key:tt)*] $next:tt $($rest:tt)*) => {
        $crate::json::json!(@members $map [$($key)* $next] $($rest)*);
    };
    (null) => { $crate::json::Value::Null };
    ([$($items:tt)*]) => { $crate::json::Value::Array($crate::json::json!(@items [] $($items)*)) };
    ({}) => { $crate::json::Value::Object($crate::json::Map::new()) };
    ({$($members:tt)+}) => {
        $crate::json::Value::Object({
            let mut map = $crate::json::Map::new();
            $crate::json::json!(@members map [] $($members)+);
            map
        })
    };
    ($other:expr) => {{
        #[allow(unused_imports)]
        use $crate::json::Serializable as _;
        $crate::json::Interpolated(&$other).to_json()
    }};
}

pub use json_literal as json;

/// An expression in a literal. The compiler prefers its inherent methods, which share objects, to that of [`Serializable`].
pub struct Interpolated<'v, T: ?Sized>(pub &'v T);

macro_rules! shared {
    ($($type:ty: $copy:expr;)*) => {$(
        impl Interpolated<'_, $type> {
            pub fn to_json(&self) -> Value {
                let copy: fn(&$type) -> Value = $copy;
                copy(self.0)
            }
        }
    )*};
}

shared! {
    Value: Value::clone;
    &Value: |value| Value::clone(value);
    Vec<Value>: |items| Value::Array(items.clone());
    Map: |map| Value::Object(map.clone());
}

/// Conversion of all other expressions.
pub trait Serializable {
    fn to_json(&self) -> Value;
}

impl<T: Serialize + ?Sized> Serializable for Interpolated<'_, T> {
    fn to_json(&self) -> Value {
        to_value(self.0).expect("the values in JSON literals can be encoded")
    }
}
