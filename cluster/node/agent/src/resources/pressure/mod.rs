//! Node-pressure eviction: when memory, disk or PIDs run out, the node reports pressure, admits no new load, and evicts
//! pods that use more than they requested.
//!
//! - `threshold`: the settings; `plan`: decisions from the available resources (pure); `rank`: order of eviction, and
//!   its messages (pure)
//! - `limits`: pods that exceed their own disk limits (pure); `observe`: measurements of the machine
//! - `system_oom`: kills by the kernel, for events; `filling`: the warning before disk pressure (pure)
//! - `reclaim`: removal of unused data before any pod is evicted; this file: executes the decisions

mod filling;
mod limits;
mod observe;
mod plan;
mod rank;
mod reclaim;
mod system_oom;
mod threshold;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use runtime::{Runtime, Stats};
use tokio::sync::watch;

use crate::common::events::EventRecorder;
use crate::common::metrics::Metrics;
use crate::containers::disk_usage::DiskUsageProvider;
use crate::images::{ImageManager, gc};
use crate::logs::RetainedLogs;
use crate::pod::input::Input;
use crate::pod::spec::Role;
use crate::pod::state::{FailureCause, PodFailure};
use crate::pod::workers::{PodView, PodWorkers, WorkerHandle};
use crate::pod::{qos, spec, total};
use crate::volumes::{DiskReserve, KeptVolumes};
use observe::MemoryStalls;
use plan::{Observations, PastPressure, Relief};
use rank::{Amounts, ContainerUsage, Usage};
pub use threshold::{Amount, Eviction, EvictionOptions, Signal, Threshold};

/// Time to wait for an evicted pod to end before the next one is evicted.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which the removal of a deleted volume's data may delay the check of memory and PIDs.
const KEPT_DATA_TIMEOUT: Duration = Duration::from_secs(1);
/// Grace period of pods evicted under a hard threshold, in seconds.
const HARD_GRACE_S: i64 = 1;

/// Active pressures of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pressures {
    pub memory: bool,
    pub disk: bool,
    pub pid: bool,
    /// A disk is near a threshold, or below it. This is only a warning: it affects no pod.
    pub disk_filling: bool,
}

impl Pressures {
    pub fn is_none(self) -> bool {
        !self.memory && !self.disk && !self.pid
    }

    pub fn is_only_memory(self) -> bool {
        self.memory && !self.disk && !self.pid
    }

    /// Types of the Node conditions that are true.
    pub fn names(self) -> Vec<&'static str> {
        let all = [("MemoryPressure", self.memory), ("DiskPressure", self.disk), ("PIDPressure", self.pid)];
        all.into_iter().filter(|(_, is)| *is).map(|(name, _)| name).collect()
    }
}

/// Returns the free space below which the eviction manager or the image garbage collection removes kept data. Assumes that
/// images and volumes share a disk.
pub fn disk_reserve(settings: &Eviction, images: &gc::Policy) -> DiskReserve {
    let thresholds = settings.thresholds.clone();
    // On a shared disk, the percentage does not refer to the capacity. Otherwise the usage is rounded up.
    let percent = if images.shared_disk { 0 } else { 101u64.saturating_sub(images.high_percent.into()) };
    Arc::new(move |bytes: u64, inodes: u64| {
        let highest = |signals: [Signal; 2], capacity: u64| {
            let relevant = thresholds.iter().filter(|threshold| signals.contains(&threshold.signal));
            relevant.map(|threshold| threshold.minimum.of(capacity)).max().unwrap_or(0)
        };
        (
            highest([Signal::NodeFsAvailable, Signal::ImageFsAvailable], bytes).max(bytes / 100 * percent),
            highest([Signal::NodeFsInodesFree, Signal::ImageFsInodesFree], inodes),
        )
    })
}

/// Evicts pods when the node runs out of resources.
pub struct EvictionManager {
    pub settings: Eviction,
    /// Memory limit of all pods together.
    pub pods_memory_bytes: u64,
    pub runtime: Arc<Runtime>,
    pub workers: PodWorkers,
    pub images: Arc<ImageManager>,
    pub disk_usage: Arc<DiskUsageProvider>,
    pub log_links: crate::logs::LogLinks,
    /// Data directory of the agent.
    pub data_dir: PathBuf,
    pub kept_volumes: KeptVolumes,
    pub retained_logs: RetainedLogs,
    pub events: EventRecorder,
    pub metrics: Metrics,
    pub pressures: watch::Sender<Pressures>,
}

impl EvictionManager {
    /// Monitors the node's resources. Never returns.
    pub async fn run(mut self) {
        self.settings.enforce_allocatable();
        let mut past = PastPressure::default();
        // Uses a monotonic clock, so that setting the machine's clock does not change any interval.
        let started = Timestamp::now();
        let running = Instant::now();
        let now = || {
            let elapsed = SignedDuration::try_from(running.elapsed()).unwrap_or(SignedDuration::MAX);
            started.checked_add(elapsed).unwrap_or(Timestamp::MAX)
        };
        let stalls = MemoryStalls::watch();
        if let Err(error) = &stalls {
            tracing::info!(%error, "no pressure stall information from the kernel: memory is checked periodically");
        }
        let mut stalls = stalls.ok();
        let mut kernel_log = system_oom::KernelLog::open()
            .inspect_err(|error| tracing::info!(%error, "cannot read the kernel's log: no SystemOOM events"));
        loop {
            for message in kernel_log.iter_mut().flat_map(system_oom::KernelLog::oom_messages) {
                self.events.node(true, "SystemOOM", message);
            }
            let observed = self.observe_without_kept_data().await;
            let plan = plan::plan(&self.settings, &mut past, &observed, now());
            let pressures = Pressures { disk_filling: self.is_disk_filling(&observed), ..plan.pressures };
            self.pressures.send_if_modified(|p| std::mem::replace(p, pressures) != pressures);
            let mut relief = None;
            if !self.enforce_limits().await
                && let Some(threshold) = plan.relieve
            {
                relief = Some(self.relieve(threshold, &observed).await);
            }
            let wait = plan::pause(&self.settings, &plan, relief, now());
            let stalled = async {
                match &stalls {
                    Some(stalls) if relief != Some(Relief::Nothing) => stalls.next().await,
                    _ => std::future::pending().await,
                }
            };
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                result = stalled => if let Err(error) = result {
                    tracing::warn!(%error, "pressure stall information lost: memory is checked periodically");
                    stalls = None;
                },
            }
        }
    }

    fn is_disk_filling(&self, observed: &Observations) -> bool {
        let was_filling = self.pressures.borrow().disk_filling;
        let is_filling =
            |unused_bytes| filling::is_filling(&self.settings, observed, unused_bytes, was_filling);
        is_filling(0) && is_filling(gc::unused_bytes(&self.images))
    }

    fn observe(&self) -> Observations {
        observe::observe(&self.runtime, &self.data_dir, self.pods_memory_bytes)
    }

    /// Measures the resources, after the data of deleted volumes has made room: it must cause no pressure.
    async fn observe_without_kept_data(&self) -> Observations {
        loop {
            let mut observed = self.observe();
            let evict = async {
                for signal in plan::short_disks(&self.settings, &observed) {
                    if self.evict_kept_data(signal).await {
                        return true;
                    }
                }
                false
            };
            let evicted = tokio::time::timeout(KEPT_DATA_TIMEOUT, evict).await;
            match evicted {
                Ok(true) => {}
                Ok(false) => return observed,
                // The removal continues. The next check measures the disks again.
                Err(_) => {
                    observed.retain(|signal, _| !signal.is_disk());
                    return observed;
                }
            }
        }
    }

    /// See [`KeptVolumes::evict_oldest`].
    async fn evict_kept_data(&self, signal: Signal) -> bool {
        let is_of_images = matches!(signal, Signal::ImageFsAvailable | Signal::ImageFsInodesFree);
        self.kept_volumes.evict_oldest(if is_of_images { self.runtime.root() } else { &self.data_dir }).await
    }

    /// Evicts pods that exceed their own disk limits. Returns whether there were any.
    async fn enforce_limits(&self) -> bool {
        let mut any = false;
        for worker in self.workers.all() {
            let view = worker.view.borrow().clone();
            let pod = &view.state.pod;
            if !view.state.is_live() || spec::is_critical(pod) || !limits::are_set(pod) {
                continue;
            }
            let used = self.disk_usage.usage(&view, self.settings.check_interval).await;
            if let Some(message) = limits::exceeded(pod, &used) {
                self.metrics.evictions.with_label_values(&["ephemeral-storage.limit"]).inc();
                self.evict(&worker, message, FailureCause::OwnLimit, HARD_GRACE_S);
                any = true;
            }
        }
        any
    }

    /// Frees resources: first removes unused data, then evicts one pod.
    async fn relieve(&self, threshold: Threshold, observed: &Observations) -> Relief {
        let signal = threshold.signal;
        let resource = signal.resource();
        self.events.node(true, "EvictionThresholdMet", format!("Attempting to reclaim {resource}"));
        if signal.is_disk() {
            // Above the threshold, but below its minimum reclaim, there may be kept data again.
            if self.evict_kept_data(signal).await {
                return Relief::Reclaimed;
            }
            let removed = reclaim::remove_unused(
                &self.runtime,
                &self.workers,
                &self.images,
                (&self.retained_logs, &self.log_links),
            )
            .await;
            if removed || plan::is_relieved(&self.settings, &self.observe()) {
                return Relief::Reclaimed;
            }
        }
        let mut all = Vec::new();
        for view in self.workers.views().iter().filter(|v| v.state.is_live()) {
            all.push(self.usage(view, signal).await);
        }
        let Some(first) = rank::first(signal, &all) else {
            tracing::warn!(signal = signal.name(), "eviction threshold met, but no pod can be evicted");
            return Relief::Nothing;
        };
        let Some(worker) = self.workers.get(&first.uid) else { return Relief::Evicted };
        let message = rank::message(&threshold, observed.get(&signal).copied().unwrap_or_default(), first);
        let grace_s = if threshold.grace.is_zero() {
            HARD_GRACE_S
        } else {
            first.grace_s.min(self.settings.max_grace_s).max(HARD_GRACE_S)
        };
        self.metrics.evictions.with_label_values(&[signal.name()]).inc();
        self.evict(&worker, message.clone(), FailureCause::Disrupted(message), grace_s);
        let mut view = worker.view;
        let ended = view.wait_for(PodView::has_ended);
        if tokio::time::timeout(EVICTION_TIMEOUT, ended).await.is_err() {
            tracing::warn!(uid = %first.uid, "an evicted pod has not ended yet");
        }
        Relief::Evicted
    }

    fn evict(&self, worker: &WorkerHandle, message: String, cause: FailureCause, grace_s: i64) {
        let pod = worker.pod();
        tracing::warn!(pod = %spec::display(&pod), %message, "pod evicted");
        self.events.pod(&pod, None, true, "Evicted", message.clone());
        let failure = PodFailure { reason: "Evicted".to_owned(), message, cause };
        worker.send(Input::Terminate { failure, grace_s: Some(grace_s) });
    }

    async fn usage(&self, view: &PodView, signal: Signal) -> Usage {
        let pod = &view.state.pod;
        let uid = spec::uid(pod).to_owned();
        let disk = if signal.is_disk() {
            Some(self.disk_usage.usage(view, self.settings.check_interval).await)
        } else {
            None
        };
        // There are no statistics of a pod that has just ended.
        let stats = self.runtime.sandbox_stats(&uid).ok();
        let requests = total::requests(pod);
        let requested = |name: &str| requests.get(name).map_or(0, |q| q.value().max(0) as u64);
        // Ephemeral containers cannot request resources and are not listed; neither are ended ones.
        let listed = view.state.containers.iter().filter(|c| c.role != Role::Ephemeral && c.run.is_active());
        let containers = listed.map(|c| {
            let request =
                |name: &str| qos::request_milli(&c.spec, name).map_or(0, |m| (m / 1000).max(0) as u64);
            let stats: Option<Stats> = c.run.instance().and_then(|i| self.runtime.stats(&i.id).ok());
            let written = disk.as_ref().and_then(|d| d.containers.get(c.name()));
            ContainerUsage {
                name: c.name().to_owned(),
                memory: Amounts { used: stats.map(|s| s.memory_working_set), requested: request("memory") },
                disk: Amounts {
                    used: written.map(|w| w.rootfs.used_bytes + w.logs.used_bytes),
                    requested: request("ephemeral-storage"),
                },
            }
        });
        let written = disk.as_ref().map(|d| d.total());
        let of_pod = spec::spec(pod).resources.as_ref().and_then(|r| r.requests.as_ref()?.get("memory"));
        Usage {
            name: spec::name(pod).to_owned(),
            pod_level_memory: of_pod.map(|request| request.0.clone()),
            critical: spec::is_critical(pod),
            priority: spec::spec(pod).priority.unwrap_or(0),
            grace_s: spec::grace_s(pod),
            memory: Amounts { used: stats.map(|s| s.memory_working_set), requested: requested("memory") },
            disk: Amounts { used: written.map(|w| w.used_bytes), requested: requested("ephemeral-storage") },
            inodes: written.map(|w| w.inodes),
            pids: stats.map(|s| s.pids),
            containers: containers.collect(),
            uid,
        }
    }
}
