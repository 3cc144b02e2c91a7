//! Options of `trireme agent` for images. In the configuration file they are below `images`.

use std::path::PathBuf;

use agent::{ImageGcPolicy, ImageSettings, Verification};
use anyhow::{Context, Result, bail};
use api::formats::settings::switch;
use serde::Deserialize;

use host::user_settings::registries;

/// Default directory of the credential provider plugins.
const PROVIDER_DIR: &str = "/usr/libexec/trireme/credential-providers";

#[derive(clap::Args, Clone, Debug, Default, Deserialize)]
#[group(id = "images")]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ImageOptions {
    /// Registry configuration (mirrors, credentials, certificates), in the format of k3s [default:
    /// /etc/trireme/registries.yaml, if it exists].
    #[arg(long, value_name = "FILE")]
    registries: Option<PathBuf>,
    /// Pull only from mirrors if a registry has any, never from the registry itself.
    #[arg(long)]
    disable_default_registry_endpoint: bool,
    /// Directory of a cache of pulled blobs, which agents on one machine may share [default: no cache].
    #[arg(long, value_name = "DIR")]
    image_cache_dir: Option<PathBuf>,
    /// Directory of the images that were loaded into a local cluster, which pods use whatever their pull policy.
    /// `trireme local up` sets it.
    #[arg(long, value_name = "DIR")]
    loaded_images_dir: Option<PathBuf>,
    /// File with the settings of a local cluster's user, whose mirrors and logins the node uses. `trireme local up` sets it.
    #[arg(long, value_name = "FILE", hide = true)]
    pub(super) user_settings: Option<PathBuf>,
    /// Directory of image archives that are imported at the start [default: images in the data directory].
    #[arg(long, value_name = "DIR")]
    image_import_dir: Option<PathBuf>,
    /// Maximum number of concurrent image pulls [default: 1, or no limit with --serialize-image-pulls=false].
    #[arg(long, value_name = "N")]
    max_parallel_image_pulls: Option<u16>,
    /// Pull one image at a time [default: true, unless --max-parallel-image-pulls is above 1].
    #[arg(long, value_name = "BOOL", value_parser = switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    serialize_image_pulls: Option<bool>,
    /// CredentialProviderConfig of the kubelet: a file, or a directory of such files.
    #[arg(long, value_name = "PATH")]
    image_credential_provider_config: Option<PathBuf>,
    /// Directory of the credential provider plugins [default: /usr/libexec/trireme/credential-providers].
    #[arg(long, value_name = "DIR")]
    image_credential_provider_bin_dir: Option<PathBuf>,
    /// Policy for verifying pull credentials of images that are already on the node: NeverVerify,
    /// NeverVerifyPreloadedImages [default], NeverVerifyAllowlistedImages or AlwaysVerify.
    #[arg(long, value_name = "POLICY")]
    image_pull_credentials_verification_policy: Option<String>,
    /// Image that all pods may use, with the policy NeverVerifyAllowlistedImages (`registry/path/*`, repeatable).
    #[arg(long = "preloaded-image", value_name = "IMAGE")]
    preloaded_images_verification_allowlist: Vec<String>,
    /// Disk usage in percent above which unused images are deleted; 100 disables this [default: 85].
    #[arg(long, alias = "image-gc-high-threshold-percent", value_name = "PERCENT")]
    image_gc_high_threshold: Option<u8>,
    /// Disk usage in percent down to which unused images are deleted [default: 80].
    #[arg(long, alias = "image-gc-low-threshold-percent", value_name = "PERCENT")]
    image_gc_low_threshold: Option<u8>,
    /// Apply the thresholds to image size plus free space instead of the whole disk, and delete only pulled images.
    #[arg(long)]
    image_gc_shared_disk: bool,
    /// Minimum age of an image before it can be deleted [default: 2m].
    #[arg(long, alias = "image-minimum-gc-age", value_name = "DURATION")]
    minimum_image_ttl_duration: Option<String>,
    /// Time after which an unused image is deleted; 0 disables this [default: 0].
    #[arg(long, value_name = "DURATION")]
    image_maximum_gc_age: Option<String>,
}

impl ImageOptions {
    /// Returns `base` with the mirrors, credentials and certificates of the registry configuration.
    pub fn registries(&self, base: runtime::RegistryConfig) -> Result<runtime::RegistryConfig> {
        let registries::Registries { mirrors, hosts } = registries::read(self.registries.as_deref())?;
        Ok(runtime::RegistryConfig {
            mirrors,
            hosts,
            only_mirrors: self.disable_default_registry_endpoint,
            cache_dir: self.image_cache_dir.clone(),
            loaded_dir: self.loaded_images_dir.clone(),
            ..base
        })
    }

    /// Validates the options and returns the agent's image settings.
    pub fn settings(&self) -> Result<ImageSettings> {
        let bin_dir =
            || self.image_credential_provider_bin_dir.clone().unwrap_or_else(|| PathBuf::from(PROVIDER_DIR));
        Ok(ImageSettings {
            gc: self.gc()?,
            max_parallel_pulls: self.max_parallel_pulls()?,
            import_dir: self.image_import_dir.clone(),
            verification: self.verification()?,
            providers: self.image_credential_provider_config.clone().map(|config| (config, bin_dir())),
        })
    }

    fn max_parallel_pulls(&self) -> Result<Option<u16>> {
        match (self.serialize_image_pulls, self.max_parallel_image_pulls) {
            (_, Some(0)) => bail!("invalid --max-parallel-image-pulls 0: must be at least 1"),
            (Some(true), Some(2..)) => {
                bail!("--serialize-image-pulls conflicts with --max-parallel-image-pulls above 1")
            }
            (Some(true) | None, None) => Ok(Some(1)),
            (_, limit) => Ok(limit),
        }
    }

    fn gc(&self) -> Result<ImageGcPolicy> {
        let default = ImageGcPolicy::default();
        let high_percent = self.image_gc_high_threshold.unwrap_or(default.high_percent);
        let low_percent = self.image_gc_low_threshold.unwrap_or(default.low_percent.min(high_percent));
        if high_percent > 100 || low_percent > high_percent {
            bail!(
                "--image-gc-low-threshold ({low_percent}) must not exceed --image-gc-high-threshold ({high_percent}), \
                 which must not exceed 100"
            );
        }
        let age = |option: &'static str, text: &Option<String>| {
            text.as_deref().map(terminal::duration::parse).transpose().context(option)
        };
        Ok(ImageGcPolicy {
            high_percent,
            low_percent,
            minimum_age: age("--minimum-image-ttl-duration", &self.minimum_image_ttl_duration)?
                .unwrap_or(default.minimum_age),
            maximum_age: age("--image-maximum-gc-age", &self.image_maximum_gc_age)?
                .filter(|age| !age.is_zero()),
            shared_disk: self.image_gc_shared_disk,
        })
    }

    fn verification(&self) -> Result<Verification> {
        let allowed = self.preloaded_images_verification_allowlist.clone();
        let policy = self.image_pull_credentials_verification_policy.as_deref();
        if !allowed.is_empty() && policy != Some("NeverVerifyAllowlistedImages") {
            bail!(
                "--preloaded-image requires --image-pull-credentials-verification-policy NeverVerifyAllowlistedImages"
            );
        }
        Ok(match policy {
            None | Some("NeverVerifyPreloadedImages") => Verification::NeverVerifyPreloadedImages,
            Some("NeverVerify") => Verification::NeverVerify,
            Some("NeverVerifyAllowlistedImages") => Verification::NeverVerifyAllowlistedImages(allowed),
            Some("AlwaysVerify") => Verification::AlwaysVerify,
            Some(other) => bail!(
                "invalid --image-pull-credentials-verification-policy {other:?}: must be NeverVerify, \
                 NeverVerifyPreloadedImages, NeverVerifyAllowlistedImages or AlwaysVerify"
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_resolved_and_invalid_values_are_errors() {
        let file: ImageOptions = serde_saphyr::from_str(
            "imageGcHighThreshold: 70\nimageGcLowThreshold: 60\nimageMaximumGcAge: 48h\nimageGcSharedDisk: true",
        )
        .unwrap();
        let gc = file.settings().unwrap().gc;
        assert_eq!((gc.high_percent, gc.low_percent, gc.shared_disk), (70, 60, true));
        assert_eq!(gc.maximum_age.map(|age| age.as_secs()), Some(172_800));
        for (text, expected) in [
            ("imageGcHighThreshold: 50\nimageGcLowThreshold: 60", "threshold"),
            ("minimumImageTtlDuration: soon", "soon"),
            ("imagePullCredentialsVerificationPolicy: Sometimes", "Sometimes"),
            ("preloadedImagesVerificationAllowlist: [a]", "NeverVerifyAllowlistedImages"),
        ] {
            let options: ImageOptions = serde_saphyr::from_str(text).unwrap();
            let error = format!("{:#}", options.settings().unwrap_err());
            assert!(error.contains(expected), "{error}");
        }
    }
}
