//! Content of `/configz`.

use network::DnsSettings;
use serde_json::{Value, json};

use crate::config::AgentConfig;
use crate::pod::backoff::{MAX_DELAY_S, go_seconds};
use crate::resources::pressure::Amount;

/// The agent's settings, under the kubelet's names.
pub fn kubelet_config(cfg: &AgentConfig, dns: &DnsSettings) -> Value {
    let heartbeat = format!("{}s", cfg.timings.heartbeat.as_secs_f64());
    let amount = |a: Amount| match a {
        Amount::Units(units) => units.to_string(),
        Amount::Percent(share) => format!("{share}%"),
    };
    let thresholds = |hard: bool| -> Value {
        let of_kind = cfg.eviction.thresholds.iter().filter(|t| t.grace.is_zero() == hard);
        of_kind.map(|t| (t.signal.name().to_owned(), Value::from(amount(t.minimum)))).collect()
    };
    let reserved = json!({"cpu": format!("{}m", cfg.reserved_cpu_millis),
        "memory": cfg.reserved_memory_bytes.to_string(), "ephemeral-storage": cfg.reserved_disk_bytes.to_string()});
    let restart_delay = go_seconds(cfg.timings.max_restart_delay_s.unwrap_or(MAX_DELAY_S));
    json!({"kubeletconfig": {
        "kind": "KubeletConfiguration", "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "address": cfg.listen.ip(), "port": cfg.listen.port(), "enableServer": true, "enableDebuggingHandlers": true,
        "authentication": {"x509": {}, "webhook": {"enabled": true, "cacheTTL": "2m0s"}, "anonymous": {"enabled": false}},
        "authorization": {"mode": "Webhook",
            "webhook": {"cacheAuthorizedTTL": "5m0s", "cacheUnauthorizedTTL": "30s"}},
        "clusterDomain": dns.domain, "clusterDNS": [dns.server], "resolvConf": cfg.resolv_conf.path(),
        "providerID": cfg.cloud.provider_id.as_deref().unwrap_or_default(),
        "maxPods": cfg.max_pods, "cgroupDriver": "cgroupfs", "failSwapOn": false,
        "podPidsLimit": cfg.pod_max_pids.map_or(json!(-1), Value::from),
        "serializeImagePulls": cfg.images.max_parallel_pulls == Some(1),
        "maxParallelImagePulls": cfg.images.max_parallel_pulls,
        "crashLoopBackOff": {"maxContainerRestartPeriod": restart_delay},
        "cpuCFSQuota": !cfg.enforcement.no_cpu_quota, "singleProcessOOMKill": cfg.enforcement.single_process_oom_kill,
        "staticPodPath": cfg.static_pod_dir, "podLogsDir": cfg.log_dir,
        "containerLogMaxSize": cfg.log_limits.max_bytes.to_string(),
        "containerLogMaxFiles": cfg.log_limits.max_files,
        "evictionHard": thresholds(true), "evictionSoft": thresholds(false),
        "evictionMaxPodGracePeriod": cfg.eviction.max_grace_s,
        "evictionPressureTransitionPeriod": format!("{}s", cfg.eviction.transition.as_secs()),
        "systemReserved": reserved, "enforceNodeAllocatable": ["pods"],
        "nodeLeaseDurationSeconds": 5, "nodeStatusUpdateFrequency": heartbeat,
        "nodeStatusReportFrequency": format!("{}s", cfg.timings.status_refresh.unwrap_or(rules::nodes::status_interval(1)).as_secs()),
    }})
}
