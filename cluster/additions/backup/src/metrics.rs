//! Metrics of backups.

use prometheus::{Gauge, IntCounter, IntGauge, Registry};

use crate::record::Record;

/// Metrics of one server. The gauges are the same on all servers.
#[derive(Clone)]
pub(crate) struct Metrics {
    last_success: IntGauge,
    size: IntGauge,
    duration: Gauge,
    pub failures: IntCounter,
}

impl Metrics {
    pub(crate) fn new(registry: &Registry) -> Metrics {
        let gauge = |name: &str, help: &str| IntGauge::new(name, help).expect("valid metric");
        let metrics = Metrics {
            last_success: gauge(
                "trireme_backup_last_success_timestamp_seconds",
                "Time of the cluster's last successful backup, in seconds since the Unix epoch; 0 without one.",
            ),
            size: gauge("trireme_backup_size_bytes", "Size of the cluster's last successful backup."),
            duration: Gauge::new(
                "trireme_backup_duration_seconds",
                "Duration of the cluster's last successful backup, verification included.",
            )
            .expect("valid metric"),
            failures: IntCounter::new("trireme_backup_failures_total", "Backups that failed on this server.")
                .expect("valid metric"),
        };
        let collectors: [Box<dyn prometheus::core::Collector>; 4] = [
            Box::new(metrics.last_success.clone()),
            Box::new(metrics.size.clone()),
            Box::new(metrics.duration.clone()),
            Box::new(metrics.failures.clone()),
        ];
        for collector in collectors {
            if let Err(error) = registry.register(collector) {
                tracing::warn!(%error, "metrics of backups are not registered");
            }
        }
        metrics
    }

    pub(crate) fn show(&self, record: &Record) {
        let Some(success) = &record.last_success else { return };
        self.last_success.set(success.at.as_second());
        self.size.set(i64::try_from(success.bytes).unwrap_or(i64::MAX));
        self.duration.set(success.duration_ms as f64 / 1000.0);
    }
}
