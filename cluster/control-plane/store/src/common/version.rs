//! Cluster version: the oldest release that can be a member. It decides every switch between servers: formats, messages and
//! behaviour that an earlier release does not know are used only from their version on. No component compares the releases of servers.
//!
//! The leader raises it when all members have run a newer release for a while. An administrator can lower it by one release, to go
//! back. So a switch must work in both directions.
//!
//! It is stored as an object, which all releases can replicate.

pub use base::Version;

/// Key of the object with the cluster version. No key of the API starts without a slash.
pub(crate) const CLUSTER_VERSION_KEY: &str = "cluster-version";
/// Key of the object that keeps the leader from raising the version, until it expires.
pub(crate) const HOLD_KEY: &str = "cluster-version-hold";
