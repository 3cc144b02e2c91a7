//! `--feature-gates`. Trireme has no gates, so it accepts a value only if it behaves that way already.

use anyhow::{Result, bail};

/// The gates that Kubernetes 1.36 enables by default, an empty line, and those that it disables.
const DEFAULTS: &str = include_str!("feature_gates.txt");
/// Gates that Kubernetes disables and Trireme implements. `--runtime-config` enables their API.
const IMPLEMENTED: [&str; 11] = [
    "ClusterTrustBundle",
    "ClusterTrustBundleProjection",
    "DRADeviceTaintRules",
    "GangScheduling",
    "GenericWorkload",
    "HPAScaleToZero",
    "PersistentVolumeClaimUnusedSinceTime",
    "PodCertificateRequest",
    "StorageCapacityScoring",
    "StorageVersionMigrator",
    "VolumeLimitScaling",
];

/// Checks one entry such as `WatchList=true`.
pub(super) fn check(entry: &str) -> Result<()> {
    let parsed =
        entry.split_once('=').map(|(name, value)| (name.trim(), value.trim().to_lowercase().parse::<bool>()));
    let Some((name, Ok(is_enabled))) = parsed else {
        bail!("invalid --feature-gates={entry}: must be NAME=true or NAME=false")
    };
    let name = name.strip_prefix("kube:").unwrap_or(name);
    let list = DEFAULTS.split("\n\n").position(|names| names.split_whitespace().any(|known| known == name));
    match list.map(|index| index == 0) {
        Some(default) if default == is_enabled || IMPLEMENTED.contains(&name) => Ok(()),
        Some(default) => bail!(
            "--feature-gates={entry} is not supported: in Trireme {name} is always {default}. Remove it"
        ),
        None => bail!("--feature-gates={entry} is not supported: {name} is no known feature gate. Remove it"),
    }
}
