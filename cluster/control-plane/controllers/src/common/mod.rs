//! Helpers that several controllers share: for objects, pods, indexes, discovery and failed requests.

pub mod api_errors;
pub(crate) mod batch;
pub(crate) mod bootstrap_tokens;
pub(crate) mod builtin;
pub(crate) mod definitions;
pub(crate) mod discovered;
pub(crate) mod indexes;
pub mod objects;
pub mod pods;
pub(crate) mod slow_resources;
pub(crate) mod wall_clock;
