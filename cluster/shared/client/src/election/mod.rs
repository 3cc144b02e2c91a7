//! Leader election over a Lease, and the client whose writes only the current holder can commit.

pub(crate) mod elector;
pub(crate) mod epoch_client;
mod lease_duration;
mod lease_rules;
