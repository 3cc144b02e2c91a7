//! Version of Kubernetes whose API this release serves.

use base::Version;

/// Returns the version that servers and nodes report, in the form that clients parse: that of Kubernetes, followed by
/// this release.
#[must_use]
pub fn kubernetes_version(release: &str) -> String {
    // Only one `+` is allowed.
    format!("v1.36.2+trireme.{}", release.replace('+', "-"))
}

/// Returns the release in the version that a server or node reports; `None` for Kubernetes' own programs.
#[must_use]
pub fn trireme_version(kubernetes_version: &str) -> Option<Version> {
    match kubernetes_version.split_once("+trireme")?.1 {
        "" => Some(Version::FIRST),
        release => Version::parse(release.strip_prefix('.')?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_has_one_build_suffix() {
        assert_eq!(kubernetes_version("0.2.0"), "v1.36.2+trireme.0.2.0");
        assert_eq!(kubernetes_version("0.2.0+3f2c1a9"), "v1.36.2+trireme.0.2.0-3f2c1a9");
        assert_eq!(trireme_version(&kubernetes_version("0.12.0+3f2c1a9")), Version::parse("0.12"));
        assert_eq!(trireme_version("v1.36.2+trireme"), Some(Version::FIRST));
        assert_eq!(trireme_version("v1.36.2+k3s1"), None);
    }
}
