//! Metrics of API aggregation, with Kubernetes' names.

use prometheus::{IntCounterVec, IntGaugeVec, Opts, Registry};
use registry::series;

/// The labels are APIService names, which administrators choose, and a fixed set of reasons.
pub(crate) struct Metrics {
    unavailable: IntGaugeVec,
    became_unavailable: IntCounterVec,
}

impl Metrics {
    pub(super) fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let metrics = Self {
            unavailable: IntGaugeVec::new(
                Opts::new("aggregator_unavailable_apiservice", "APIServices that are unavailable."),
                &["name"],
            )?,
            became_unavailable: IntCounterVec::new(
                Opts::new(
                    "aggregator_unavailable_apiservice_total",
                    "How often an APIService became unavailable, by reason.",
                ),
                &["name", "reason"],
            )?,
        };
        registry.register(Box::new(metrics.unavailable.clone()))?;
        registry.register(Box::new(metrics.became_unavailable.clone()))?;
        Ok(metrics)
    }

    pub(super) fn available(&self, name: &str, available: bool) {
        self.unavailable.with_label_values(&[name]).set(i64::from(!available));
    }

    pub(super) fn became_unavailable(&self, name: &str, reason: &str) {
        self.became_unavailable.with_label_values(&[name, reason]).inc();
    }

    pub(super) fn remove(&self, name: &str) {
        series::retain(&[&self.unavailable, &self.became_unavailable], |series| series.label("name") != name);
    }
}
