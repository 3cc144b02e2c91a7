//! Responses that describe objects or the server: tables and the version. `watch_batch` combines the watches of a node.

pub(crate) mod release;
pub mod table;
pub mod watch_batch;
