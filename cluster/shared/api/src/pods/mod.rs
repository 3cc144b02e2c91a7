//! Facts about a pod that many components need: its resources, and the objects that it refers to.

pub mod extended_resources;
pub mod references;
pub mod resources;
