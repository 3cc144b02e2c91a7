//! Metrics of authorization, with Kubernetes' names.

use std::time::Duration;

use prometheus::{HistogramOpts, HistogramVec, IntCounterVec, Opts, Registry};

const BUCKETS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

#[derive(Clone)]
pub(crate) struct Metrics {
    pub(super) decisions: IntCounterVec,
    evaluations: IntCounterVec,
    durations: HistogramVec,
    fail_open: IntCounterVec,
    exclusions: IntCounterVec,
    condition_errors: IntCounterVec,
    pub(crate) reloads: IntCounterVec,
}

impl Metrics {
    pub(super) fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let count = |name: &str, help: &str, labels: &[&str]| {
            let made =
                IntCounterVec::new(Opts::new(format!("apiserver_authorization_{name}"), help), labels)?;
            registry.register(Box::new(made.clone()))?;
            Ok::<_, prometheus::Error>(made)
        };
        let durations = HistogramVec::new(
            HistogramOpts::new(
                "apiserver_authorization_webhook_duration_seconds",
                "Duration of authorization webhook requests.",
            )
            .buckets(BUCKETS.to_vec()),
            &["name", "result"],
        )?;
        registry.register(Box::new(durations.clone()))?;
        Ok(Self {
            decisions: count(
                "decisions_total",
                "Decisions by authorizer and outcome.",
                &["type", "name", "decision"],
            )?,
            evaluations: count(
                "webhook_evaluations_total",
                "Requests to authorization webhooks.",
                &["name", "result"],
            )?,
            durations,
            fail_open: count(
                "webhook_evaluations_fail_open_total",
                "Failed webhook requests after which the next authorizer decided.",
                &["name", "result"],
            )?,
            exclusions: count(
                "match_condition_exclusions_total",
                "Requests for which match conditions excluded a webhook.",
                &["type", "name"],
            )?,
            condition_errors: count(
                "match_condition_evaluation_errors_total",
                "Requests for which the evaluation of match conditions failed.",
                &["type", "name"],
            )?,
            reloads: count(
                "config_controller_automatic_reloads_total",
                "Reloads of the authorization configuration by status.",
                &["status"],
            )?,
        })
    }

    pub(super) fn request_completed(&self, name: &str, result: &str, took: Duration) {
        self.evaluations.with_label_values(&[name, result]).inc();
        self.durations.with_label_values(&[name, result]).observe(took.as_secs_f64());
    }

    pub(super) fn failed_open(&self, name: &str, result: &str) {
        self.fail_open.with_label_values(&[name, result]).inc();
    }

    pub(super) fn skipped_by_conditions(&self, name: &str) {
        self.exclusions.with_label_values(&["Webhook", name]).inc();
    }

    pub(super) fn condition_failed(&self, name: &str) {
        self.condition_errors.with_label_values(&["Webhook", name]).inc();
    }
}
