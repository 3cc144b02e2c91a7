//! Versions of releases, and the releases that may run in one cluster.

use std::fmt;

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

    /// Returns the version of this program.
    #[must_use]
    pub fn current() -> Version {
        Version::parse(env!("CARGO_PKG_VERSION")).expect("cargo requires a semantic version")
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

    /// Returns the release before this one. The first one of a major version has none, and returns itself.
    #[must_use]
    pub fn previous(self) -> Version {
        Version { minor: self.minor.saturating_sub(1), ..self }
    }

    /// Checks that a server or node of this release can run beside one of `other`. The newer of the two decides.
    ///
    /// # Errors
    /// `other` is older than the previous release.
    pub fn check_beside(self, other: Version) -> Result<(), SkippedRelease> {
        let is_skipped = self.major == other.major && self.minor.saturating_sub(other.minor) > 1;
        if is_skipped { Err(SkippedRelease { new: self, old: other }) } else { Ok(()) }
    }
}

/// Two releases that cannot run in one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "release {new} cannot run beside release {old}. Upgrade all servers and nodes to {next} first, and go on one release at \
     a time. Or stop all servers and agents, and then start them with {new}",
    next = Version { minor: old.minor + 1, ..*old }
)]
pub struct SkippedRelease {
    new: Version,
    old: Version,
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

    #[test]
    fn a_release_runs_beside_the_previous_one() {
        let check = |new, old| Version::parse(new).unwrap().check_beside(Version::parse(old).unwrap());
        for other in ["0.4.9", "0.5.0", "0.6.0"] {
            assert_eq!(check("0.5.1", other), Ok(()), "{other}");
        }
        for (old, next) in [("0.3.9", "0.4"), ("0.1", "0.2")] {
            let message = check("0.5.0", old).unwrap_err().to_string();
            assert!(message.contains(&format!("to {next} first")), "{message}");
        }
    }
}
