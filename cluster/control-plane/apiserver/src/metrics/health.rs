//! Results of health checks, at `/metrics/slis`.

use prometheus::{Encoder, IntCounterVec, IntGaugeVec, Opts, Registry, TextEncoder};

use super::process::process_start_time;

/// Metrics of health checks, with a registry of their own: they are scraped more often than the others.
pub(crate) struct HealthMetrics {
    registry: Registry,
    last: IntGaugeVec,
    all: IntCounterVec,
}

impl HealthMetrics {
    pub(super) fn new(started: f64) -> Result<Self, prometheus::Error> {
        let metrics = Self {
            registry: Registry::new(),
            last: IntGaugeVec::new(
                Opts::new("kubernetes_healthcheck", "Last result of a health check: 1 if it succeeded."),
                &["name", "type"],
            )?,
            all: IntCounterVec::new(
                Opts::new("kubernetes_healthchecks_total", "Results of health checks."),
                &["name", "type", "status"],
            )?,
        };
        metrics.registry.register(Box::new(metrics.last.clone()))?;
        metrics.registry.register(Box::new(metrics.all.clone()))?;
        metrics.registry.register(process_start_time(started)?)?;
        Ok(metrics)
    }

    /// Records a check. `path`: healthz, livez or readyz.
    pub(crate) fn observe(&self, check: &str, path: &str, success: bool) {
        self.last.with_label_values(&[check, path]).set(success.into());
        let status = if success { "success" } else { "error" };
        self.all.with_label_values(&[check, path, status]).inc();
    }

    pub(crate) fn render(&self) -> Result<Vec<u8>, prometheus::Error> {
        let mut text = Vec::new();
        TextEncoder::new().encode(&self.registry.gather(), &mut text)?;
        Ok(text)
    }
}
