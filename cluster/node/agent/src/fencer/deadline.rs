//! The deadline of one fenced pod: renews it at the pod's guard, and begins the graceful termination when that is due.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use fencing::{Fence, Promises, Terms};
use parking_lot::Mutex;
use runtime::{GuardOrder, RuntimeError};
use tokio::time::{sleep, timeout};

use super::holds::{Hold, Holds};
use super::host::FenceHost;
use super::witnesses::Witnesses;
use crate::contact::ContactRecord;
use crate::pod::input::Input;
use crate::pod::spec;
use crate::pod::workers::{PodWorkers, WorkerHandle};

/// Number of checks of a pod in each interval of heartbeats.
const CHECKS_PER_INTERVAL: u32 = 4;
/// Number of failed renewals after which a pod is no longer fenced.
const MAX_FAILED_RENEWALS: u32 = 8;
const GUARD_RETRY: Duration = Duration::from_secs(1);

pub struct PodDeadline {
    pub uid: String,
    pub fence: Mutex<Fence>,
    /// The worker was asked to stop the pod's containers.
    pub is_stopping: AtomicBool,
    /// Number of consecutive renewals that have not reached the guard.
    pub failed_renewals: AtomicU32,
    pub host: Arc<dyn FenceHost>,
    pub workers: PodWorkers,
    pub holds: Holds,
    pub witnesses: Arc<Witnesses>,
    pub record: Arc<ContactRecord>,
    pub interval: Duration,
    pub stopped_pods: prometheus::IntCounter,
}

/// Returns the state in which an earlier agent has left the pod. Waits while its guard does not respond.
pub async fn initial_fence(host: &dyn FenceHost, uid: &str, is_inherited: bool) -> Fence {
    loop {
        match host.guarded_fence(uid).await {
            Ok(Some(fence)) => return fence,
            Ok(None) if is_inherited => return Fence::unknown(),
            Ok(None) => return Fence::default(),
            Err(error) => tracing::warn!(%error, "deadline of a fenced pod not read"),
        }
        sleep(GUARD_RETRY).await;
    }
}

impl PodDeadline {
    /// Returns when the pod's containers have ended for good.
    pub async fn keep(&self) {
        let mut delivered = None;
        while !self.worker().is_some_and(|worker| worker.view.borrow().has_ended()) {
            self.renew();
            let order = self.order();
            // While promises are missing, the repetition replaces a guard that was killed.
            if delivered.as_ref() != Some(&order) || order.fence.deadline.is_some() {
                let result = timeout(self.interval, self.host.set_order(&self.uid, order.clone())).await;
                let has_succeeded = matches!(result, Ok(Ok(())));
                if has_succeeded {
                    self.failed_renewals.store(0, Ordering::Relaxed);
                } else if self.failed_renewals.fetch_add(1, Ordering::Relaxed) == 0 {
                    tracing::warn!(
                        pod = self.uid,
                        ?result,
                        "deadline of a fenced pod not passed to its guard"
                    );
                }
                delivered = has_succeeded.then_some(order);
            }
            self.direct_worker();
            sleep(self.renewal_pause()).await;
        }
    }

    pub fn worker(&self) -> Option<WorkerHandle> {
        self.workers.get(&self.uid)
    }

    pub fn has_guard_failed(&self) -> bool {
        self.failed_renewals.load(Ordering::Relaxed) >= MAX_FAILED_RENEWALS
    }

    pub fn check_pause(&self) -> Duration {
        self.interval / CHECKS_PER_INTERVAL
    }

    /// A deadline that is far away needs fewer renewals.
    fn renewal_pause(&self) -> Duration {
        let is_near = !self.fence.lock().may_start(self.host.now() + self.interval * 10);
        if is_near || self.holds.has(&self.uid) { self.check_pause() } else { self.interval }
    }

    /// Binds the pod to new terms, too. Returns `false` if the promises are too old for that.
    pub fn prepare(&self, terms: &Terms) -> bool {
        let promises = self.promises();
        let is_prepared = self.fence.lock().prepare(terms, &promises, self.host.now(), self.interval * 2);
        if !is_prepared {
            self.record.request_promise();
        }
        is_prepared
    }

    /// Returns when the guard enforces the current deadline.
    pub async fn deliver(&self) -> Result<(), RuntimeError> {
        self.host.set_order(&self.uid, self.order()).await
    }

    fn promises(&self) -> Promises {
        Promises { servers: self.record.promise(), ..self.witnesses.promises() }
    }

    fn renew(&self) {
        let promises = self.promises();
        let now = self.host.now();
        let mut fence = self.fence.lock();
        fence.renew(&promises, now);
        for terms in &fence.terms {
            self.witnesses.keep_asking(&terms.witnesses);
            // The servers stand in for witnesses that have missed a request.
            if promises.of_witnesses(terms).is_none_or(|at| at + self.interval * 3 / 2 < now) {
                self.record.request_promise();
            }
        }
    }

    fn order(&self) -> GuardOrder {
        // A worker that waits for the disk does not react.
        let has_reacted = self.worker().is_some_and(|worker| worker.view.borrow().state.fenced);
        let fence = self.fence.lock().clone();
        let is_stopping =
            has_reacted && self.is_stopping.load(Ordering::Relaxed) && fence.must_stop(self.host.now());
        // If such a pod exits with 0 on the guard's signal, the next agent would report that it has done its work.
        let can_complete =
            self.worker().is_some_and(|worker| spec::restart_policy(&worker.pod()) != "Always");
        GuardOrder { fence, is_stopping: is_stopping || can_complete }
    }

    /// Stops the pod's containers, or lets them start again.
    pub fn direct_worker(&self) {
        let Some(worker) = self.worker() else { return };
        let now = self.host.now();
        let fence = self.fence.lock().clone();
        if fence.may_start(now) {
            self.is_stopping.store(false, Ordering::Relaxed);
            return self.holds.release(&self.uid, Hold::Fence);
        }
        let Some(deadline) = fence.deadline.filter(|_| fence.must_stop(now)) else { return };
        if self.is_stopping.swap(true, Ordering::Relaxed) {
            return;
        }
        let pod = worker.pod();
        tracing::warn!(pod = %spec::display(&pod), "stopping a fenced pod: neither the servers nor its witnesses respond");
        self.stopped_pods.inc();
        self.holds.add(&self.uid, Hold::Fence);
        // The grace period counts from the deadline, also if this agent was not running then.
        let late_s = (now - deadline.stop_at).as_secs();
        let grace_s = rules::fencing::grace_period(&pod).as_secs().saturating_sub(late_s);
        worker.send(Input::Fenced { grace_s: grace_s.clamp(1, spec::MAX_SECONDS as u64) as i64 });
    }
}
