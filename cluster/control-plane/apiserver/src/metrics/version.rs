//! Version of this server, as clients and monitoring read it.

use serde::Serialize;

/// Version in the form of `/version`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Version {
    pub major: &'static str,
    pub minor: &'static str,
    pub emulation_major: &'static str,
    pub emulation_minor: &'static str,
    pub min_compatibility_major: &'static str,
    pub min_compatibility_minor: &'static str,
    pub git_version: String,
    pub git_commit: String,
    pub git_tree_state: &'static str,
    pub build_date: &'static str,
    pub go_version: &'static str,
    pub compiler: &'static str,
    pub platform: String,
}

impl Version {
    /// Returns the version of a release such as `0.2.0+3f2c1a9`.
    pub(crate) fn new(release: &str) -> Self {
        let architecture = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        Self {
            major: "1",
            minor: "36",
            emulation_major: "1",
            emulation_minor: "36",
            min_compatibility_major: "1",
            min_compatibility_minor: "35",
            git_version: api::kubernetes_version(release),
            git_commit: release.split_once('+').map_or("", |(_, commit)| commit).to_owned(),
            git_tree_state: "clean",
            build_date: option_env!("TRIREME_BUILD_DATE").unwrap_or("1970-01-01T00:00:00Z"),
            go_version: "none (rust)",
            compiler: "rustc",
            platform: format!("linux/{architecture}"),
        }
    }
}
