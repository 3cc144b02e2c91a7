//! Administration of the cluster, at paths below `/trireme/v1/`.
//!
//! - `join`: gives the cluster's keys to a joining server
//! - `members`: members and snapshots of the store
//! - `encryption`: keys of encryption at rest, and storage migration

pub(crate) mod encryption;
pub(crate) mod join;
pub(crate) mod members;
