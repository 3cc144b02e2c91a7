//! Scheduling loop: owns the cluster state and the queue, schedules pods, and executes the decisions in concurrent
//! tasks.
//!
//! | file | content |
//! |---|---|
//! | `sources.rs` | the watches; `events.rs` and `pod_events.rs` apply their events |
//! | `attempt.rs` | decides for a pod or for its gang |
//! | `execute.rs` | executes decisions and applies their results; `report.rs` reports failures |
//! | `claims.rs` | writes of ResourceClaims, and their results |
//! | `transfers.rs` | target nodes of local volumes, and room for their pods |
//! | `requests.rs` | API requests |
//! | `caches.rs`, `condition.rs` | the objects that decisions depend on; the conditions of pods and groups |

mod attempt;
pub(crate) mod caches;
mod claims;
mod condition;
mod events;
mod execute;
mod pod_events;
mod report;
mod requests;
mod sources;
#[cfg(test)]
mod tests;
mod transfers;

use crate::{
    config::Config,
    metrics::Metrics,
    queue::{CapacityOffers, SchedulingQueue},
    state::{ClusterState, pod_info::PodInfo},
};
use caches::Caches;
use client::Recorder;
use execute::Outcome;
use futures::StreamExt;
use rules::nodes::LARGE_CLUSTER_NODES;
use sources::Sources;
use std::{
    collections::HashMap,
    convert::Infallible,
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{sync::watch, task::JoinSet, time::Instant};

/// Decisions that are executed concurrently; and, separately, reports of failures.
const MAX_TASKS: usize = 256;
/// Events that wait to be written, at about 500 bytes each. In a burst bindings go first, and their events follow.
const WAITING_EVENTS: usize = 50_000;
/// Pods scheduled before watch events are handled again.
const BATCH: usize = 32;
/// Pause of a standby, in which the changes of each object are merged.
const STANDBY_DELAY: Duration = Duration::from_millis(100);

pub struct SchedulingLoop {
    client: kube::Client,
    config: Arc<Config>,
    metrics: Metrics,
    /// By profile.
    recorders: HashMap<String, Recorder>,
    cluster: ClusterState,
    queue: SchedulingQueue,
    offers: CapacityOffers,
    /// Pods without a node that have scheduling gates, by uid.
    gated: HashMap<String, Arc<PodInfo>>,
    /// Pods without a node whose `schedulerName` is that of no profile, by uid. A new configuration may add it.
    foreign: HashMap<String, Arc<PodInfo>>,
    transfers: transfers::OpenTransfers,
    bindings: JoinSet<Outcome>,
    reports: JoinSet<()>,
}

impl SchedulingLoop {
    pub fn new(client: kube::Client, config: Arc<Config>, metrics: Metrics) -> Self {
        Self {
            client,
            metrics,
            recorders: HashMap::new(),
            cluster: ClusterState::default(),
            queue: SchedulingQueue::new(config.backoff),
            offers: CapacityOffers::default(),
            gated: HashMap::new(),
            foreign: HashMap::new(),
            transfers: transfers::OpenTransfers::default(),
            bindings: JoinSet::new(),
            reports: JoinSet::new(),
            config,
        }
    }

    /// Keeps the state of a large cluster current while another server leads, and sends no request. `sources` are set from then on.
    pub async fn stand_by(&mut self, caches: &Caches, sources: &mut Option<Sources>) -> Infallible {
        // In a smaller cluster, a new leader reads all pods within about a second, and the standbys save that memory and CPU time.
        let mut nodes = caches.nodes.later_changes();
        while caches.nodes.len() < LARGE_CLUSTER_NODES {
            nodes.next().await;
        }
        drop(nodes);
        tokio::join!(caches.pods.synced(), caches.replica_sets.synced());
        let sources = sources.insert(Sources::new(caches));
        loop {
            if poll_fn(|context| sources.poll(self, context)).await {
                tokio::time::sleep(STANDBY_DELAY).await;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Schedules pods with a leader's client, until `end`.
    pub async fn run(
        mut self,
        client: kube::Client,
        caches: &Caches,
        sources: Option<Sources>,
        config: watch::Receiver<Arc<Config>>,
        end: impl Future<Output = ()>,
    ) {
        self.client = client;
        let sources = sources.unwrap_or_else(|| Sources::new(caches));
        tokio::select! {
            biased;
            () = end => {}
            () = self.schedule_forever(caches, sources, config) => {}
        }
        self.bindings.shutdown().await;
        self.metrics.reset();
    }

    async fn schedule_forever(
        &mut self,
        caches: &Caches,
        mut sources: Sources,
        mut config: watch::Receiver<Arc<Config>>,
    ) {
        config.mark_changed();
        // Scheduling before all pending events are applied, above all those of the initial lists, would overcommit nodes.
        let mut is_caught_up = false;
        loop {
            if is_caught_up {
                self.place_transfer(caches).await;
            }
            let has_work = !is_caught_up || self.schedule_batch().await;
            self.metrics.update(&mut self.queue, self.gated.len(), &self.cluster);
            self.metrics.framework.set_binding_tasks(self.bindings.len());
            if has_work {
                tokio::task::yield_now().await;
            }
            let deadline = self.queue.next_deadline().filter(|_| self.has_free_tasks());
            let deadline = deadline.into_iter().chain(self.transfers.next_deadline()).min();
            let timer = async {
                match deadline {
                    _ if has_work => {}
                    Some(at) => tokio::time::sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Ok(()) = config.changed() => self.on_config(config.borrow_and_update().clone()),
                is_complete = poll_fn(|context| self.poll_events(&mut sources, caches, context)) => is_caught_up = is_complete,
                () = timer => is_caught_up = true,
            }
        }
    }

    /// Applies watch events and the results of tasks. Ready if there were any, with whether none is left.
    fn poll_events(&mut self, sources: &mut Sources, caches: &Caches, context: &mut Context) -> Poll<bool> {
        let mut result = sources.poll(self, context);
        while let Poll::Ready(Some(outcome)) = self.bindings.poll_join_next(context) {
            self.on_outcome(outcome, caches);
            result = Poll::Ready(result != Poll::Ready(false));
        }
        while let Poll::Ready(Some(_)) = self.reports.poll_join_next(context) {
            result = Poll::Ready(result != Poll::Ready(false));
        }
        result
    }

    /// Schedules up to [`BATCH`] pods. Returns whether more can be scheduled now.
    async fn schedule_batch(&mut self) -> bool {
        for pod in self.queue.take_volume_timeouts(Instant::now()) {
            self.on_volume_failure(&pod, "timed out waiting for the condition");
        }
        if self.has_free_tasks() {
            self.offers.wake(&mut self.queue, &self.cluster, &self.config, Instant::now());
        }
        for _ in 0..BATCH {
            if !self.has_free_tasks() {
                return false;
            }
            let Some(pod) = self.queue.pop(Instant::now()) else { return !self.offers.is_empty() };
            // Extenders take long: the state would be too old for the next pod.
            if self.schedule(pod).await.elapsed() > attempt::MAX_STATE_AGE {
                break;
            }
        }
        true
    }

    fn has_free_tasks(&self) -> bool {
        self.bindings.len() < MAX_TASKS && self.reports.len() < MAX_TASKS
    }

    /// Returns the recorder of the pod's profile, for events with this action.
    fn recorder(&mut self, pod: &PodInfo, action: &'static str) -> Recorder {
        let name = pod.scheduler_name();
        let new = || Recorder::with_capacity(self.client.clone(), name, "", WAITING_EVENTS);
        self.recorders.entry(name.to_owned()).or_insert_with(new).with_action(action)
    }
}
