//! Facts about a pod that many components need: its resources, and the objects that it refers to.

pub mod extended_resources;
pub mod references;
pub mod resources;

/// Maximum number of devices of one ResourceClaim.
pub const MAX_CLAIMED_DEVICES: usize = 32;
