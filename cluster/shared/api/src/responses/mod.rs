//! Responses that describe objects or the API: tables, discovery, OpenAPI and the version.

pub mod discovery;
pub mod openapi;
pub(crate) mod release;
pub mod table;
