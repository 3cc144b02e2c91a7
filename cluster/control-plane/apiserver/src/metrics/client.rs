//! Requests of the controllers and the scheduler, which run in this process, under the names of client-go.

use std::time::Duration;

use http::{Method, StatusCode};
use prometheus::{HistogramOpts, HistogramVec, IntCounterVec, Opts, Registry};

/// client-go's buckets for request durations, in seconds.
const BUCKETS: &[f64] = &[0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0];

pub(crate) struct ClientMetrics {
    /// Address of the server.
    host: String,
    requests: IntCounterVec,
    durations: HistogramVec,
}

impl ClientMetrics {
    pub(super) fn new(registry: &Registry, host: &str) -> Result<Self, prometheus::Error> {
        let metrics = Self {
            host: host.to_owned(),
            requests: IntCounterVec::new(
                Opts::new(
                    "rest_client_requests_total",
                    "Requests of controllers and scheduler by HTTP code.",
                ),
                &["code", "host", "method"],
            )?,
            durations: HistogramVec::new(
                HistogramOpts::new(
                    "rest_client_request_duration_seconds",
                    "Duration of requests of controllers and scheduler.",
                )
                .buckets(BUCKETS.to_vec()),
                &["host", "verb"],
            )?,
        };
        registry.register(Box::new(metrics.requests.clone()))?;
        registry.register(Box::new(metrics.durations.clone()))?;
        Ok(metrics)
    }

    pub(crate) fn observe(&self, method: &Method, code: StatusCode, duration: Duration) {
        let method = method.as_str();
        self.requests.with_label_values(&[code.as_str(), &self.host, method]).inc();
        self.durations.with_label_values(&[&self.host, method]).observe(duration.as_secs_f64());
    }
}
