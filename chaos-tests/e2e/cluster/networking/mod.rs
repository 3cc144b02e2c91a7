//! Steps about Services, gateways, and both address families.

pub(crate) mod dual_stack;
pub(crate) mod gateways;
pub(crate) mod network;
mod published;
