//! Measures the disks and volumes of pods in the background, so that no request waits for a tree of files or for a storage server.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use jiff::Timestamp;
use parking_lot::Mutex;
use runtime::Runtime;
use tokio::sync::Notify;

use crate::containers::disk_usage::{DiskUsageProvider, PodDisk};
use crate::pod::workers::{PodView, PodWorkers};
use crate::volumes::Layout;
use crate::volumes::persistent::csi::Csi;
use crate::volumes::stats::{VolumeStats, VolumeStatsProvider};

/// Age at which a measurement is repeated, as in the kubelet. That of a young pod is repeated sooner.
const MAX_AGE: Duration = Duration::from_secs(60);
const MIN_AGE: Duration = Duration::from_secs(1);
/// Interval of the search for outdated measurements. Each request starts one, too.
const INTERVAL: Duration = Duration::from_secs(10);
/// Pods that are measured at once: some may wait for storage that does not respond.
const CONCURRENT_PODS: usize = 8;

/// A measurement of one pod.
pub struct PodStorage {
    pub disk: PodDisk,
    pub volumes: Vec<VolumeStats>,
    at: Instant,
}

/// The latest measurements, by the uid of the pod.
pub struct StorageUsage {
    pub disks: Arc<DiskUsageProvider>,
    volumes: VolumeStatsProvider,
    latest: Mutex<HashMap<String, Arc<PodStorage>>>,
    requested: Notify,
}

impl StorageUsage {
    pub fn new(runtime: &Arc<Runtime>, csi: &Arc<Csi>, layout: &Layout, log_dir: &Path) -> Self {
        let disks = Arc::new(DiskUsageProvider::new(runtime.clone(), layout.clone(), log_dir.to_owned()));
        let volumes = VolumeStatsProvider::new(csi.clone(), layout.clone());
        StorageUsage { disks, volumes, latest: Mutex::default(), requested: Notify::new() }
    }

    /// Returns `None` until the pod was measured.
    pub fn latest(&self, uid: &str) -> Option<Arc<PodStorage>> {
        self.requested.notify_one();
        self.latest.lock().get(uid).cloned()
    }

    /// Takes the measurements. Never returns.
    pub async fn run(&self, workers: &PodWorkers) {
        loop {
            let _is_requested = tokio::time::timeout(INTERVAL, self.requested.notified()).await;
            let mut due = workers.views();
            due.retain(|view| (view.state.is_live() || view.is_running()) && self.is_due(view));
            futures::stream::iter(due).for_each_concurrent(CONCURRENT_PODS, |view| self.measure(view)).await;
            let exists = |uid: &str| workers.get(uid).is_some();
            self.latest.lock().retain(|uid, _| exists(uid));
            self.disks.retain(exists);
        }
    }

    fn is_due(&self, view: &PodView) -> bool {
        let starts =
            view.state.containers.iter().filter_map(|container| Some(container.run.instance()?.started_at));
        let age =
            Timestamp::now().duration_since(starts.max().unwrap_or(view.state.started_at)).unsigned_abs();
        let max_age = (age / 2).clamp(MIN_AGE, MAX_AGE);
        self.latest.lock().get(view.state.uid()).is_none_or(|known| known.at.elapsed() >= max_age)
    }

    async fn measure(&self, view: PodView) {
        let at = Instant::now();
        let (disk, volumes) =
            tokio::join!(self.disks.usage_at_low_cost(&view), self.volumes.measure(&view.state.pod));
        self.latest.lock().insert(view.state.uid().to_owned(), Arc::new(PodStorage { disk, volumes, at }));
    }
}
