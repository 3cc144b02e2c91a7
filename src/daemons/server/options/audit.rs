//! Audit options of `trireme server`.

use std::time::Duration;

use anyhow::{Result, bail};
use apiserver::{AuditConfig, AuditMode, LogConfig, Truncation, WebhookConfig};

use super::Options;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Validates the audit options. Returns `None` if auditing is disabled.
pub fn config(options: &Options) -> Result<Option<AuditConfig>> {
    let log = log(options)?;
    let webhook = webhook(options)?;
    match options.audit_policy_file.clone() {
        None if log.is_some() || webhook.is_some() => {
            bail!("--audit-log-path and --audit-webhook-config-file require --audit-policy-file")
        }
        None => Ok(None),
        Some(_) if log.is_none() && webhook.is_none() => {
            bail!("--audit-policy-file requires --audit-log-path or --audit-webhook-config-file")
        }
        Some(policy_file) => Ok(Some(AuditConfig { policy_file, log, webhook })),
    }
}

fn log(options: &Options) -> Result<Option<LogConfig>> {
    let Some(path) = options.audit_log_path.as_ref() else { return Ok(None) };
    anyhow::ensure!(!path.is_dir(), "--audit-log-path {} is a directory: name a file", path.display());
    let mut log = LogConfig::new(path);
    if let Some(days) = options.audit_log_maxage {
        log.rotation.max_age = DAY.saturating_mul(u32::try_from(days).unwrap_or(u32::MAX));
    }
    if let Some(mib) = options.audit_log_maxsize {
        log.rotation.max_bytes = mib.saturating_mul(1 << 20);
    }
    log.rotation.max_backups = options.audit_log_maxbackup.unwrap_or(0);
    if let Some(mode) = options.audit_log_mode.as_ref() {
        log.mode = parse_mode("--audit-log-mode", mode)?;
    }
    log.truncation = truncation(&Truncate {
        backend: "log",
        enabled: options.audit_log_truncate_enabled,
        event: options.audit_log_truncate_max_event_size,
        batch: options.audit_log_truncate_max_batch_size,
    })?;
    Ok(Some(log))
}

fn webhook(options: &Options) -> Result<Option<WebhookConfig>> {
    let Some(path) = &options.audit_webhook_config_file else { return Ok(None) };
    let mut webhook = WebhookConfig::new(path);
    if let Some(mode) = options.audit_webhook_mode.as_ref() {
        webhook.mode = parse_mode("--audit-webhook-mode", mode)?;
    }
    let batching = &mut webhook.batching;
    batching.buffer = options.audit_webhook_batch_buffer_size.unwrap_or(batching.buffer);
    batching.max_size = options.audit_webhook_batch_max_size.unwrap_or(batching.max_size);
    batching.max_wait = options
        .audit_webhook_batch_max_wait
        .map_or(batching.max_wait, |s| api::formats::duration::seconds(s.try_into().unwrap_or(i64::MAX)));
    webhook.truncation = truncation(&Truncate {
        backend: "webhook",
        enabled: options.audit_webhook_truncate_enabled,
        event: options.audit_webhook_truncate_max_event_size,
        batch: options.audit_webhook_truncate_max_batch_size,
    })?;
    Ok(Some(webhook))
}

/// Truncation options of one audit backend.
struct Truncate {
    backend: &'static str,
    enabled: Option<bool>,
    event: Option<u64>,
    batch: Option<u64>,
}

/// As in Kubernetes, sizes are validated even if truncation is disabled.
fn truncation(options: &Truncate) -> Result<Option<Truncation>> {
    let default = Truncation::default();
    let event = options.event.map_or(Ok(default.max_event_bytes), usize::try_from)?;
    let batch = options.batch.map_or(Ok(default.max_batch_bytes), usize::try_from)?;
    let name = format!("--audit-{}-truncate-max", options.backend);
    if event == 0 {
        bail!("{name}-event-size must be a positive number");
    }
    if batch < event {
        bail!("{name}-batch-size {batch} must not be less than {name}-event-size {event}");
    }
    let enabled = options.enabled.unwrap_or(false);
    Ok(enabled.then_some(Truncation { max_event_bytes: event, max_batch_bytes: batch }))
}

fn parse_mode(option: &str, mode: &str) -> Result<AuditMode> {
    Ok(match mode {
        "batch" => AuditMode::Batch,
        "blocking" => AuditMode::Blocking,
        "blocking-strict" => AuditMode::BlockingStrict,
        other => bail!("invalid {option} {other:?}: must be batch, blocking or blocking-strict"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(yaml: &str) -> Options {
        serde_saphyr::from_str(yaml).unwrap()
    }

    #[test]
    fn sizes_and_ages_have_the_units_of_kubernetes() {
        let file = "auditPolicyFile: p.yaml\nauditLogPath: a.log\nauditLogMaxsize: 5\nauditLogMaxage: 2\nauditLogMode: batch\n";
        let found = config(&options(&format!("{file}auditWebhookConfigFile: w")));
        let found = found.unwrap().unwrap();
        let log = found.log.unwrap();
        assert_eq!((log.path.to_str(), log.mode), (Some("a.log"), AuditMode::Batch));
        assert_eq!((log.rotation.max_bytes, log.rotation.max_age), (5 << 20, DAY * 2));
        assert_eq!(found.webhook.unwrap().batching.max_size, 400);
    }

    #[test]
    fn the_wait_for_a_batch_is_seconds_or_a_duration() {
        for value in ["60", "1m"] {
            let flag = format!("--audit-webhook-batch-max-wait={value}");
            let options: Options = crate::daemons::installation::parse(&[flag]).unwrap();
            assert_eq!(options.audit_webhook_batch_max_wait, Some(60), "{value}");
        }
    }

    #[test]
    fn truncation_is_disabled_by_default() {
        let read = |more: &str| {
            let text = format!("auditPolicyFile: p\nauditWebhookConfigFile: w\nauditLogPath: l\n{more}");
            let found = config(&options(&format!("auditWebhookTruncateMaxEventSize: 5\n{text}"))).ok()??;
            Some((found.log.unwrap().truncation, found.webhook.unwrap().truncation))
        };
        assert_eq!(read(""), Some((None, None)));
        assert_eq!(
            read("auditLogTruncateEnabled: true\nauditWebhookTruncateEnabled: true"),
            Some((
                Some(Truncation { max_event_bytes: 102_400, max_batch_bytes: 10_485_760 }),
                Some(Truncation { max_event_bytes: 5, max_batch_bytes: 10_485_760 }),
            ))
        );
        for invalid in ["auditLogTruncateMaxEventSize: 0", "auditWebhookTruncateMaxBatchSize: 4"] {
            assert_eq!(read(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn incomplete_options_are_errors() {
        for yaml in ["auditLogPath: a.log", "auditPolicyFile: p.yaml", "auditLogPath: a\nauditLogMode: fast"]
        {
            assert!(config(&options(yaml)).is_err(), "{yaml}");
        }
        assert!(config(&Options::default()).unwrap().is_none());
    }
}
