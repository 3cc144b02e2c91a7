//! JSON values for API objects, with the interface of `serde_json::Value`. The work on them grows with the part of an object
//! that a request reads or changes:
//!
//! - A stored object is parsed level by level, when its members are first read ([`parse_lazily`]).
//! - A copy of an object shares its members with the original, until one of them changes.
//! - An unchanged object keeps its text. It is compared and written as that text, and needs no new check ([`Map::text`]).
//!
//! - `tree`: the types, on `sorted_map`; `map`, `access`: their methods; `convert`: other types and serde; `literal`: the macro [`json!`]
//! - `fields`: access by dotted paths; `serialization`: text to values and back; [`reader`]: parts of a text, without values

mod access;
mod convert;
mod fields;
mod literal;
mod map;
pub mod reader;
mod serialization;
pub(crate) mod sorted_map;
#[cfg(test)]
mod tests;
mod tree;

pub use access::Index;
pub use convert::{from_value, to_value};
pub use fields::*;
#[doc(inline)]
pub use literal::json;
#[doc(hidden)]
pub use literal::{Interpolated, Serializable};
pub use map::Entry;
pub use serde_json::Number;
pub use serialization::*;
pub use tree::{Map, Value, parse_lazily};
