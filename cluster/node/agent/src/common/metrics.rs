//! Metrics of the agent, under the kubelet's names.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
};

#[derive(Clone)]
pub struct Metrics {
    pub running_pods: IntGauge,
    pub running_containers: IntGaugeVec,
    /// Time from when a pod is first observed until it is reported as running.
    pub pod_start: Histogram,
    pub runtime_operations: HistogramVec,
    pub runtime_errors: IntCounterVec,
    pub runtime_total: IntCounterVec,
    pub started_containers: IntCounterVec,
    pub terminated_containers: IntCounterVec,
    pub http_requests: IntCounterVec,
    /// Pods evicted because the node was short of a resource.
    pub evictions: IntCounterVec,
    /// Pods preempted by a critical pod.
    pub preemptions: IntCounterVec,
    pub rejections: IntCounterVec,
    pub probes: Arc<Probes>,
    pub archived_until: IntGauge,
    pub fenced_pods: IntCounter,
    pub unfenced_pods: IntGauge,
    pub proxy_waits: HistogramVec,
}

/// Probe results by pod. Removed with their pod, so that the number of time series stays limited.
#[derive(Default)]
pub struct Probes(Mutex<BTreeMap<String, BTreeMap<ProbeLabels, u64>>>);

/// Labels of a counter, in alphabetical order of their names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProbeLabels {
    pub container: String,
    pub namespace: String,
    pub pod: String,
    /// `Liveness`, `Readiness`, `Startup`
    pub kind: &'static str,
    /// `successful`, `failed`
    pub result: &'static str,
}

impl Probes {
    pub fn count(&self, uid: &str, labels: ProbeLabels) {
        *self.0.lock().entry(uid.to_owned()).or_default().entry(labels).or_default() += 1;
    }

    /// Removes the counters of a deleted pod.
    pub fn remove(&self, uid: &str) {
        self.0.lock().remove(uid);
    }

    /// Uid, labels and value of each counter.
    pub fn all(&self) -> Vec<(String, ProbeLabels, u64)> {
        let known = self.0.lock();
        let of = |(uid, counts): (&String, &BTreeMap<ProbeLabels, u64>)| {
            counts.iter().map(|(labels, n)| (uid.clone(), labels.clone(), *n)).collect::<Vec<_>>()
        };
        known.iter().flat_map(of).collect()
    }
}

/// Registers the counter of the requests to the agent's server.
pub fn http_requests(registry: &Registry) -> prometheus::Result<IntCounterVec> {
    let labels = ["method", "path", "server_type", "long_running"];
    Registrar(registry).counter("kubelet_http_requests_total", "Requests to the agent's server.", &labels)
}

fn pod_start_duration() -> Result<Histogram, prometheus::Error> {
    let options = HistogramOpts::new(
        "kubelet_pod_start_duration_seconds",
        "Duration from when a pod is first observed until it is reported as running.",
    );
    Histogram::with_opts(options.buckets(start_buckets()))
}

fn start_buckets() -> Vec<f64> {
    vec![0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0, 300.0]
}

/// Registers metrics as they are created.
struct Registrar<'r>(&'r Registry);

impl Registrar<'_> {
    fn register<M: Collector + Clone + 'static>(&self, metric: M) -> Result<M, prometheus::Error> {
        self.0.register(Box::new(metric.clone()))?;
        Ok(metric)
    }

    fn counter(&self, name: &str, help: &str, labels: &[&str]) -> Result<IntCounterVec, prometheus::Error> {
        self.register(IntCounterVec::new(Opts::new(name, help), labels)?)
    }

    fn histogram(&self, name: &str, help: &str, labels: &[&str]) -> Result<HistogramVec, prometheus::Error> {
        self.register(HistogramVec::new(HistogramOpts::new(name, help).buckets(start_buckets()), labels)?)
    }
}

impl Metrics {
    pub fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let registrar = Registrar(registry);
        let operation = &["operation_type"];
        let containers = Opts::new("kubelet_running_containers", "Containers by state.");
        Ok(Metrics {
            running_pods: registrar
                .register(IntGauge::new("kubelet_running_pods", "Pods that have a running sandbox.")?)?,
            running_containers: registrar.register(IntGaugeVec::new(containers, &["container_state"])?)?,
            pod_start: registrar.register(pod_start_duration()?)?,
            runtime_operations: registrar.histogram(
                "kubelet_runtime_operations_duration_seconds",
                "Operations of the container runtime.",
                operation,
            )?,
            runtime_errors: registrar.counter(
                "kubelet_runtime_operations_errors_total",
                "Failed operations of the container runtime.",
                operation,
            )?,
            runtime_total: registrar.counter(
                "kubelet_runtime_operations_total",
                "Operations of the container runtime.",
                operation,
            )?,
            started_containers: registrar.counter(
                "kubelet_started_containers_total",
                "Containers that were started.",
                &["container_type"],
            )?,
            terminated_containers: registrar.counter(
                "kubelet_terminated_containers_total",
                "Containers that have ended.",
                &["container_type", "exit_code", "reason"],
            )?,
            http_requests: http_requests(registrar.0)?,
            evictions: registrar.counter(
                "kubelet_evictions",
                "Pods evicted, by eviction signal.",
                &["eviction_signal"],
            )?,
            preemptions: registrar.counter(
                "kubelet_preemptions",
                "Pods preempted by a critical pod, by insufficient resource.",
                &["preemption_signal"],
            )?,
            rejections: registrar.counter(
                "kubelet_admission_rejections_total",
                "Pods rejected by the node, by reason.",
                &["reason"],
            )?,
            probes: Arc::default(),
            fenced_pods: registrar.register(IntCounter::new(
                "trireme_fenced_pods_total",
                "Fenced pods that the agent has stopped because the node's promises ran out.",
            )?)?,
            unfenced_pods: registrar.register(IntGauge::new(
                "trireme_fencing_withdrawn_pods",
                "Pods that ask for fencing but are not fenced, because no witness responds or their guard has failed.",
            )?)?,
            proxy_waits: registrar.histogram(
                "trireme_proxy_wait_duration_seconds",
                "Waits of deleted pods for nodes, gateways and open connections: confirmed, timed_out or not_needed.",
                &["result"],
            )?,
            archived_until: registrar.register(IntGauge::new(
                "trireme_log_archive_timestamp_seconds",
                "Time up to which the logs of this node are in the archive; 0 without one.",
            )?)?,
        })
    }

    /// Measures one runtime operation.
    pub async fn operation<T, E>(
        &self,
        name: &str,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let timer = self.runtime_operations.with_label_values(&[name]).start_timer();
        let result = work.await;
        timer.observe_duration();
        self.runtime_total.with_label_values(&[name]).inc();
        if result.is_err() {
            self.runtime_errors.with_label_values(&[name]).inc();
        }
        result
    }
}
