//! Responses that describe objects or the API: tables, discovery, OpenAPI and the version. `watch_batch` combines the watches of a node.

pub mod discovery;
pub mod openapi;
pub(crate) mod release;
pub mod table;
pub mod watch_batch;
