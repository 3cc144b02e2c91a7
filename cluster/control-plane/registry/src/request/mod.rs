//! State that the stages of a client's request share: warnings, waiting times and CPU load.

pub mod context;
pub mod latency;
pub mod notes;
pub mod offload;
pub mod stages;
