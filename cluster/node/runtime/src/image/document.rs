//! JSON documents of an image: index, manifest, configuration. Only the fields used here.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ImageConfig, go};
use crate::error::ImageError;

/// Maximum size of a manifest or index, in bytes.
pub const MAX_MANIFEST: u64 = 4 << 20;
/// Maximum size of an image configuration, in bytes.
pub const MAX_CONFIG: u64 = 8 << 20;
/// Maximum number of layers: fits the options of the overlay mount with some reserve.
pub const MAX_LAYERS: usize = 200;

/// Maximum size in a descriptor, in bytes, so that sums of sizes do not overflow.
const MAX_SIZE: u64 = 1 << 40;

/// Maximum nesting depth of indexes.
pub const MAX_NESTING: usize = 4;

/// Reference to a blob.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Descriptor {
    /// Media type.
    pub media_type: String,
    /// `sha256:...`.
    pub digest: String,
    /// Size in bytes.
    pub size: u64,
    /// Locations of a layer that registries need not store.
    pub urls: Vec<String>,
    /// Platform of the image.
    pub platform: Option<Platform>,
    /// Annotations; in OCI layouts, they contain image names.
    pub annotations: BTreeMap<String, String>,
}

/// Platform of an image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Platform {
    /// CPU architecture, by its name in Go.
    pub architecture: String,
    /// Operating system, by its name in Go.
    pub os: String,
    /// Variant of the architecture, for example `v7`.
    pub variant: String,
}

/// An index or a manifest, distinguished by their fields.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Manifest {
    /// Only Docker's schema 1 has this field.
    fs_layers: Option<serde::de::IgnoredAny>,
    /// Descriptors of an index.
    pub manifests: Option<Vec<Descriptor>>,
    /// Configuration of a manifest.
    pub config: Option<Descriptor>,
    /// Layers of a manifest, lowest first.
    pub layers: Vec<Descriptor>,
}

impl Manifest {
    /// Parses an index or a manifest. The entries of an index are checked when they are selected.
    pub fn parse(bytes: &[u8]) -> Result<Manifest, ImageError> {
        let refuse = |reason: String| Err(ImageError::Document(reason));
        let manifest: Manifest =
            go::json(bytes).map_err(|e| ImageError::Document(format!("manifest: {e}")))?;
        if manifest.fs_layers.is_some() {
            return refuse(
                "Docker image manifest schema 1, which is no longer supported: push the image again with a \
                 current tool"
                    .into(),
            );
        }
        if manifest.manifests.is_some() && (manifest.config.is_some() || !manifest.layers.is_empty()) {
            // With such an ambiguous document, a registry could make different clients use different images.
            return refuse("the manifest is also an index".into());
        }
        if manifest.layers.len() > MAX_LAYERS {
            return refuse(format!("more than {MAX_LAYERS} layers"));
        }
        manifest.config.iter().chain(&manifest.layers).try_for_each(|blob| blob.check().map(drop))?;
        Ok(manifest)
    }

    /// Returns the blobs of the layers that the configuration lists.
    pub fn layers_of(mut self, config: &Config) -> Result<Vec<Descriptor>, ImageError> {
        let count = config.rootfs.diff_ids.len();
        if count > 0 && self.layers.len() > count {
            self.layers.retain(Descriptor::is_layer);
        }
        if self.layers.len() != count {
            return Err(ImageError::Document(
                "configuration and manifest have different numbers of layers".into(),
            ));
        }
        Ok(self.layers)
    }
}

impl Descriptor {
    /// Rejects a digest that is not supported, and an absurd size.
    fn check(&self) -> Result<&Descriptor, ImageError> {
        let refuse = |reason: String| Err(ImageError::Document(reason));
        if !super::name::is_digest(&self.digest) {
            return refuse(format!("unsupported digest {:?}", self.digest));
        }
        if self.size > MAX_SIZE {
            return refuse(format!("descriptor with an invalid size of {} bytes", self.size));
        }
        Ok(self)
    }

    /// Returns whether the blob is a layer of files. Manifests also list signatures and attestations as layers.
    pub fn is_layer(&self) -> bool {
        let prefixes = ["application/vnd.oci.image.layer.", "application/vnd.docker.image.rootfs."];
        self.media_type.is_empty() || prefixes.iter().any(|prefix| self.media_type.starts_with(prefix))
    }
}

fn platform(p: &Platform) -> String {
    let parts = [&p.os, &p.architecture, &p.variant];
    parts.into_iter().filter(|part| !part.is_empty()).cloned().collect::<Vec<_>>().join("/")
}

/// Architecture and variant.
type Processor = (&'static str, &'static str);

/// Returns architecture and variant in their usual spelling. Builders also write those of `uname` and of Debian.
fn normalize(architecture: &str, variant: &str) -> (String, String) {
    let architecture = architecture.to_ascii_lowercase();
    let variant = variant.to_ascii_lowercase();
    let (architecture, usual) = match architecture.as_str() {
        "amd64" | "x86_64" | "x86-64" => ("amd64", "1"),
        "arm64" | "aarch64" => ("arm64", "8"),
        "arm" | "armhf" => ("arm", "7"),
        "armel" => ("arm", "6"),
        "i386" => ("386", ""),
        other => return (other.to_owned(), variant),
    };
    let version =
        if variant.is_empty() { usual } else { variant.trim_start_matches('v').trim_end_matches(".0") };
    (architecture.to_owned(), if usual.is_empty() { String::new() } else { format!("v{version}") })
}

/// Returns the entry for the first of `runnable` that is available, else the first one without a platform: only the
/// image's configuration shows whether it fits.
fn choose<'a>(all: &'a [Descriptor], runnable: &[Processor]) -> Option<&'a Descriptor> {
    let rank = |descriptor: &Descriptor| {
        let Some(p) = &descriptor.platform else { return Some(runnable.len()) };
        let (architecture, variant) = normalize(&p.architecture, &p.variant);
        let is_linux = p.os.is_empty() || p.os.eq_ignore_ascii_case("linux");
        runnable.iter().position(|own| *own == (&architecture, &variant)).filter(|_| is_linux)
    };
    let ranked = all.iter().filter_map(|descriptor| Some((rank(descriptor)?, descriptor)));
    ranked.min_by_key(|(rank, _)| *rank).map(|(_, descriptor)| descriptor)
}

/// Returns the entry for this machine's platform.
pub fn for_this_machine(all: &[Descriptor]) -> Result<&Descriptor, ImageError> {
    let no_match = || {
        let known: Vec<String> = all.iter().filter_map(|d| d.platform.as_ref()).map(platform).collect();
        no_match(&known.join(", "))
    };
    choose(all, &runnable()).ok_or_else(no_match)?.check()
}

/// Returns the error for an image that has only the `known` platforms.
pub fn no_match(known: &str) -> ImageError {
    ImageError::Document(format!("no match for platform linux/{}, only for {known}", architecture()))
}

/// Returns whether this machine can run an image whose configuration has this architecture.
pub fn can_run(architecture: &str) -> bool {
    architecture.is_empty() || runnable().iter().any(|(own, _)| *own == normalize(architecture, "").0)
}

/// Returns the processors for which this machine can run programs, preferred first. As in other runtimes, the baseline is
/// preferred, because images for newer variants are less tested; 32-bit images come last.
fn runnable() -> Vec<Processor> {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::is_x86_feature_detected as has;
        let second = has!("sse4.2") && has!("ssse3") && has!("popcnt");
        let third = second && has!("avx2") && has!("bmi1") && has!("bmi2") && has!("fma") && has!("lzcnt");
        let fourth = third && has!("avx512f") && has!("avx512bw") && has!("avx512cd") && has!("avx512dq");
        let known = [("v1", true), ("v2", second), ("v3", third), ("v4", fourth && has!("avx512vl"))];
        let known = known.into_iter().filter(|(_, runs)| *runs).map(|(variant, _)| ("amd64", variant));
        known.chain([("386", "")]).collect()
    }
    #[cfg(target_arch = "aarch64")]
    {
        vec![("arm64", "v8"), ("arm", "v8"), ("arm", "v7"), ("arm", "v6"), ("arm", "v5")]
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    {
        vec![(architecture(), "")]
    }
}

/// Returns the name of this machine's architecture in Go.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Image configuration.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Config {
    /// CPU architecture, by its name in Go.
    #[serde(default)]
    pub architecture: String,
    /// Operating system, by its name in Go.
    #[serde(default)]
    pub os: String,
    /// Configuration of containers.
    #[serde(default)]
    pub config: Option<RunConfig>,
    /// Layers of the image.
    #[serde(default)]
    pub rootfs: RootFs,
}

/// Layers in an image configuration.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RootFs {
    /// Always `layers`.
    #[serde(rename = "type", default)]
    pub kind: String,
    /// Digests of the uncompressed layers, lowest first.
    #[serde(default)]
    pub diff_ids: Vec<String>,
}

/// Default configuration of containers. Docker writes `null` for empty fields.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RunConfig {
    /// User and group.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "go::string")]
    pub user: Option<String>,
    /// Environment variables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub env: Option<Vec<String>>,
    /// Entry point.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entrypoint: Option<Vec<String>>,
    /// Arguments.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cmd: Option<Vec<String>>,
    /// Working directory.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "go::string")]
    pub working_dir: Option<String>,
    /// Signal to stop the container.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "go::string")]
    pub stop_signal: Option<String>,
    /// Volumes; the keys are paths.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volumes: Option<BTreeMap<String, serde_json::Value>>,
    /// Exposed ports; the keys are ports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exposed_ports: Option<BTreeMap<String, serde_json::Value>>,
    /// Labels.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub labels: Option<BTreeMap<String, String>>,
}

impl Config {
    /// Parses a configuration; rejects unsupported layer digests.
    pub fn parse(bytes: &[u8]) -> Result<Config, ImageError> {
        let config: Config =
            go::json(bytes).map_err(|e| ImageError::Document(format!("configuration: {e}")))?;
        if let Some(bad) = config.rootfs.diff_ids.iter().find(|d| !super::name::is_digest(d)) {
            return Err(ImageError::Document(format!("unsupported layer digest {bad:?}")));
        }
        if config.rootfs.diff_ids.len() > MAX_LAYERS {
            return Err(ImageError::Document(format!("more than {MAX_LAYERS} layers")));
        }
        Ok(config)
    }

    /// Returns the settings for containers.
    pub fn image_config(&self) -> ImageConfig {
        let run = self.config.clone().unwrap_or_default();
        let keys = |map: Option<BTreeMap<String, serde_json::Value>>| {
            map.unwrap_or_default().into_keys().collect::<Vec<_>>()
        };
        ImageConfig {
            user: run.user.unwrap_or_default(),
            env: run.env.unwrap_or_default(),
            entrypoint: run.entrypoint.unwrap_or_default(),
            cmd: run.cmd.unwrap_or_default(),
            working_dir: run.working_dir.unwrap_or_default(),
            stop_signal: run.stop_signal.unwrap_or_default(),
            volumes: keys(run.volumes),
            exposed_ports: keys(run.exposed_ports),
            labels: run.labels.unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(n: usize) -> String {
        format!("sha256:{n:064}")
    }

    #[test]
    fn the_manifest_for_this_platform_is_selected() {
        let index = |platforms: &[&str]| -> Vec<Descriptor> {
            let one = |(n, text): (usize, &&str)| {
                let parts: Vec<&str> = text.split('/').collect();
                let part = |i: usize| parts.get(i).copied().unwrap_or_default().to_owned();
                let platform = Platform { os: part(0), architecture: part(1), variant: part(2) };
                Descriptor { digest: digest(n), platform: Some(platform), ..Descriptor::default() }
            };
            platforms.iter().enumerate().map(one).collect()
        };
        let intel = [("amd64", "v1"), ("amd64", "v2"), ("amd64", "v3"), ("386", "")];
        let arm = [("arm64", "v8"), ("arm", "v7"), ("arm", "v6")];
        for (platforms, runnable, expected) in [
            (&["linux/arm64/v8", "linux/amd64"][..], &intel[..], Some(1)),
            (&["linux/amd64/v3", "linux/amd64"], &intel, Some(1)),
            (&["linux/amd64/v4", "linux/amd64/v3", "linux/amd64/v2"], &intel, Some(2)),
            (&["linux/amd64/v4"], &intel, None),
            (&["linux/386", "linux/amd64/v3"], &intel, Some(1)),
            (&["linux/arm64", "linux/386"], &intel, Some(1)),
            (&["linux/arm/v7", "linux/arm64"], &arm, Some(1)),
            (&["linux/arm/v6", "linux/arm"], &arm, Some(1)),
            (&["linux/arm/7", "Linux/aarch64/8"], &arm, Some(1)),
            (&["linux/i386", "/X86_64"], &intel, Some(1)),
            (&["windows/amd64", "unknown/unknown"], &intel, None),
        ] {
            let all = index(platforms);
            let found = choose(&all, runnable).map(|d| d.digest.clone());
            assert_eq!(found, expected.map(digest), "{platforms:?}");
        }
        let mut all = index(&["linux/s390x", "", "linux/amd64"]);
        all[1].platform = None;
        assert_eq!(choose(&all, &intel).map(|d| d.digest.clone()), Some(digest(2)));
        assert_eq!(choose(&all, &arm).map(|d| d.digest.clone()), Some(digest(1)), "it may fit");
        assert!(can_run(architecture()) && can_run("") && !can_run("s390x"));
    }

    #[test]
    fn invalid_manifests_are_rejected() {
        let descriptor = serde_json::json!({"digest": digest(1), "size": 1});
        for (document, expected) in [
            (
                serde_json::json!({"schemaVersion": 1, "fsLayers": []}),
                "schema 1, which is no longer supported",
            ),
            (serde_json::json!({"schemaVersion": 2, "manifests": [], "config": descriptor}), "also an index"),
            (
                serde_json::json!({"schemaVersion": 2, "layers": vec![&descriptor; 201]}),
                "more than 200 layers",
            ),
            (
                serde_json::json!({"schemaVersion": 2, "layers": [{"digest": "sha256:../x"}]}),
                "unsupported digest",
            ),
            (
                serde_json::json!({"schemaVersion": 2, "layers": [{"digest": format!("sha512:{:0128}", 1)}]}),
                "unsupported digest \"sha512:",
            ),
            (
                serde_json::json!({"schemaVersion": 2, "layers": [{"digest": digest(1), "size": u64::MAX}]}),
                "18446744073709551615 bytes",
            ),
            (serde_json::json!([]), "manifest:"),
        ] {
            let error = Manifest::parse(document.to_string().as_bytes()).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
