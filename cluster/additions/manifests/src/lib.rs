//! Applies the files in a server's manifests directory, when they change and once a minute.
//!
//! Objects are never deleted: a file that is missing or incomplete by mistake must not remove a namespace.
//!
//! - `files`: finds and parses them; `record`: selects the newest if servers have different copies

mod apply;
pub mod files;
mod record;

pub use apply::{apply_all, run};
