//! Pure steps of a write: decoding, patches, managed fields, defaults, validation, conversion and deletion.
//!
//! `steps` has the functions in the order in which the API server calls them.

pub mod codec;
pub mod conversion;
pub mod delete;
pub mod managed;
pub mod metadata_rules;
pub mod patch;
mod ratchet;
pub mod scale;
mod size_limits;
pub mod steps;
