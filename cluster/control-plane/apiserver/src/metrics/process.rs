//! Metrics of this process under the standard names, and its release. They are read whenever metrics are requested.

use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Counter, Gauge, GaugeVec, Opts};
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

use crate::metrics::version::Version;

/// Resource usage of this process.
#[derive(Clone, Copy, Default)]
struct Usage {
    cpu_seconds: f64,
    open_fds: f64,
    max_fds: f64,
    virtual_bytes: f64,
    resident_bytes: f64,
    /// Tasks of the asynchronous runtime.
    tasks: f64,
}

impl Usage {
    fn read() -> Self {
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        let pages = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
        let bytes: Vec<f64> = pages
            .split(' ')
            .filter_map(|pages| pages.parse::<f64>().ok())
            .map(|pages| pages * rustix::param::page_size() as f64)
            .collect();
        let size = |index: usize| bytes.get(index).copied().unwrap_or_default();
        let runtime = tokio::runtime::Handle::try_current();
        Self {
            cpu_seconds: cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9,
            open_fds: std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count) as f64,
            max_fds: getrlimit(Resource::Nofile).current.map_or(f64::INFINITY, |limit| limit as f64),
            virtual_bytes: size(0),
            resident_bytes: size(1),
            tasks: runtime.map_or(0, |runtime| runtime.metrics().num_alive_tasks()) as f64,
        }
    }
}

/// Collector of these metrics.
pub(super) struct Process {
    started: f64,
    version: Version,
    descriptions: Vec<Desc>,
}

impl Process {
    pub(super) fn new(started: f64, version: Version) -> Result<Self, prometheus::Error> {
        let descriptions =
            metrics(started, &version, Usage::default())?.iter().flat_map(|m| m.desc()).cloned().collect();
        Ok(Self { started, version, descriptions })
    }
}

impl Collector for Process {
    fn desc(&self) -> Vec<&Desc> {
        self.descriptions.iter().collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        match metrics(self.started, &self.version, Usage::read()) {
            Ok(metrics) => metrics.iter().flat_map(|metric| metric.collect()).collect(),
            Err(error) => {
                tracing::error!(%error, "cannot read the metrics of this process");
                Vec::new()
            }
        }
    }
}

fn metrics(
    started: f64,
    version: &Version,
    usage: Usage,
) -> Result<Vec<Box<dyn Collector>>, prometheus::Error> {
    let cpu = Counter::new("process_cpu_seconds_total", "Total user and system CPU time spent in seconds.")?;
    cpu.inc_by(usage.cpu_seconds);
    let gauge = |name: &str, help: &str, value: f64| {
        let gauge = Gauge::new(name, help)?;
        gauge.set(value);
        Ok::<_, prometheus::Error>(Box::new(gauge) as Box<dyn Collector>)
    };
    Ok(Vec::from([
        Box::new(cpu) as Box<dyn Collector>,
        gauge("process_open_fds", "Number of open file descriptors.", usage.open_fds)?,
        gauge("process_max_fds", "Maximum number of open file descriptors.", usage.max_fds)?,
        gauge("process_virtual_memory_bytes", "Virtual memory size in bytes.", usage.virtual_bytes)?,
        gauge("process_resident_memory_bytes", "Resident memory size in bytes.", usage.resident_bytes)?,
        process_start_time(started)?,
        gauge(
            "go_goroutines",
            "Tasks of the asynchronous runtime, the counterpart of goroutines.",
            usage.tasks,
        )?,
        build_info(version)?,
    ]))
}

/// Start time of this process as a metric.
pub(super) fn process_start_time(started: f64) -> Result<Box<dyn Collector>, prometheus::Error> {
    let name = "process_start_time_seconds";
    let gauge = Gauge::new(name, "Start time of the process since unix epoch in seconds.")?;
    gauge.set(started);
    Ok(Box::new(gauge))
}

fn build_info(version: &Version) -> Result<Box<dyn Collector>, prometheus::Error> {
    let labels = [
        "major",
        "minor",
        "git_version",
        "git_commit",
        "git_tree_state",
        "build_date",
        "go_version",
        "compiler",
        "platform",
    ];
    let info = GaugeVec::new(
        Opts::new("kubernetes_build_info", "Always 1. The labels describe the release."),
        &labels,
    )?;
    let values = [
        version.major,
        version.minor,
        &version.git_version,
        &version.git_commit,
        version.git_tree_state,
        version.build_date,
        version.go_version,
        version.compiler,
        &version.platform,
    ];
    info.with_label_values(&values).set(1.0);
    Ok(Box::new(info))
}
