//! Metrics of authentication, with Kubernetes' names.

use std::time::{Duration, Instant};

use prometheus::{Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, Opts, Registry};
use sha2::{Digest, Sha256};

const BUCKETS: &[f64] =
    &[0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096];

/// Kubernetes' buckets for the validity of client certificates, in seconds: from half an hour to a year.
const VALIDITY_BUCKETS: &[f64] = &[
    0.0,
    1800.0,
    3600.0,
    7200.0,
    21_600.0,
    43_200.0,
    86_400.0,
    172_800.0,
    345_600.0,
    604_800.0,
    2_592_000.0,
    7_776_000.0,
    15_552_000.0,
    31_104_000.0,
];

pub(crate) struct Metrics {
    attempts: IntCounterVec,
    durations: HistogramVec,
    jwt: HistogramVec,
    pub(crate) reloads: IntCounterVec,
    pub(super) stale_tokens: IntCounter,
    client_certificates: Histogram,
    out_of_date: IntCounterVec,
}

impl Metrics {
    pub(super) fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let buckets = |name: &str, help: &str| HistogramOpts::new(name, help).buckets(BUCKETS.to_vec());
        let metrics = Self {
            attempts: IntCounterVec::new(
                Opts::new("authentication_attempts", "Authentication attempts by result."),
                &["result"],
            )?,
            durations: HistogramVec::new(
                buckets("authentication_duration_seconds", "Time to authenticate, by result."),
                &["result"],
            )?,
            jwt: HistogramVec::new(
                buckets(
                    "apiserver_authentication_jwt_authenticator_latency_seconds",
                    "Time to check a token of a configured issuer.",
                ),
                &["result", "jwt_issuer_hash"],
            )?,
            reloads: IntCounterVec::new(
                Opts::new(
                    "apiserver_authentication_config_controller_automatic_reloads_total",
                    "Reloads of the authentication configuration by status.",
                ),
                &["status"],
            )?,
            stale_tokens: IntCounter::new(
                "serviceaccount_stale_tokens_total",
                "Uses of service account tokens that their owner should have replaced.",
            )?,
            client_certificates: Histogram::with_opts(
                HistogramOpts::new(
                    "apiserver_client_certificate_expiration_seconds",
                    "Remaining validity of the client certificates of requests.",
                )
                .buckets(VALIDITY_BUCKETS.to_vec()),
            )?,
            out_of_date: IntCounterVec::new(
                Opts::new(
                    "trireme_out_of_date_node_certificate_requests_total",
                    "Requests with a node's certificate that has expired or is not yet valid, by result: accepted or refused.",
                ),
                &["result"],
            )?,
        };
        registry.register(Box::new(metrics.attempts.clone()))?;
        registry.register(Box::new(metrics.durations.clone()))?;
        registry.register(Box::new(metrics.jwt.clone()))?;
        registry.register(Box::new(metrics.reloads.clone()))?;
        registry.register(Box::new(metrics.stale_tokens.clone()))?;
        registry.register(Box::new(metrics.client_certificates.clone()))?;
        registry.register(Box::new(metrics.out_of_date.clone()))?;
        Ok(metrics)
    }

    /// Counts an authentication attempt. `result`: success, failure or error.
    pub(super) fn attempt(&self, result: &str, begun: Instant) {
        self.attempts.with_label_values(&[result]).inc();
        self.durations.with_label_values(&[result]).observe(begun.elapsed().as_secs_f64());
    }

    /// Records the remaining validity of a request's client certificate.
    pub(super) fn client_certificate(&self, validity: Duration) {
        self.client_certificates.observe(validity.as_secs_f64());
    }

    pub(super) fn out_of_date_node_certificate(&self, is_accepted: bool) {
        self.out_of_date.with_label_values(&[if is_accepted { "accepted" } else { "refused" }]).inc();
    }

    pub(super) fn jwt(&self, issuer: &str, success: bool, begun: Instant) {
        let result = if success { "success" } else { "failure" };
        let hash = format!("sha256:{}", hex::encode(Sha256::digest(issuer.as_bytes())));
        self.jwt.with_label_values(&[result, &hash]).observe(begun.elapsed().as_secs_f64());
    }
}
