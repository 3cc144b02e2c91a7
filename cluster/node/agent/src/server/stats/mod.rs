//! Resource usage of the node and its pods: `/stats/summary`, `/metrics/resource`, `/metrics/cadvisor`, and the agent's
//! own `/metrics`.
//!
//! - this file: collection; `summary`, `resource`, `cadvisor`: the three output formats; `text`: Prometheus text format
//! - `volumes`: usage of volumes with claims
//! - `machine`: the node as a whole; `process`: the agent's process; `rates`: recent CPU usage; `history`: usage of the last day

pub(crate) mod cadvisor;
mod machine;
pub(crate) mod process;
mod rates;
pub(crate) mod resource;
pub(crate) mod summary;
mod text;
mod usage_series;
pub(crate) mod volumes;

use std::path::PathBuf;
use std::sync::Arc;

use runtime::{Runtime, Stats, VersionInfo};

use crate::containers::disk_usage::DiskUsageProvider;
use crate::pod::spec;
use crate::pod::workers::{PodView, PodWorkers};
use crate::volumes::stats::VolumeStatsProvider;

pub use cadvisor::cadvisor;
pub use process::process;
pub use rates::CpuRates;
pub use resource::resource;
pub use summary::{DISK_AGE, summary};
pub use text::Text;
pub use usage_series::UsageSeries;
pub use volumes::volumes;

/// Measures the resource usage of the node and its pods.
pub struct StatsProvider {
    pub runtime: Arc<Runtime>,
    pub workers: PodWorkers,
    pub disk_usage: Arc<DiskUsageProvider>,
    pub volumes: VolumeStatsProvider,
    pub cpu_rates: CpuRates,
    pub series: UsageSeries,
    pub node_name: String,
    pub version: VersionInfo,
    /// Data directory of the agent.
    pub data_dir: PathBuf,
}

/// Usage of one running container.
struct Sample<'v> {
    pod: &'v PodView,
    container: &'v str,
    id: &'v str,
    started_at: jiff::Timestamp,
    stats: Stats,
}

impl Sample<'_> {
    fn namespace(&self) -> &str {
        spec::namespace(&self.pod.state.pod)
    }

    fn pod_name(&self) -> &str {
        spec::name(&self.pod.state.pod)
    }
}

fn samples<'v>(runtime: &Runtime, view: &'v PodView) -> Vec<Sample<'v>> {
    let running = view.state.containers.iter().filter_map(|c| {
        let instance = c.run.instance()?;
        // A container that has just ended has no counters any more.
        let stats = runtime.stats(&instance.id).ok()?;
        let id = instance.id.as_str();
        let started_at = instance.started_at;
        Some(Sample { pod: view, container: c.name(), id, started_at, stats })
    });
    running.collect()
}
