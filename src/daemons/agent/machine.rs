//! Options of `trireme agent` for cloud providers, reserved resources, limits, eviction, logs, shutdown and static pods.
//! In the configuration file they are below `machine`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use agent::{AgentConfig, CloudProvider, Eviction, EvictionOptions, IdPrefix, ShutdownGrace};
use anyhow::{Context, Result, bail};
use api::formats::quantity::Quantity;
use api::formats::settings::{duration, plausible_size, size, switch};
use k8s_openapi::api::core::v1::Taint;
use serde::Deserialize;

/// Highest process limit that the kernel accepts for a cgroup.
const MAX_PIDS: u64 = 1 << 22;

#[derive(clap::Args, Clone, Debug, Default, Deserialize)]
#[group(id = "machine")]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct MachineOptions {
    /// Taints to register the node with (KEY=VALUE:EFFECT or KEY:EFFECT, comma-separated, repeatable).
    #[arg(long, value_name = "TAINT", value_delimiter = ',')]
    register_with_taints: Vec<String>,
    /// Cloud provider: `external` if a cloud controller manager initializes the node and sets its addresses [default:
    /// none].
    #[arg(long, value_name = "NAME")]
    cloud_provider: Option<String>,
    /// ID of this machine at its cloud provider, for `spec.providerID` of the Node [default: set by the cloud
    /// controller manager].
    #[arg(long, value_name = "ID")]
    provider_id: Option<String>,
    /// Directory of static pod manifests [default: `manifests` in the data directory].
    #[arg(long, alias = "pod-manifest-path", value_name = "DIR")]
    static_pod_path: Option<PathBuf>,
    /// Resources reserved for the system, not allocatable to pods: cpu=200m, memory=500Mi, ephemeral-storage=1Gi
    /// (comma-separated, repeatable).
    #[arg(long, value_name = "RESOURCE=AMOUNT", value_delimiter = ',')]
    system_reserved: Vec<String>,
    /// Resources reserved for the agent and the server, in addition to --system-reserved (comma-separated, repeatable).
    #[arg(long, value_name = "RESOURCE=AMOUNT", value_delimiter = ',')]
    kube_reserved: Vec<String>,
    /// Throttle pods and containers at their CPU limits [default: true].
    #[arg(long, value_name = "BOOL", value_parser = switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    cpu_cfs_quota: Option<bool>,
    /// Kill one process of a container that is out of memory, instead of all. Cgroup v1 always does [default: false].
    #[arg(long, value_name = "BOOL", value_parser = switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    single_process_oom_kill: Option<bool>,
    /// Start a new node without the cgroup controllers cpu, memory or pids. Their limits have no effect then [default: false].
    #[arg(long, value_name = "BOOL", value_parser = switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    allow_missing_cgroups: Option<bool>,
    /// Longest back-off before the restart of a container, from 1s to 5m [default: 5m].
    #[arg(long, value_name = "DURATION")]
    max_container_restart_period: Option<String>,
    /// Interval at which an unchanged status of the node is written, at least 10s [default: 5m, or 2s for each node if that is longer].
    #[arg(long, value_name = "DURATION")]
    node_status_report_frequency: Option<String>,
    /// Maximum number of processes and threads per pod; -1 or 0 disables the limit [default: -1].
    #[arg(long, alias = "pod-pids-limit", value_name = "N", allow_negative_numbers = true)]
    pod_max_pids: Option<i64>,
    /// Runtime name in the container IDs of new pods: containerd or trireme [default: containerd].
    #[arg(long, value_name = "NAME")]
    container_id_prefix: Option<String>,
    /// Hard eviction thresholds: below them pods are evicted immediately. A list replaces all defaults
    /// (comma-separated, repeatable) [default:
    /// memory.available<100Mi, nodefs.available<10%, nodefs.inodesFree<5%, imagefs.available<15%,
    /// imagefs.inodesFree<5%].
    #[arg(long, value_name = "SIGNAL<AMOUNT", value_delimiter = ',')]
    eviction_hard: Vec<String>,
    /// Soft eviction thresholds: pods are evicted after a signal stays below them for its grace period
    /// (comma-separated, repeatable).
    #[arg(long, value_name = "SIGNAL<AMOUNT", value_delimiter = ',')]
    eviction_soft: Vec<String>,
    /// Grace periods of the soft eviction thresholds, such as memory.available=1m30s (comma-separated, repeatable).
    #[arg(long, value_name = "SIGNAL=DURATION", value_delimiter = ',')]
    eviction_soft_grace_period: Vec<String>,
    /// Minimum amounts to reclaim above the threshold, such as imagefs.available=2Gi (comma-separated, repeatable).
    #[arg(long, value_name = "SIGNAL=AMOUNT", value_delimiter = ',')]
    eviction_minimum_reclaim: Vec<String>,
    /// Maximum termination grace period in seconds for pods evicted by a soft threshold [default: 0].
    #[arg(long, value_name = "SECONDS")]
    eviction_max_pod_grace_period: Option<i64>,
    /// Time for which a pressure condition of the node remains after the pressure has ended [default: 5m].
    #[arg(long, value_name = "DURATION")]
    eviction_pressure_transition_period: Option<String>,
    /// Directory of container logs [default: /var/log/pods; with another data directory, `pod-logs` in it].
    #[arg(long, value_name = "DIR")]
    pub(super) pod_logs_dir: Option<PathBuf>,
    /// Size at which a container's log file is rotated [default: 10Mi].
    #[arg(long, value_name = "SIZE")]
    container_log_max_size: Option<String>,
    /// Maximum number of log files per container, at least 2 [default: 5].
    #[arg(long, value_name = "N")]
    container_log_max_files: Option<u32>,
    /// Time by which a machine shutdown is delayed to terminate pods, such as 30s; requires systemd [default: 0].
    #[arg(long, value_name = "DURATION")]
    shutdown_grace_period: Option<String>,
    /// Part of --shutdown-grace-period reserved for critical pods, which are terminated last [default: 0].
    #[arg(long, value_name = "DURATION")]
    shutdown_grace_period_critical_pods: Option<String>,
}

fn parse_id_prefix(name: &str) -> Result<IdPrefix> {
    IdPrefix::from_name(name)
        .with_context(|| format!("invalid --container-id-prefix {name:?}: must be containerd or trireme"))
}

impl MachineOptions {
    /// Validates the options and writes them to the agent's configuration.
    pub fn apply(&self, config: &mut AgentConfig, data_dir: &Path) -> Result<()> {
        config.taints =
            self.register_with_taints.iter().map(|text| parse_taint(text)).collect::<Result<_>>()?;
        config.cloud = self.cloud()?;
        config.static_pod_dir =
            Some(self.static_pod_path.clone().unwrap_or_else(|| data_dir.join("manifests")));
        let system = parse_reserved("--system-reserved", &self.system_reserved)?;
        let kube = parse_reserved("--kube-reserved", &self.kube_reserved)?;
        [config.reserved_cpu_millis, config.reserved_memory_bytes, config.reserved_disk_bytes] =
            [0, 1, 2].map(|i: usize| system[i] + kube[i]);
        config.timings.max_restart_delay_s = self.max_restart_delay_s()?;
        config.timings.status_refresh = self.status_refresh()?;
        if let Some(dir) = &self.pod_logs_dir {
            config.log_dir.clone_from(dir);
        }
        config.pod_max_pids = self.pids_limit()?;
        config.container_id_prefix = self.container_id_prefix.as_deref().map(parse_id_prefix).transpose()?;
        config.eviction = self.eviction()?;
        self.logs(&mut config.log_limits)?;
        config.shutdown_grace = self.shutdown()?;
        Ok(())
    }

    /// Returns the exceptions from limits, for the runtime.
    pub fn enforcement(&self) -> runtime::Enforcement {
        runtime::Enforcement {
            no_cpu_quota: self.cpu_cfs_quota == Some(false),
            single_process_oom_kill: self.single_process_oom_kill == Some(true),
        }
    }

    /// Returns whether the user accepts a node that does not enforce all limits.
    pub fn allows_missing_cgroups(&self) -> bool {
        self.allow_missing_cgroups == Some(true)
    }

    fn status_refresh(&self) -> Result<Option<std::time::Duration>> {
        let Some(text) = &self.node_status_report_frequency else { return Ok(None) };
        match duration(text).ok() {
            // kubeadm writes 0s for the default.
            Some(interval) if interval.is_zero() => Ok(None),
            Some(interval) if interval.as_secs() >= 10 => Ok(Some(interval)),
            _ => bail!("invalid --node-status-report-frequency {text:?}: must be at least 10s"),
        }
    }

    fn max_restart_delay_s(&self) -> Result<Option<u32>> {
        let Some(text) = &self.max_container_restart_period else { return Ok(None) };
        match duration(text).ok().map(|period| period.as_secs()) {
            Some(seconds @ 1..=300) => Ok(Some(seconds as u32)),
            _ => bail!("invalid --max-container-restart-period {text:?}: must be from 1s to 5m"),
        }
    }

    fn cloud(&self) -> Result<CloudProvider> {
        let is_external = match self.cloud_provider.as_deref().unwrap_or_default() {
            "" => false,
            "external" => true,
            other => bail!(
                "invalid --cloud-provider {other:?}: must be `external`, with the provider's cloud controller manager"
            ),
        };
        Ok(CloudProvider { is_external, provider_id: self.provider_id.clone().filter(|id| !id.is_empty()) })
    }

    fn pids_limit(&self) -> Result<Option<u64>> {
        let Some(number) = self.pod_max_pids.filter(|number| !matches!(number, -1 | 0)) else {
            return Ok(None);
        };
        let limit = u64::try_from(number).ok().filter(|limit| *limit <= MAX_PIDS);
        limit.map(Some).with_context(|| {
            format!("invalid --pod-max-pids {number}: must be between 1 and {MAX_PIDS}, or -1 for no limit")
        })
    }

    /// Returns the eviction settings, with the defaults of those that are not set.
    pub fn eviction(&self) -> Result<Eviction> {
        let options = EvictionOptions {
            hard: self.eviction_hard.clone(),
            soft: self.eviction_soft.clone(),
            soft_grace: self.eviction_soft_grace_period.clone(),
            minimum_reclaim: self.eviction_minimum_reclaim.clone(),
            max_grace_s: self.eviction_max_pod_grace_period.unwrap_or(0),
            transition: self.eviction_pressure_transition_period.clone(),
        };
        options.read().map_err(|reason| anyhow::anyhow!("invalid eviction options: {reason}"))
    }

    fn logs(&self, limits: &mut runtime::LogLimits) -> Result<()> {
        if let Some(text) = &self.container_log_max_size {
            let bytes =
                size(text).and_then(|bytes| plausible_size(bytes, 4)).context("--container-log-max-size")?;
            anyhow::ensure!(bytes > 0, "invalid --container-log-max-size {text:?}: must be above 0");
            limits.max_bytes = bytes;
        }
        if let Some(files) = self.container_log_max_files {
            if files < 2 {
                bail!("invalid --container-log-max-files {files}: must be at least 2");
            }
            limits.max_files = files;
        }
        Ok(())
    }

    fn shutdown(&self) -> Result<ShutdownGrace> {
        let parse = |text: &Option<String>| text.as_deref().map_or(Ok(Duration::ZERO), duration);
        let grace = ShutdownGrace {
            total: parse(&self.shutdown_grace_period).context("--shutdown-grace-period")?,
            critical: parse(&self.shutdown_grace_period_critical_pods)
                .context("--shutdown-grace-period-critical-pods")?,
        };
        if grace.critical > grace.total {
            bail!("--shutdown-grace-period-critical-pods must not exceed --shutdown-grace-period");
        }
        Ok(grace)
    }
}

/// Returns the reserved CPU in millicores, and memory and disk in bytes.
fn parse_reserved(option: &str, entries: &[String]) -> Result<[u64; 3]> {
    let [mut cpu, mut memory, mut disk] = [0; 3];
    for text in entries {
        let invalid = || format!("invalid {option} {text:?}: must be RESOURCE=AMOUNT, such as memory=500Mi");
        let (name, value) = text.split_once('=').with_context(invalid)?;
        let millis = || Quantity::parse(value).ok().and_then(|cores| cores.milli_value().try_into().ok());
        let bytes = || {
            size(value)
                .and_then(|bytes| plausible_size(bytes, 64))
                .with_context(|| format!("{option} {name}"))
        };
        match name {
            "cpu" => cpu = millis().with_context(invalid)?,
            "memory" => memory = bytes()?,
            "ephemeral-storage" => disk = bytes()?,
            other => bail!("invalid {option} {text:?}: {other:?} is not cpu, memory or ephemeral-storage"),
        }
    }
    Ok([cpu, memory, disk])
}

/// Parses `KEY=VALUE:EFFECT`, the format of `kubectl taint`.
fn parse_taint(text: &str) -> Result<Taint> {
    let invalid = || format!("invalid taint {text:?}: must be KEY=VALUE:EFFECT");
    let (name, effect) = text.rsplit_once(':').with_context(invalid)?;
    if !["NoSchedule", "PreferNoSchedule", "NoExecute"].contains(&effect) {
        bail!("invalid taint {text:?}: the effect must be NoSchedule, PreferNoSchedule or NoExecute");
    }
    let (key, value) = name.split_once('=').map_or((name, None), |(key, value)| (key, Some(value)));
    if key.is_empty() {
        bail!(invalid());
    }
    Ok(Taint {
        key: key.to_owned(),
        value: value.filter(|v| !v.is_empty()).map(str::to_owned),
        effect: effect.to_owned(),
        ..Taint::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn taints_have_the_format_of_kubectl() {
        let full = parse_taint("a/b=c:NoSchedule").unwrap();
        assert_eq!(
            (full.key.as_str(), full.value.as_deref(), full.effect.as_str()),
            ("a/b", Some("c"), "NoSchedule")
        );
        assert_eq!(parse_taint("k:NoExecute").unwrap().value, None);
        for invalid in ["k", "k=v", "k=v:Never", "=v:NoSchedule"] {
            assert!(parse_taint(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn errors_name_the_option() {
        let file: MachineOptions =
            serde_saphyr::from_str("containerLogMaxFiles: 1\nevictionHard: ['nodefs.available<1Gi']\n")
                .unwrap();
        assert_eq!(file.eviction().unwrap().thresholds.len(), 1);
        let error = file.logs(&mut runtime::LogLimits::default()).unwrap_err().to_string();
        assert!(error.contains("1: must be at least 2"), "{error}");
        let longer = MachineOptions {
            shutdown_grace_period_critical_pods: Some("1s".into()),
            ..MachineOptions::default()
        };
        assert!(longer.shutdown().is_err());
    }

    #[test]
    fn the_process_limit_of_pods_is_optional_and_bounded() {
        let file = |text: &str| serde_saphyr::from_str::<MachineOptions>(text).unwrap();
        for (text, expected) in [
            ("{}", None),
            ("podMaxPids: -1", None),
            ("podMaxPids: 0", None),
            ("podMaxPids: 100", Some(100)),
            ("podMaxPids: 4194304", Some(4_194_304)),
        ] {
            assert_eq!(file(text).pids_limit().unwrap(), expected, "{text}");
        }
        for text in ["podMaxPids: -2", "podMaxPids: 4194305"] {
            let error = file(text).pids_limit().unwrap_err().to_string();
            assert!(error.starts_with("invalid --pod-max-pids"), "{error}");
        }
    }

    #[test]
    fn only_external_cloud_providers_are_accepted() {
        let cloud = |text: &str| serde_saphyr::from_str::<MachineOptions>(text).unwrap().cloud();
        let external = CloudProvider { is_external: true, provider_id: Some("a://b".into()) };
        assert_eq!(cloud("{cloudProvider: external, providerId: 'a://b'}").unwrap(), external);
        assert_eq!(cloud("{cloudProvider: '', providerId: ''}").unwrap(), CloudProvider::default());
        let error = cloud("cloudProvider: aws").unwrap_err().to_string();
        assert!(error.contains("\"aws\": must be `external`"), "{error}");
    }
}
