//! Scheduling loop: owns the cluster state and the queue, schedules pods, and executes the decisions in concurrent
//! tasks.
//!
//! `events` applies watch events; `execute` executes decisions and applies their results; `requests` has the API requests.

mod events;
mod execute;
mod requests;
#[cfg(test)]
mod tests;

use crate::{
    caches::Caches,
    cluster_state::{ClusterState, uid},
    decision::decide,
    metrics::Metrics,
    queue::SchedulingQueue,
};
use client::Recorder;
use execute::Outcome;
use futures::StreamExt;
use jiff::Timestamp;
use tokio::{task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;

/// Decisions that are executed concurrently.
const MAX_BINDINGS: usize = 64;
/// Pods scheduled before watch events are handled again.
const BATCH: usize = 32;

pub(crate) struct SchedulingLoop {
    client: kube::Client,
    /// `spec.schedulerName` of the pods that are scheduled.
    scheduler_name: String,
    metrics: Metrics,
    recorder: Recorder,
    cluster: ClusterState,
    queue: SchedulingQueue,
    bindings: JoinSet<Outcome>,
}

impl SchedulingLoop {
    /// Returns a loop that schedules the pods of `scheduler_name`.
    pub fn new(client: kube::Client, scheduler_name: &str, metrics: Metrics) -> Self {
        let recorder = Recorder::new(client.clone(), scheduler_name, "");
        Self {
            client,
            scheduler_name: scheduler_name.to_owned(),
            metrics,
            recorder,
            cluster: ClusterState::default(),
            queue: SchedulingQueue::default(),
            bindings: JoinSet::new(),
        }
    }

    /// Schedules pods until `stop`.
    pub async fn run(mut self, caches: Caches, stop: CancellationToken) {
        let mut pods = caches.pods.changes().ready_chunks(1024);
        let mut nodes = caches.nodes.changes().ready_chunks(1024);
        let mut namespaces = caches.namespaces.changes().ready_chunks(1024);
        let mut claims = caches.claims.changes().ready_chunks(1024);
        let mut volumes = caches.volumes.changes().ready_chunks(1024);
        let mut classes = caches.classes.changes().ready_chunks(1024);
        let mut csi_nodes = caches.csi_nodes.changes().ready_chunks(1024);
        let mut attachments = caches.attachments.changes().ready_chunks(1024);
        let mut drivers = caches.drivers.changes().ready_chunks(1024);
        let mut capacities = caches.capacities.changes().ready_chunks(1024);
        let mut budgets = caches.budgets.changes().ready_chunks(1024);
        let mut device_classes = caches.device_classes.changes().ready_chunks(1024);
        let mut resource_slices = caches.resource_slices.changes().ready_chunks(1024);
        let mut resource_claims = caches.resource_claims.changes().ready_chunks(1024);
        // The initial lists are complete when no change is pending for the first time. Scheduling earlier would
        // overcommit nodes whose pods are not listed yet.
        let mut initialized = false;
        loop {
            let more = !initialized || self.schedule_batch();
            let deadline = self.queue.next_deadline();
            let sleep = async {
                match deadline {
                    _ if more => {}
                    Some(at) => tokio::time::sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            // Watch events first, so that decisions use the latest state.
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Some(changes) = nodes.next() => changes.iter().for_each(|change| self.on_node(change)),
                Some(changes) = namespaces.next() => changes.iter().for_each(|change| self.on_namespace(change)),
                Some(changes) = classes.next() => changes.iter().for_each(|change| self.on_class(change)),
                Some(changes) = csi_nodes.next() => changes.iter().for_each(|change| self.on_csi_node(change)),
                Some(changes) = attachments.next() => changes.iter().for_each(|change| self.on_attachment(change)),
                Some(changes) = drivers.next() => changes.iter().for_each(|change| self.on_driver(change)),
                Some(changes) = capacities.next() => changes.iter().for_each(|change| self.on_capacity(change)),
                Some(changes) = volumes.next() => changes.iter().for_each(|change| self.on_volume(change)),
                Some(changes) = claims.next() => changes.iter().for_each(|change| self.on_claim(change)),
                Some(changes) = budgets.next() => changes.iter().for_each(|change| self.on_budget(change)),
                Some(changes) = device_classes.next() => changes.iter().for_each(|change| self.on_device_class(change)),
                Some(changes) = resource_slices.next() => changes.iter().for_each(|change| self.on_resource_slice(change)),
                Some(changes) = resource_claims.next() => changes.iter().for_each(|change| self.on_resource_claim(change)),
                Some(changes) = pods.next() => changes.iter().for_each(|change| self.on_pod(change)),
                Some(outcome) = self.bindings.join_next() => self.on_outcome(outcome, &caches),
                () = sleep => initialized = true,
            }
        }
        self.bindings.shutdown().await;
    }

    /// Schedules up to [`BATCH`] pods. Returns whether more can be scheduled now.
    fn schedule_batch(&mut self) -> bool {
        for pod in self.queue.take_volume_timeouts(Instant::now()) {
            self.on_volume_failure(&pod, "timed out waiting for the condition");
        }
        for _ in 0..BATCH {
            if self.bindings.len() >= MAX_BINDINGS {
                return false;
            }
            let began = Instant::now();
            let Some(pod) = self.queue.pop(began) else {
                self.metrics.set_pending(self.queue.counts());
                return false;
            };
            // Resources that the pod reserved while waiting for its volumes or devices are available to it.
            let had_reservation = self.cluster.remove_pod(uid(&pod));
            let decision = decide(&mut self.cluster, &pod, Timestamp::now());
            self.metrics.observe_algorithm(began.elapsed());
            self.execute(&pod, decision, began);
            if had_reservation && !self.cluster.has_pod(uid(&pod)) {
                self.queue.requeue_all(began);
            }
        }
        true
    }
}
