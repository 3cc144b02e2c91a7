//! `scheduler_*` metrics, with the names and labels of kube-scheduler.

use crate::{
    config::Profile,
    plugin_set::Plugin,
    queue::{QueuedPod, SchedulingQueue},
    state::ClusterState,
    trace::Trace,
};
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    core::Collector, exponential_buckets,
};
use std::{sync::LazyLock, time::Duration};

static PLUGIN_NAMES: LazyLock<[String; Plugin::ALL.len()]> = LazyLock::new(|| Plugin::ALL.map(Plugin::name));

#[derive(Clone)]
pub struct Metrics {
    pub is_config_valid: IntGauge,
    attempts: IntCounterVec,
    attempt_duration: HistogramVec,
    algorithm_duration: Histogram,
    pod_duration: HistogramVec,
    pod_attempts: Histogram,
    group_attempts: IntCounterVec,
    preemption_attempts: IntCounter,
    preemption_victims: Histogram,
    pending: IntGaugeVec,
    unschedulable: IntGaugeVec,
    incoming: IntCounterVec,
    cache_size: IntGaugeVec,
    pub framework: FrameworkMetrics,
}

/// Metrics of extension points and plugins.
#[derive(Clone)]
pub struct FrameworkMetrics {
    point_duration: HistogramVec,
    evaluations: IntCounterVec,
    permit_wait: HistogramVec,
    tasks: IntGaugeVec,
    claim_creations: IntCounterVec,
}

/// Registers a metric. Several servers in one process, as in tests, share the first.
fn register<M: Collector + Clone + 'static>(registry: &Registry, metric: prometheus::Result<M>) -> M {
    let metric = metric.expect("valid metric");
    if let Err(error) = registry.register(Box::new(metric.clone())) {
        tracing::debug!(%error, "scheduler metric is registered already");
    }
    metric
}

/// Returns the options of a histogram with `count` buckets that double from `first` on.
fn options(name: &str, help: &str, (first, count): (f64, usize)) -> HistogramOpts {
    HistogramOpts::new(name, help).buckets(exponential_buckets(first, 2.0, count).expect("valid buckets"))
}

impl Metrics {
    pub fn new(registry: &Registry) -> Self {
        let counters = |name, help, labels: &[&str]| {
            register(registry, IntCounterVec::new(Opts::new(name, help), labels))
        };
        let gauges =
            |name, help, labels: &[&str]| register(registry, IntGaugeVec::new(Opts::new(name, help), labels));
        let histogram =
            |name, help, buckets| register(registry, Histogram::with_opts(options(name, help, buckets)));
        let histograms = |name, help, buckets, labels: &[&str]| {
            register(registry, HistogramVec::new(options(name, help, buckets), labels))
        };
        let result = &["result", "profile"];
        let queue = &["queue"];
        let short = (0.0001, 16);
        let valid = "1 if the last content of the scheduler's configuration file was valid, else 0.";
        let preemptions =
            IntCounter::new("scheduler_preemption_attempts_total", "Preemptions that selected victims.");
        Self {
            is_config_valid: register(registry, IntGauge::new("trireme_scheduler_config_valid", valid)),
            attempts: counters(
                "scheduler_schedule_attempts_total",
                "Attempts to schedule a pod, by result.",
                result,
            ),
            attempt_duration: histograms(
                "scheduler_scheduling_attempt_duration_seconds",
                "Duration of a scheduling attempt in seconds, binding included.",
                short,
                result,
            ),
            algorithm_duration: histogram(
                "scheduler_scheduling_algorithm_duration_seconds",
                "Duration of the scheduling decision in seconds, without binding.",
                short,
            ),
            pod_duration: histograms(
                "scheduler_pod_scheduling_sli_duration_seconds",
                "Time from a pod's arrival in the queue to its binding in seconds, by number of attempts.",
                (0.01, 20),
                &["attempts"],
            ),
            pod_attempts: histogram("scheduler_pod_scheduling_attempts", "Attempts per bound pod.", (1.0, 5)),
            group_attempts: counters(
                "scheduler_podgroup_schedule_attempts_total",
                "Attempts to schedule the pods of a gang, by result.",
                result,
            ),
            preemption_attempts: register(registry, preemptions),
            preemption_victims: histogram(
                "scheduler_preemption_victims",
                "Number of victims of a preemption.",
                (1.0, 7),
            ),
            pending: gauges("scheduler_pending_pods", "Pods without a node, by queue.", queue),
            unschedulable: gauges(
                "scheduler_unschedulable_pods",
                "Unschedulable pods, by the plugin that rejected a node for them.",
                &["plugin", "profile"],
            ),
            incoming: counters(
                "scheduler_queue_incoming_pods_total",
                "Pods that were added to a queue, by cause.",
                &["queue", "event"],
            ),
            cache_size: gauges("scheduler_cache_size", "Nodes and pods in the scheduler's state.", &["type"]),
            framework: FrameworkMetrics::new(registry),
        }
    }

    pub fn observe_algorithm(&self, took: Duration) {
        self.algorithm_duration.observe(took.as_secs_f64());
    }

    pub fn observe_attempt(&self, result: &str, profile: &str, took: Duration) {
        self.attempts.with_label_values(&[result, profile]).inc();
        self.attempt_duration.with_label_values(&[result, profile]).observe(took.as_secs_f64());
    }

    pub fn observe_group_attempt(&self, result: &str, profile: &str) {
        self.group_attempts.with_label_values(&[result, profile]).inc();
    }

    pub fn observe_bound(&self, queued: &QueuedPod) {
        let attempts = if queued.attempts < 15 { queued.attempts.to_string() } else { "15+".to_owned() };
        self.pod_duration.with_label_values(&[attempts]).observe(queued.arrived.elapsed().as_secs_f64());
        self.pod_attempts.observe(queued.attempts.into());
    }

    pub fn observe_preemption(&self, victims: usize) {
        self.preemption_attempts.inc();
        self.preemption_victims.observe(victims as f64);
    }

    /// Publishes the sizes of the queues and of the state.
    pub fn update(&self, queue: &mut SchedulingQueue, gated: usize, cluster: &ClusterState) {
        let [active, backoff, unschedulable] = queue.counts();
        for (name, count) in
            [("active", active), ("backoff", backoff), ("unschedulable", unschedulable), ("gated", gated)]
        {
            self.pending.with_label_values(&[name]).set(count as i64);
        }
        for (name, count) in [("nodes", cluster.nodes.registered.len()), ("pods", cluster.pods.len())] {
            self.cache_size.with_label_values(&[name]).set(count as i64);
        }
        for ((name, event), count) in queue.incoming.drain() {
            self.incoming.with_label_values(&[name, event]).inc_by(count);
        }
        for (profile, counts) in queue.counts_by_plugin() {
            for (plugin, count) in Plugin::ALL.iter().zip(counts) {
                self.unschedulable.with_label_values(&[&PLUGIN_NAMES[*plugin as usize], profile]).set(*count);
            }
        }
    }

    /// Resets the gauges when this server stops being the leader.
    pub fn reset(&self) {
        [&self.pending, &self.unschedulable, &self.cache_size, &self.framework.tasks]
            .iter()
            .for_each(|gauges| gauges.reset());
    }
}

impl FrameworkMetrics {
    fn new(registry: &Registry) -> Self {
        let counters = |name, help, labels: &[&str]| {
            register(registry, IntCounterVec::new(Opts::new(name, help), labels))
        };
        let histograms = |name, help, buckets, labels: &[&str]| {
            register(registry, HistogramVec::new(options(name, help, buckets), labels))
        };
        let tasks = Opts::new("scheduler_goroutines", "Tasks that execute decisions, such as bindings.");
        Self {
            point_duration: histograms(
                "scheduler_framework_extension_point_duration_seconds",
                "Duration of all plugins of an extension point for one pod in seconds.",
                (0.0001, 12),
                &["extension_point", "status", "profile"],
            ),
            evaluations: counters(
                "scheduler_plugin_evaluation_total",
                "Nodes that a plugin has filtered or scored.",
                &["plugin", "extension_point", "profile"],
            ),
            permit_wait: histograms(
                "scheduler_permit_wait_duration_seconds",
                "Time for which a pod kept its node while it waited for its gang, in seconds.",
                (0.001, 15),
                &["result"],
            ),
            tasks: register(registry, IntGaugeVec::new(tasks, &["operation"])),
            claim_creations: counters(
                "scheduler_resourceclaim_creates_total",
                "Attempts to create a ResourceClaim for extended resources, by result.",
                &["status"],
            ),
        }
    }

    pub fn observe_decision(&self, trace: &Trace, profile: &Profile) {
        for (point, status, took) in &trace.phases {
            self.observe_point(point, status, &profile.name, *took);
        }
        let filtered = trace.filtered.iter().map(|(plugin, nodes)| (*plugin, "Filter", *nodes));
        let scored = profile.weights.iter().map(|(plugin, _)| (*plugin, "Score", trace.scored));
        for (plugin, point, nodes) in filtered.chain(scored).filter(|(.., nodes)| *nodes > 0) {
            let labels = [PLUGIN_NAMES[plugin as usize].as_str(), point, profile.name.as_str()];
            self.evaluations.with_label_values(&labels).inc_by(nodes as u64);
        }
    }

    pub fn observe_point(&self, point: &str, status: &str, profile: &str, took: Duration) {
        self.point_duration.with_label_values(&[point, status, profile]).observe(took.as_secs_f64());
    }

    pub fn observe_permit_wait(&self, result: &str, took: Duration) {
        self.permit_wait.with_label_values(&[result]).observe(took.as_secs_f64());
    }

    pub fn observe_claim_creation(&self, is_success: bool) {
        self.claim_creations.with_label_values(&[if is_success { "success" } else { "failure" }]).inc();
    }

    pub fn set_binding_tasks(&self, count: usize) {
        self.tasks.with_label_values(&["binding"]).set(count as i64);
    }
}
