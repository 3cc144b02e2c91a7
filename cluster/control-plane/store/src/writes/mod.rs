//! The way of a write into the log: validation, the proposer on each member, and batches on the leader.

pub(crate) mod batcher;
pub(crate) mod proposer;
pub(crate) mod validation;
