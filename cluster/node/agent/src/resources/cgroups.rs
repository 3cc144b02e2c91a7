//! Cgroups above the pods, with the kubelet's weights and limits, and the periodic check of all cgroups.
//!
//! | cgroup | CPU weight | memory limit |
//! |---|---|---|
//! | the agent's parent cgroup, which competes with the machine's services | allocatable CPU | |
//! | `kubepods` | allocatable CPU | capacity without the reserved memory |
//! | `kubepods/burstable` | sum of the requests of its pods | |
//! | `kubepods/besteffort` | minimum | |

use std::sync::Arc;
use std::time::Duration;

use api::formats::quantity::Quantity;
use runtime::{Resources, Runtime};
use tokio::time::MissedTickBehavior;

use crate::pod::qos::{self, Class};
use crate::pod::total;
use crate::pod::workers::PodWorkers;

/// Interval of the checks. Each covers the cgroups above the pods, and those of one pod.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maintains the cgroups of a node.
pub struct CgroupManager {
    pub runtime: Arc<Runtime>,
    pub workers: PodWorkers,
    /// Allocatable CPU in millicores.
    pub cpu_milli: i64,
    /// Memory limit of all pods together.
    pub memory_bytes: u64,
}

impl CgroupManager {
    /// Creates the cgroups, and keeps their settings. Never returns.
    pub async fn run(self) {
        for class in [Class::Burstable, Class::BestEffort] {
            if let Err(error) = self.runtime.create_parent(qos::parent_cgroup(class)) {
                tracing::warn!(%error, "cgroup of a QoS class not created");
            }
        }
        let mut checks = tokio::time::interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut unchecked = Vec::new();
        let mut has_failed = false;
        let mut burstable_milli = self.burstable_milli();
        let mut applied_milli = None;
        loop {
            let is_expected = applied_milli.replace(burstable_milli) != Some(burstable_milli);
            match self.apply(burstable_milli) {
                Ok(true) if !is_expected => {
                    tracing::info!("cgroups above the pods had other limits: restored")
                }
                Err(error) if !std::mem::replace(&mut has_failed, true) => {
                    tracing::warn!(%error, "limits of cgroups not set: pods can take more than their share");
                }
                _ => {}
            }
            tokio::select! {
                () = self.workers.requests_changed.notified() => burstable_milli = self.burstable_milli(),
                _ = checks.tick() => {
                    if unchecked.is_empty() {
                        unchecked = self.workers.all().into_iter().map(|worker| worker.inbox).collect();
                        burstable_milli = self.burstable_milli();
                    }
                    unchecked.pop().inspect(|inbox| inbox.check_cgroups());
                }
            }
        }
    }

    /// Returns the CPU that Burstable pods request. Pods that run but are not adopted yet count, too.
    fn burstable_milli(&self) -> i64 {
        let views = self.workers.views();
        let pods = views.iter().filter(|view| !view.has_ended()).map(|view| &view.state.pod);
        let burstable = pods.filter(|pod| qos::class(pod) == Class::Burstable);
        let adopted = burstable.filter_map(|pod| total::requests(pod).get("cpu").map(Quantity::milli_value));
        let others = self.runtime.sandboxes().into_iter().filter(|sandbox| {
            let is_burstable = sandbox.cgroup.parent == qos::parent_cgroup(Class::Burstable);
            sandbox.ready && is_burstable && self.workers.get(&sandbox.id).is_none()
        });
        let shares = others.filter_map(|sandbox| sandbox.cgroup.resources.cpu_shares);
        adopted.chain(shares.map(|shares| (shares * 1000).div_ceil(1024) as i64)).fold(0, i64::saturating_add)
    }

    /// Writes the settings that differ; returns whether there were any. A failure does not skip other cgroups.
    fn apply(&self, burstable_milli: i64) -> Result<bool, runtime::RuntimeError> {
        let groups = [
            ("", self.cpu_milli, None),
            (qos::parent_cgroup(Class::Guaranteed), self.cpu_milli, Some(self.memory_bytes)),
            (qos::parent_cgroup(Class::Burstable), burstable_milli, None),
            (qos::parent_cgroup(Class::BestEffort), 0, None),
        ];
        let results = groups.map(|(group, milli, memory_limit)| {
            let cpu_shares = Some(qos::cpu_shares(milli));
            self.runtime.repair_parent(group, &Resources { cpu_shares, memory_limit, ..Resources::default() })
        });
        results.into_iter().try_fold(false, |any, changed| Ok(any | changed?))
    }
}
