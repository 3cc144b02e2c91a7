//! Search in the logs of containers. There is no index: files are read backwards until a search has enough lines.
//!
//! - `query.rs` the parameters of a search; `results.rs` its newest lines
//! - `records.rs` the format of the files; `scan.rs` finds lines in a block of text; `files.rs` reads the log directories of a node
//! - `retention.rs` keeps the logs of removed pods and containers
//! - `archive.rs` copies new lines to a directory or bucket, and searches there; `merge.rs` merges its small files

mod anchors;
pub mod archive;
mod files;
pub mod merge;
mod query;
mod records;
mod results;
pub mod retention;
mod scan;
#[cfg(test)]
mod tests;

pub use files::{LabelsByUid, NodeLogs};
pub use query::{MAX_LIMIT, Query};
pub use results::{Entry, Labels, Line, MAX_LINE_BYTES, Newest};
