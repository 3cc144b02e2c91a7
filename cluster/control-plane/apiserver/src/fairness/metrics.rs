//! Metrics with Kubernetes' names (`apiserver_flowcontrol_*`). Labels are names of levels and schemas, which only the
//! cluster's operators choose.

use prometheus::{
    Gauge, GaugeVec, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge,
    IntGaugeVec, Opts, Registry,
};

use registry::series::{self, Family};

use super::demand::Demand;
use super::share::{AllocationInput, Limits};

const LEVEL: &str = "priority_level";
const FLOW: [&str; 2] = [LEVEL, "flow_schema"];
/// Kubernetes' buckets start at 5 ms, but here most requests are finished by then.
const SECONDS: &[f64] =
    &[0.0, 0.0001, 0.0005, 0.001, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0];
const QUEUE_LENGTHS: &[f64] = &[0.0, 10.0, 25.0, 50.0, 100.0, 250.0, 500.0, 1000.0];
const SEATS: &[f64] = &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 100.0];
const WATCHERS: &[f64] = &[0.0, 1.0, 10.0, 100.0, 1000.0, 10000.0];

/// All metrics of priority and fairness.
pub(super) struct Metrics {
    rejected: IntCounterVec,
    dispatched: IntCounterVec,
    inqueue: IntGaugeVec,
    inqueue_seats: IntGaugeVec,
    executing: IntGaugeVec,
    executing_seats: IntGaugeVec,
    wait: HistogramVec,
    execution: HistogramVec,
    queue_length: HistogramVec,
    estimated_seats: HistogramVec,
    watch_count: HistogramVec,
    nominal: IntGaugeVec,
    lower: IntGaugeVec,
    upper: IntGaugeVec,
    current: IntGaugeVec,
    highest: IntGaugeVec,
    average: GaugeVec,
    deviation: GaugeVec,
    smoothed: GaugeVec,
    target: GaugeVec,
    progress: GaugeVec,
    fair_fraction: Gauge,
}

fn options(name: &str, help: &str) -> Opts {
    Opts::new(format!("apiserver_flowcontrol_{name}"), help)
}

fn histogram(name: &str, help: &str, buckets: &[f64], labels: &[&str]) -> prometheus::Result<HistogramVec> {
    let name = format!("apiserver_flowcontrol_{name}");
    HistogramVec::new(HistogramOpts::new(name, help).buckets(buckets.to_vec()), labels)
}

fn counter(name: &str, help: &str, labels: &[&str]) -> prometheus::Result<IntCounterVec> {
    IntCounterVec::new(options(name, help), labels)
}

fn flow_gauge(name: &str, help: &str) -> prometheus::Result<IntGaugeVec> {
    IntGaugeVec::new(options(name, help), &FLOW)
}

fn seats_gauge(name: &str, help: &str) -> prometheus::Result<IntGaugeVec> {
    IntGaugeVec::new(options(name, help), &[LEVEL])
}

fn demand_gauge(name: &str, help: &str) -> prometheus::Result<GaugeVec> {
    GaugeVec::new(options(name, help), &[LEVEL])
}

impl Metrics {
    pub(super) fn new(registry: &Registry) -> prometheus::Result<Self> {
        let by = |more: &'static str| [FLOW[0], FLOW[1], more];
        let metrics = Self {
            rejected: counter("rejected_requests_total", "Rejected requests.", &by("reason"))?,
            dispatched: counter("dispatched_requests_total", "Dispatched requests.", &FLOW)?,
            inqueue: flow_gauge("current_inqueue_requests", "Queued requests.")?,
            inqueue_seats: flow_gauge("current_inqueue_seats", "Seats that queued requests need.")?,
            executing: flow_gauge(
                "current_executing_requests",
                "Executing requests; for watches only their start.",
            )?,
            executing_seats: flow_gauge("current_executing_seats", "Seats of executing requests.")?,
            wait: histogram(
                "request_wait_duration_seconds",
                "Duration of waiting in a queue.",
                SECONDS,
                &by("execute"),
            )?,
            execution: histogram(
                "request_execution_seconds",
                "Duration of execution.",
                SECONDS,
                &by("type"),
            )?,
            queue_length: histogram(
                "request_queue_length_after_enqueue",
                "Queue length after a request was added.",
                QUEUE_LENGTHS,
                &FLOW,
            )?,
            estimated_seats: histogram("work_estimated_seats", "Estimated seats per request.", SEATS, &FLOW)?,
            watch_count: histogram("watch_count_samples", "Watchers of a written object.", WATCHERS, &FLOW)?,
            nominal: seats_gauge("nominal_limit_seats", "Nominal seats of the priority level.")?,
            lower: seats_gauge("lower_limit_seats", "Seats that the priority level never lends.")?,
            upper: seats_gauge("upper_limit_seats", "Maximum seats, including borrowed ones.")?,
            current: seats_gauge("current_limit_seats", "Current seats of the priority level.")?,
            highest: seats_gauge("demand_seats_high_watermark", "Maximum seat demand in the last period.")?,
            average: demand_gauge("demand_seats_average", "Average seat demand in the last period.")?,
            deviation: demand_gauge(
                "demand_seats_stdev",
                "Standard deviation of the seat demand in the last period.",
            )?,
            smoothed: demand_gauge("demand_seats_smoothed", "Smoothed seat demand.")?,
            target: demand_gauge("target_seats", "Target of the seat allocation.")?,
            progress: demand_gauge("current_r", "Virtual time of the fair queuing, in seat-seconds.")?,
            fair_fraction: Gauge::with_opts(options(
                "seat_fair_frac",
                "Fraction of the target seats that each level gets.",
            ))?,
        };
        metrics.register(registry)?;
        Ok(metrics)
    }

    fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        for counter in [&self.rejected, &self.dispatched] {
            registry.register(Box::new(counter.clone()))?;
        }
        let gauges = [
            &self.inqueue,
            &self.inqueue_seats,
            &self.executing,
            &self.executing_seats,
            &self.nominal,
            &self.lower,
            &self.upper,
            &self.current,
            &self.highest,
        ];
        for gauge in gauges {
            registry.register(Box::new(gauge.clone()))?;
        }
        for gauge in [&self.average, &self.deviation, &self.smoothed, &self.target, &self.progress] {
            registry.register(Box::new(gauge.clone()))?;
        }
        let histograms =
            [&self.wait, &self.execution, &self.queue_length, &self.estimated_seats, &self.watch_count];
        for histogram in histograms {
            registry.register(Box::new(histogram.clone()))?;
        }
        registry.register(Box::new(self.fair_fraction.clone()))
    }

    /// Returns the metrics of one schema and its level, resolved once.
    pub(super) fn flow(&self, level: &str, schema: &str) -> FlowMetrics {
        let names = [level, schema];
        let rejected = |reason: &str| self.rejected.with_label_values(&[level, schema, reason]);
        let wait = |execute: &str| self.wait.with_label_values(&[level, schema, execute]);
        let execution = |kind: &str| self.execution.with_label_values(&[level, schema, kind]);
        FlowMetrics {
            no_seat: rejected("concurrency-limit"),
            queue_full: rejected("queue-full"),
            timed_out: rejected("time-out"),
            dispatched: self.dispatched.with_label_values(&names),
            inqueue: self.inqueue.with_label_values(&names),
            inqueue_seats: self.inqueue_seats.with_label_values(&names),
            executing: self.executing.with_label_values(&names),
            executing_seats: self.executing_seats.with_label_values(&names),
            wait_dispatched: wait("true"),
            wait_rejected: wait("false"),
            regular: execution("regular"),
            watch: execution("watch"),
            queue_length: self.queue_length.with_label_values(&names),
            estimated_seats: self.estimated_seats.with_label_values(&names),
            watch_count: self.watch_count.with_label_values(&names),
        }
    }

    /// Removes the series of deleted levels and schemas. `exists` gets a level, and a schema unless the series has none.
    pub(super) fn retain(&self, exists: impl Fn(&str, &str) -> bool) {
        let families: [&dyn Family; _] = [
            &self.rejected,
            &self.dispatched,
            &self.inqueue,
            &self.inqueue_seats,
            &self.executing,
            &self.executing_seats,
            &self.wait,
            &self.execution,
            &self.queue_length,
            &self.estimated_seats,
            &self.watch_count,
            &self.nominal,
            &self.lower,
            &self.upper,
            &self.current,
            &self.highest,
            &self.average,
            &self.deviation,
            &self.smoothed,
            &self.target,
            &self.progress,
        ];
        series::retain(&families, |series| exists(series.label(LEVEL), series.label(FLOW[1])));
    }

    pub(super) fn limits(&self, level: &str, limits: Limits) {
        self.nominal.with_label_values(&[level]).set(limits.nominal as i64);
        self.lower.with_label_values(&[level]).set(limits.lower as i64);
        self.upper.with_label_values(&[level]).set(limits.upper as i64);
    }

    pub(super) fn current(&self, level: &str, seats: usize) {
        self.current.with_label_values(&[level]).set(seats as i64);
    }

    pub(super) fn adjusted(&self, level: &str, input: &AllocationInput, seats: usize, progress: f64) {
        let Demand { highest, average, deviation, smoothed } = input.demand;
        self.current(level, seats);
        self.highest.with_label_values(&[level]).set(highest as i64);
        self.average.with_label_values(&[level]).set(average);
        self.deviation.with_label_values(&[level]).set(deviation);
        self.smoothed.with_label_values(&[level]).set(smoothed);
        self.target.with_label_values(&[level]).set(input.target());
        self.progress.with_label_values(&[level]).set(progress);
    }

    pub(super) fn fair_fraction(&self, fraction: f64) {
        self.fair_fraction.set(fraction);
    }
}

/// See [`Metrics::flow`].
pub(super) struct FlowMetrics {
    pub no_seat: IntCounter,
    pub queue_full: IntCounter,
    pub timed_out: IntCounter,
    pub dispatched: IntCounter,
    pub inqueue: IntGauge,
    pub inqueue_seats: IntGauge,
    pub executing: IntGauge,
    pub executing_seats: IntGauge,
    pub wait_dispatched: Histogram,
    pub wait_rejected: Histogram,
    pub regular: Histogram,
    pub watch: Histogram,
    pub queue_length: Histogram,
    pub estimated_seats: Histogram,
    pub watch_count: Histogram,
}
