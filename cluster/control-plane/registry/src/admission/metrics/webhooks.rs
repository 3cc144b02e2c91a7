//! Metrics of webhook calls, with Kubernetes' names.

use std::collections::HashSet;
use std::time::Duration;

use kinds::admission::policy::Matched;
use prometheus::{HistogramOpts, HistogramVec, IntCounterVec, Opts, Registry};

use crate::series::{self, Family};

const BUCKETS: &[f64] = &[0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0];

const CONDITION_BUCKETS: &[f64] = &[0.001, 0.005, 0.01, 0.025, 0.1, 0.2, 0.25];

/// Status codes above this are counted as this one, to limit the number of labels.
const MAX_STATUS_CODE: u16 = 600;

/// Outcome of a webhook call, as the metrics count it.
pub(crate) struct CallOutcome {
    /// Value of the label `error_type`.
    pub error_type: &'static str,
    /// HTTP status code.
    pub code: u16,
    /// The call did not admit the request.
    pub failed: bool,
    /// The request continues despite the failure.
    pub ignored: bool,
}

/// Metrics of webhook calls. The label `type` is `admit` or `validating`.
pub struct WebhookMetrics {
    durations: HistogramVec,
    requests: IntCounterVec,
    rejections: IntCounterVec,
    fail_open: IntCounterVec,
    condition_durations: HistogramVec,
    condition_errors: IntCounterVec,
    condition_exclusions: IntCounterVec,
}

impl WebhookMetrics {
    pub fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let name = |last: &str| format!("apiserver_admission_webhook_{last}");
        let counter =
            |last: &str, help: &str, labels: &[&str]| IntCounterVec::new(Opts::new(name(last), help), labels);
        let conditions = |last: &str, help: &str| {
            let name = format!("apiserver_admission_match_condition_{last}");
            IntCounterVec::new(Opts::new(name, help), &["name", "kind", "type", "operation"])
        };
        let metrics = Self {
            durations: HistogramVec::new(
                HistogramOpts::new(
                    name("admission_duration_seconds"),
                    "Duration of admission webhook calls.",
                )
                .buckets(BUCKETS.to_vec()),
                &["name", "type", "operation", "rejected"],
            )?,
            requests: counter(
                "request_total",
                "Webhook calls by status code.",
                &["name", "type", "operation", "code", "rejected"],
            )?,
            rejections: counter(
                "rejection_count",
                "Requests rejected by a webhook or a call error.",
                &["name", "type", "operation", "error_type", "rejection_code"],
            )?,
            fail_open: counter(
                "fail_open_count",
                "Requests that failed open: they continued after a call error.",
                &["name", "type"],
            )?,
            condition_durations: HistogramVec::new(
                HistogramOpts::new(
                    "apiserver_admission_match_condition_evaluation_seconds",
                    "Duration of match condition evaluations.",
                )
                .buckets(CONDITION_BUCKETS.to_vec()),
                &["name", "kind", "type", "operation"],
            )?,
            condition_errors: conditions(
                "evaluation_errors_total",
                "Evaluations of match conditions that failed.",
            )?,
            condition_exclusions: conditions(
                "exclusions_total",
                "Requests that match conditions have excluded.",
            )?,
        };
        registry.register(Box::new(metrics.durations.clone()))?;
        registry.register(Box::new(metrics.requests.clone()))?;
        registry.register(Box::new(metrics.rejections.clone()))?;
        registry.register(Box::new(metrics.fail_open.clone()))?;
        registry.register(Box::new(metrics.condition_durations.clone()))?;
        registry.register(Box::new(metrics.condition_errors.clone()))?;
        registry.register(Box::new(metrics.condition_exclusions.clone()))?;
        Ok(metrics)
    }

    /// Keeps only the series of these webhooks.
    pub(crate) fn retain(&self, names: &HashSet<&str>) {
        let families: [&dyn Family; _] = [
            &self.durations,
            &self.requests,
            &self.rejections,
            &self.fail_open,
            &self.condition_durations,
            &self.condition_errors,
            &self.condition_exclusions,
        ];
        series::retain(&families, |series| names.contains(series.label("name")));
    }

    /// Records an evaluation of a webhook's match conditions.
    pub(crate) fn conditions(
        &self,
        webhook: &str,
        (sort, operation): (&'static str, &'static str),
        took: Duration,
        met: &Matched,
    ) {
        let labels = [webhook, "webhook", sort, operation];
        self.condition_durations.with_label_values(&labels).observe(took.as_secs_f64());
        match met {
            Matched::Yes => {}
            Matched::No(_) => self.condition_exclusions.with_label_values(&labels).inc(),
            Matched::Failed(_) => self.condition_errors.with_label_values(&labels).inc(),
        }
    }

    /// Records a webhook call.
    pub(crate) fn called(
        &self,
        webhook: &str,
        (sort, operation): (&'static str, &'static str),
        took: Duration,
        outcome: &CallOutcome,
    ) {
        let code = outcome.code.min(MAX_STATUS_CODE).to_string();
        let rejected = if outcome.failed && !outcome.ignored { "true" } else { "false" };
        self.durations.with_label_values(&[webhook, sort, operation, rejected]).observe(took.as_secs_f64());
        self.requests.with_label_values(&[webhook, sort, operation, &code, rejected]).inc();
        let error = outcome.error_type;
        match (outcome.ignored, rejected) {
            (true, _) => self.fail_open.with_label_values(&[webhook, sort]).inc(),
            (_, "true") => self.rejections.with_label_values(&[webhook, sort, operation, error, &code]).inc(),
            _ => {}
        }
    }
}
