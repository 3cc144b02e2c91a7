//! Cluster version: the lowest release of all members. The leader raises it when every member runs a newer release.
//! Formats, messages and behaviour that an earlier release does not know are used only from their version on. Until
//! then, every member can go back to the earlier release. A release that needs no new version does not raise it.
//!
//! It is stored as an object, which all releases can replicate.

pub use base::Version;

/// Key of the object with the cluster version. No key of the API starts without a slash.
pub(crate) const CLUSTER_VERSION_KEY: &str = "cluster-version";

/// Returns the cluster version that members of a release need. 0.3 to 0.6 have the formats of 0.2.
pub(crate) fn required_by(release: Version) -> Version {
    match release {
        Version { major: 0, minor: 3..=6 } => Version { major: 0, minor: 2 },
        other => other,
    }
}
