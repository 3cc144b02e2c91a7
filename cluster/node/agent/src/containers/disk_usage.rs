//! Disk usage of pods: root file systems, logs, volumes, and the files that the agent created for them.
//!
//! The kernel does not track usage by directory, so that directory trees are walked, one at a time.
//! Results are cached for a multiple of the time that the walk took, which limits the CPU share of walking.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use runtime::{FsUsage, Runtime, tree_usage};

use crate::containers::container_spec;
use crate::pod::spec;
use crate::pod::state::Run;
use crate::pod::workers::PodView;
use crate::volumes::Layout;

/// Results are reused for this many times the duration of the walk.
const REUSE_FACTOR: u32 = 50;
const SLOW_WALK: Duration = Duration::from_millis(100);
/// Files of the agent that containers can write to, see `container_spec`. The last has their termination messages.
const WRITABLE: [&str; 4] = ["etc-hosts", "resolv.conf", "hostname", "containers"];

/// Disk usage of one pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodDisk {
    pub containers: BTreeMap<String, ContainerDisk>,
    /// `emptyDir` volumes on disk, by name.
    pub volumes: BTreeMap<String, FsUsage>,
    /// `emptyDir` volumes in memory, by name.
    pub memory_volumes: BTreeMap<String, FsUsage>,
    /// `/etc/hosts` and similar files, and termination messages.
    pub files: FsUsage,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ContainerDisk {
    /// Writable layer of the container's root file system.
    pub rootfs: FsUsage,
    pub logs: FsUsage,
}

impl PodDisk {
    /// Usage that counts as ephemeral storage.
    pub fn total(&self) -> FsUsage {
        let containers = self.containers.values().flat_map(|c| [c.rootfs, c.logs]);
        containers.chain(self.volumes.values().copied()).fold(self.files, plus)
    }
}

fn plus(a: FsUsage, b: FsUsage) -> FsUsage {
    FsUsage { used_bytes: a.used_bytes + b.used_bytes, inodes: a.inodes + b.inodes }
}

struct Measurement {
    disk: PodDisk,
    at: Instant,
    took: Duration,
}

/// Measures the disk usage of pods, and caches the latest results.
pub struct DiskUsageProvider {
    runtime: Arc<Runtime>,
    layout: Layout,
    /// Directory of all container logs.
    log_dir: PathBuf,
    latest: Mutex<HashMap<String, Measurement>>,
    /// Held while a pod's directories are walked.
    walking: tokio::sync::Mutex<()>,
}

impl DiskUsageProvider {
    pub fn new(runtime: Arc<Runtime>, layout: Layout, log_dir: PathBuf) -> Self {
        let (latest, walking) = Default::default();
        DiskUsageProvider { runtime, layout, log_dir, latest, walking }
    }

    /// Disk usage of the pod of `view`, at most `max_age` old (somewhat older if the walk takes long).
    pub async fn usage(&self, view: &PodView, max_age: Duration) -> PodDisk {
        let uid = spec::uid(&view.state.pod);
        if let Some(known) = self.recent(uid, max_age) {
            return known;
        }
        let _guard = self.walking.lock().await;
        if let Some(known) = self.recent(uid, max_age) {
            return known;
        }
        let at = Instant::now();
        let disk = self.measure(view).await;
        self.latest.lock().insert(uid.to_owned(), Measurement { disk: disk.clone(), at, took: at.elapsed() });
        disk
    }

    /// Like [`Self::usage`] for metrics: the slow walks of all pods together take about 2 % of a core.
    pub async fn usage_at_low_cost(&self, view: &PodView) -> PodDisk {
        let slow_walks = {
            let latest = self.latest.lock();
            let slow = |m: &Measurement| Some(m.took).filter(|took| *took >= SLOW_WALK);
            latest
                .get(view.state.uid())
                .and_then(slow)
                .map(|_| latest.values().filter_map(slow).sum::<Duration>())
        };
        self.usage(view, slow_walks.unwrap_or_default() * REUSE_FACTOR).await
    }

    /// Drops the results of all pods except those that `exists` selects by their uid.
    pub fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.latest.lock().retain(|uid, _| exists(uid));
    }

    fn recent(&self, uid: &str, max_age: Duration) -> Option<PodDisk> {
        let latest = self.latest.lock();
        let is_recent = |m: &&Measurement| m.at.elapsed() < max_age.max(m.took * REUSE_FACTOR);
        latest.get(uid).filter(is_recent).map(|m| m.disk.clone())
    }

    async fn measure(&self, view: &PodView) -> PodDisk {
        let mut disk = PodDisk::default();
        for c in &view.state.containers {
            let id = match &c.run {
                Run::Terminated(t) => Some(&t.id),
                run => run.instance().map(|i| &i.id),
            };
            // A container that is being removed counts as empty.
            let rootfs = match id {
                Some(id) => self.runtime.container_fs_usage(id).await.unwrap_or_default(),
                None => FsUsage::default(),
            };
            let container = ContainerDisk { rootfs, logs: FsUsage::default() };
            disk.containers.insert(c.name().to_owned(), container);
        }
        let logs = container_spec::log_dir(&self.log_dir, &view.state.pod);
        let pod_dir = self.layout.pod(spec::uid(&view.state.pod));
        let empty_dirs = self.layout.empty_dirs(spec::uid(&view.state.pod));
        let volumes = spec::spec(&view.state.pod).volumes.iter().flatten();
        let in_memory = volumes.filter(|v| {
            v.empty_dir.as_ref().and_then(|e| e.medium.as_deref()).is_some_and(|medium| !medium.is_empty())
        });
        let in_memory: Vec<String> = in_memory.map(|v| v.name.clone()).collect();
        let walk = move || {
            disk.files = writable_files(&pod_dir);
            for (name, container) in &mut disk.containers {
                container.logs = tree_usage(&logs.join(name));
            }
            for entry in fs::read_dir(empty_dirs).into_iter().flatten().flatten() {
                let name = entry.file_name().to_string_lossy().into_owned();
                let list =
                    if in_memory.contains(&name) { &mut disk.memory_volumes } else { &mut disk.volumes };
                list.insert(name, tree_usage(&entry.path()));
            }
            disk
        };
        tokio::task::spawn_blocking(walk).await.unwrap_or_default()
    }
}

/// Usage of the [`WRITABLE`] files below a pod's directory. Blocking.
fn writable_files(dir: &Path) -> FsUsage {
    WRITABLE.iter().map(|name| tree_usage(&dir.join(name))).fold(FsUsage::default(), plus)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writable_files_of_the_agent_count_as_pod_usage() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("containers/a")).unwrap();
        for name in ["etc-hosts", "resolv.conf", "containers/a/0"] {
            let before = writable_files(dir.path());
            fs::write(dir.path().join(name), vec![1; 100_000]).unwrap();
            let after = PodDisk { files: writable_files(dir.path()), ..PodDisk::default() }.total();
            assert_eq!(after.inodes, before.inodes + 1, "{name}");
            assert!(after.used_bytes >= before.used_bytes + 100_000, "{name}: {before:?} {after:?}");
        }
    }
}
