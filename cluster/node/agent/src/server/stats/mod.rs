//! Resource usage of the node and its pods: `/stats/summary`, `/metrics/resource`, `/metrics/cadvisor`, and the agent's
//! own `/metrics`.
//!
//! - this file: collection; `summary`, `resource`, `cadvisor`: the three output formats; `text`: Prometheus text format
//! - `storage`: measures disks and volumes; `volumes`: metrics of those with claims
//! - `machine`: the node as a whole; `process`: the agent's process; `rates`: recent CPU usage; `history`: usage of the last day

pub(crate) mod cadvisor;
mod machine;
pub(crate) mod process;
mod rates;
pub(crate) mod resource;
mod storage;
pub(crate) mod summary;
mod text;
mod usage_series;
pub(crate) mod volumes;

use std::path::PathBuf;
use std::sync::Arc;

use runtime::{Counters, Detail, Runtime, VersionInfo};

use crate::pod::spec;
use crate::pod::workers::{PodView, PodWorkers};

pub use cadvisor::cadvisor;
pub use process::process;
pub use rates::CpuRates;
pub use resource::resource;
pub use storage::StorageUsage;
pub use summary::summary;
pub use text::Text;
pub use usage_series::UsageSeries;
pub use volumes::volumes;

/// Measures the resource usage of the node and its pods.
pub struct StatsProvider {
    pub runtime: Arc<Runtime>,
    pub workers: PodWorkers,
    pub storage: Arc<StorageUsage>,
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
    counters: Counters,
}

impl Sample<'_> {
    fn namespace(&self) -> &str {
        spec::namespace(&self.pod.state.pod)
    }

    fn pod_name(&self) -> &str {
        spec::name(&self.pod.state.pod)
    }
}

fn samples<'v>(runtime: &Runtime, view: &'v PodView, detail: Detail) -> Vec<Sample<'v>> {
    let running = view.state.containers.iter().filter_map(|c| {
        let instance = c.run.instance()?;
        // A container that has just ended has no counters any more.
        let counters = runtime.counters(&instance.id, detail).ok()?;
        let id = instance.id.as_str();
        let started_at = instance.started_at;
        Some(Sample { pod: view, container: c.name(), id, started_at, counters })
    });
    running.collect()
}
