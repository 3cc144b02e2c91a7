//! Durations of the stages of a request.

use std::time::Instant;

use prometheus::{HistogramOpts, HistogramVec, Registry};

const BUCKETS: &[f64] = &[
    0.000_01, 0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.1, 0.5, 2.0, 10.0,
];

/// Histogram of the durations, by stage.
#[derive(Clone)]
pub struct Stages(HistogramVec);

impl Stages {
    /// Registers the metric.
    ///
    /// # Errors
    /// A metric of the same name is already registered.
    pub fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let options = HistogramOpts::new(
            "trireme_apiserver_stage_duration_seconds",
            "Duration of one stage of a request.",
        );
        let durations = HistogramVec::new(options.buckets(BUCKETS.to_vec()), &["stage"])?;
        registry.register(Box::new(durations.clone()))?;
        Ok(Self(durations))
    }

    /// Records the duration of a stage that began at `start`.
    pub fn observe(&self, stage: &str, start: Instant) {
        self.0.with_label_values(&[stage]).observe(start.elapsed().as_secs_f64());
    }
}
