//! Prometheus metrics of a proxy.

use http::StatusCode;
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, Opts, Registry,
};
use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

pub struct Metrics {
    pub registry: Registry,
    requests: IntCounterVec,
    durations: HistogramVec,
    /// For requests that match no rule.
    pub unrouted: Arc<RouteMetrics>,
    pub connections: IntGauge,
    pub loads: IntCounterVec,
    pub failures: IntCounterVec,
    pub handshake_failures: IntCounter,
    pub dropped_lines: IntCounter,
}

/// The series of one route. They appear with their first samples.
pub struct RouteMetrics {
    pub name: String,
    requests: [OnceLock<IntCounter>; 5],
    duration: OnceLock<Histogram>,
    /// Requests that end after the deletion of the route must not create its series again.
    is_deleted: AtomicBool,
}

impl RouteMetrics {
    pub fn new(name: &str) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            requests: Default::default(),
            duration: OnceLock::new(),
            is_deleted: false.into(),
        })
    }
}

impl Metrics {
    pub fn new() -> Result<Self, prometheus::Error> {
        let metrics = Self {
            registry: Registry::new(),
            requests: IntCounterVec::new(
                Opts::new(
                    "trireme_gateway_requests_total",
                    "HTTP requests, by route and class of the status code",
                ),
                &["route", "code"],
            )?,
            durations: HistogramVec::new(
                HistogramOpts::new(
                    "trireme_gateway_request_duration_seconds",
                    "Time from the headers of a request to the end of its response",
                ),
                &["route"],
            )?,
            unrouted: RouteMetrics::new(""),
            connections: IntGauge::new("trireme_gateway_connections", "Open TCP connections of clients")?,
            loads: IntCounterVec::new(
                Opts::new(
                    "trireme_gateway_table_loads_total",
                    "Loads of the routing table: success or failure",
                ),
                &["result"],
            )?,
            failures: IntCounterVec::new(
                Opts::new("trireme_gateway_backend_failures_total", "Failed attempts to use a backend"),
                &["reason"],
            )?,
            handshake_failures: IntCounter::new(
                "trireme_gateway_tls_handshake_failures_total",
                "TLS handshakes of clients that failed, or asked for an unknown name",
            )?,
            dropped_lines: IntCounter::new(
                "trireme_gateway_access_log_dropped_total",
                "Lines of the access log that were dropped because the output was too slow",
            )?,
        };
        let registry = &metrics.registry;
        registry.register(Box::new(metrics.requests.clone()))?;
        registry.register(Box::new(metrics.durations.clone()))?;
        registry.register(Box::new(metrics.connections.clone()))?;
        registry.register(Box::new(metrics.loads.clone()))?;
        registry.register(Box::new(metrics.failures.clone()))?;
        registry.register(Box::new(metrics.handshake_failures.clone()))?;
        registry.register(Box::new(metrics.dropped_lines.clone()))?;
        Ok(metrics)
    }

    pub fn observe(&self, route: &RouteMetrics, status: StatusCode, duration: Duration) {
        if route.is_deleted.load(Ordering::Relaxed) {
            return;
        }
        let name = route.name.as_str();
        let class = usize::from(status.as_u16() / 100).min(CLASSES.len()) - 1;
        route.requests[class].get_or_init(|| self.requests.with_label_values(&[name, CLASSES[class]])).inc();
        route
            .duration
            .get_or_init(|| self.durations.with_label_values(&[name]))
            .observe(duration.as_secs_f64());
    }

    /// Removes the series of a deleted route, as far as it has any.
    pub fn forget(&self, route: &RouteMetrics) {
        route.is_deleted.store(true, Ordering::Relaxed);
        let route = route.name.as_str();
        CLASSES.iter().for_each(|class| _ = self.requests.remove_label_values(&[route, class]));
        _ = self.durations.remove_label_values(&[route]);
    }
}
