//! Decisions of admission plugins and policies. The crate `registry` supplies their inputs.

pub mod limit_range;
pub mod node_restriction;
pub mod pod_security;
pub mod policy;
pub mod quota;
