//! Metrics of admission policies, with Kubernetes' names.

use std::collections::HashSet;
use std::time::Duration;

use prometheus::{HistogramOpts, HistogramVec, IntCounterVec, Opts, Registry};

use crate::series;

const BUCKETS: &[f64] = &[0.000_000_5, 0.001, 0.01, 0.1, 1.0];

/// Number and duration of policy evaluations.
pub struct PolicyMetrics {
    validated: (IntCounterVec, HistogramVec),
    mutated: (IntCounterVec, HistogramVec),
}

impl PolicyMetrics {
    pub fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let pair = |sort: &str, labels: &[&str]| -> Result<_, prometheus::Error> {
            let name = |last: &str| format!("apiserver_{sort}_admission_policy_{last}");
            let checks = IntCounterVec::new(
                Opts::new(name("check_total"), "Evaluations of admission policies by enforcement action."),
                labels,
            )?;
            let durations = HistogramVec::new(
                HistogramOpts::new(
                    name("check_duration_seconds"),
                    "Duration of admission policy evaluations.",
                )
                .buckets(BUCKETS.to_vec()),
                labels,
            )?;
            registry.register(Box::new(checks.clone()))?;
            registry.register(Box::new(durations.clone()))?;
            Ok((checks, durations))
        };
        Ok(Self {
            validated: pair("validating", &["policy", "policy_binding", "error_type", "enforcement_action"])?,
            mutated: pair("mutating", &["policy", "policy_binding", "error_type"])?,
        })
    }

    /// Keeps only the series of these pairs of a policy and a binding.
    pub(crate) fn retain(&self, names: &HashSet<(&str, &str)>) {
        series::retain(&[&self.validated.0, &self.validated.1, &self.mutated.0, &self.mutated.1], |series| {
            names.contains(&(series.label("policy"), series.label("policy_binding")))
        });
    }

    /// `labels`: policy, binding, error type and enforcement action.
    pub(crate) fn validated(&self, labels: [&str; 4], took: Duration) {
        self.validated.0.with_label_values(&labels).inc();
        self.validated.1.with_label_values(&labels).observe(took.as_secs_f64());
    }

    /// `labels`: policy, binding and error type.
    pub(crate) fn mutated(&self, labels: [&str; 3], took: Duration) {
        self.mutated.0.with_label_values(&labels).inc();
        self.mutated.1.with_label_values(&labels).observe(took.as_secs_f64());
    }
}
