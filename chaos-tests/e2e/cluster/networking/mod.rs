//! Steps about Services, gateways, both address families, and nodes behind NAT.

pub(crate) mod dual_stack;
pub(crate) mod gateways;
pub(crate) mod network;
mod published;
pub(crate) mod sites;
