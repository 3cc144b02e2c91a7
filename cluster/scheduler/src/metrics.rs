//! `scheduler_*` metrics, with the names and labels of kube-scheduler.

use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGaugeVec, Opts, Registry,
    core::Collector,
};
use std::time::Duration;

#[derive(Clone)]
pub(crate) struct Metrics {
    attempts: IntCounterVec,
    attempt_duration: HistogramVec,
    algorithm_duration: Histogram,
    pending: IntGaugeVec,
    preemption_attempts: IntCounter,
    preemption_victims: Histogram,
}

impl Metrics {
    pub fn new(registry: &Registry) -> Self {
        let buckets = || prometheus::exponential_buckets(0.0001, 2.0, 16).expect("valid buckets");
        let histogram = |name: &str, help: &str| HistogramOpts::new(name, help).buckets(buckets());
        let metrics = Self {
            attempts: IntCounterVec::new(
                Opts::new("scheduler_schedule_attempts_total", "Attempts to schedule a pod, by result."),
                &["result", "profile"],
            )
            .expect("valid metric"),
            attempt_duration: HistogramVec::new(
                histogram(
                    "scheduler_scheduling_attempt_duration_seconds",
                    "Duration of a scheduling attempt in seconds, binding included.",
                ),
                &["result", "profile"],
            )
            .expect("valid metric"),
            algorithm_duration: Histogram::with_opts(histogram(
                "scheduler_scheduling_algorithm_duration_seconds",
                "Duration of the scheduling decision in seconds, without binding.",
            ))
            .expect("valid metric"),
            preemption_attempts: IntCounter::with_opts(Opts::new(
                "scheduler_preemption_attempts_total",
                "Preemptions that selected victims.",
            ))
            .expect("valid metric"),
            preemption_victims: Histogram::with_opts(
                HistogramOpts::new("scheduler_preemption_victims", "Number of victims of a preemption.")
                    .buckets(vec![1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0]),
            )
            .expect("valid metric"),
            pending: IntGaugeVec::new(
                Opts::new("scheduler_pending_pods", "Pods without a node, by queue."),
                &["queue"],
            )
            .expect("valid metric"),
        };
        let collectors: [Box<dyn Collector>; 6] = [
            Box::new(metrics.preemption_attempts.clone()),
            Box::new(metrics.preemption_victims.clone()),
            Box::new(metrics.attempts.clone()),
            Box::new(metrics.attempt_duration.clone()),
            Box::new(metrics.algorithm_duration.clone()),
            Box::new(metrics.pending.clone()),
        ];
        for collector in collectors {
            if let Err(error) = registry.register(collector) {
                tracing::debug!(%error, "scheduler metric is registered already");
            }
        }
        metrics
    }

    pub fn observe_algorithm(&self, took: Duration) {
        self.algorithm_duration.observe(took.as_secs_f64());
    }

    pub fn observe_attempt(&self, result: &str, took: Duration) {
        let labels = [result, "default-scheduler"];
        self.attempts.with_label_values(&labels).inc();
        self.attempt_duration.with_label_values(&labels).observe(took.as_secs_f64());
    }

    pub fn observe_preemption(&self, victims: usize) {
        self.preemption_attempts.inc();
        self.preemption_victims.observe(victims as f64);
    }

    pub fn set_pending(&self, [active, backoff, unschedulable]: [usize; 3]) {
        for (queue, count) in [("active", active), ("backoff", backoff), ("unschedulable", unschedulable)] {
            self.pending.with_label_values(&[queue]).set(count as i64);
        }
    }
}
