//! Cluster version: the lowest release of all members. The leader raises it when every member runs a newer release.
//! Formats, messages and behaviour that an earlier release does not know are used only from their version on. Until
//! then, every member can go back to the earlier release. A release that needs no new version does not raise it.
//!
//! It is stored as an object, which all releases can replicate.

use std::fmt;

/// Key of the object with the cluster version. No key of the API starts without a slash.
pub(crate) const CLUSTER_VERSION_KEY: &str = "cluster-version";

/// Major and minor number of a release: what it stores and sends does not change between its patches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// Major number.
    pub major: u16,
    /// Minor number.
    pub minor: u16,
}

impl Version {
    /// The release whose members do not report their release yet, and whose clusters store no version.
    pub const FIRST: Version = Version { major: 0, minor: 1 };

    /// Returns the cluster version that members of this release need. 0.3 to 0.5 store nothing that 0.2 cannot read, so
    /// their members can always go back.
    pub(crate) fn required(self) -> Version {
        match self {
            Version { major: 0, minor: 3..=5 } => Version { major: 0, minor: 2 },
            other => other,
        }
    }

    /// Returns the version of a release, such as `0.2` for `0.2.1+3f2c1a9`.
    #[must_use]
    pub fn parse(release: &str) -> Option<Version> {
        let mut numbers = release.split(['.', '-', '+']).map(str::parse);
        match (numbers.next(), numbers.next()) {
            (Some(Ok(major)), Some(Ok(minor))) => Some(Version { major, minor }),
            _ => None,
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_the_start_of_a_release() {
        let version = |major, minor| Some(Version { major, minor });
        for (release, expected) in [
            ("0.2.0", version(0, 2)),
            ("0.2.0+3f2c1a9", version(0, 2)),
            ("1.10.3-rc.1", version(1, 10)),
            ("0.2", version(0, 2)),
            ("0.2-rc.1", version(0, 2)),
            ("1", None),
            ("v1.2", None),
            ("", None),
        ] {
            assert_eq!(Version::parse(release), expected, "{release:?}");
        }
        assert!(version(0, 10) > version(0, 9) && version(1, 0) > version(0, 10));
        assert_eq!(Version::FIRST.to_string(), "0.1");
    }
}
