//! API versions and their order.

/// Formats `v1` or `apps/v1`.
pub fn api_version(group: &str, version: &str) -> String {
    match group {
        "" => version.to_owned(),
        group => format!("{group}/{version}"),
    }
}

/// Sort key of versions in Kubernetes' order: GA before beta before alpha, newest first; other names last,
/// alphabetically.
pub type VersionOrder = (u8, i64, i64, String);

pub fn version_order(version: &str) -> VersionOrder {
    let odd = || (3, 0, 0, version.to_owned());
    let Some(rest) = version.strip_prefix('v') else {
        return odd();
    };
    let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
    let (major, rest) = rest.split_at(digits);
    let Ok(major) = major.parse::<i64>() else {
        return odd();
    };
    let (stage, minor) = match rest {
        "" => return (0, -major, 0, String::new()),
        rest => match (rest.strip_prefix("beta"), rest.strip_prefix("alpha")) {
            (Some(minor), _) => (1, minor),
            (_, Some(minor)) => (2, minor),
            _ => return odd(),
        },
    };
    match minor.parse::<i64>() {
        Ok(minor) => (stage, -major, -minor, String::new()),
        Err(_) => odd(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_sort_by_maturity() {
        let mut versions = ["foo", "v1alpha1", "v1beta2", "v1", "v10", "v2", "v1beta10"];
        versions.sort_by_key(|v| version_order(v));
        assert_eq!(versions, ["v10", "v2", "v1", "v1beta10", "v1beta2", "v1alpha1", "foo"]);
    }
}
