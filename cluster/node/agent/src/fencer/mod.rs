//! This node's part of fencing: it collects promises, keeps the deadlines of its fenced pods, and declares them in the API.
//! The crate `fencing` has the protocol, and the servers decide which pods ask for it.
//!
//! It runs on a thread of its own, and never blocks that on a disk: a stall must not stop a pod.
//!
//! - this file: the interface for the pod manager; one task for each pod
//! - `declaration`: the writes for one pod; `deadline`: the renewal of its deadline, and its graceful termination
//! - `witnesses`: requests for promises; `choice`: which nodes are the witnesses (pure); `witness`: promises to other nodes
//! - `holds`: pods whose containers may not start; `host`: clock, guards and markers of the machine

mod choice;
mod deadline;
mod declaration;
mod holds;
mod host;
mod witness;
mod witnesses;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use rules::fencing::conditions::may_be_declared;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::common::events::EventRecorder;
use crate::contact::ContactRecord;
use crate::contact::neighbours::Neighbours;
use crate::pod::spec;
use crate::pod::workers::PodWorkers;
use deadline::PodDeadline;
use declaration::{Declarer, Progress};
pub use holds::{Hold, Holds};
pub use host::{FenceHost, LocalHost};
pub use witness::WitnessService;
use witnesses::Witnesses;

/// Time for which a stopping agent tries to withdraw its declarations.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(3);

/// The parts of the agent that fencing uses.
pub struct FencerConfig {
    pub node_name: String,
    pub client: kube::Client,
    pub host: Arc<dyn FenceHost>,
    pub workers: PodWorkers,
    pub neighbours: Arc<Neighbours>,
    pub record: Arc<ContactRecord>,
    pub events: EventRecorder,
    /// Interval of heartbeats, and of requests for promises.
    pub interval: Duration,
    pub stopped_pods: prometheus::IntCounter,
    pub unfenced_pods: prometheus::IntGauge,
}

/// Fences the pods of this node for which the servers request it.
pub struct Fencer {
    pub holds: Holds,
    config: FencerConfig,
    witnesses: Arc<Witnesses>,
    /// By uid.
    pods: Mutex<BTreeMap<String, TrackedPod>>,
    has_new_pod: Notify,
    /// Cancelled when the agent stops.
    withdrawal: CancellationToken,
}

struct TrackedPod {
    /// An earlier agent may have declared it.
    is_inherited: bool,
    /// `None` until its task runs. The sender is dropped when that ends.
    progress: Option<watch::Receiver<Progress>>,
    forgotten: CancellationToken,
}

/// Observed state of a pod without a worker.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    /// The pod is from a server's list, not from the copy on disk.
    pub is_current: bool,
    /// Its sandbox runs.
    pub was_running: bool,
    /// It has the marker that is written before each declaration.
    pub is_marked: bool,
    /// It must not run twice, and could run on another node.
    pub is_exclusive: bool,
}

impl Fencer {
    pub fn new(config: FencerConfig) -> Arc<Fencer> {
        let witnesses = Witnesses::new(
            &config.node_name,
            config.neighbours.clone(),
            config.host.clone(),
            config.interval,
        );
        Arc::new(Fencer {
            holds: Holds::new(config.workers.clone()),
            witnesses: Arc::new(witnesses),
            pods: Mutex::default(),
            has_new_pod: Notify::new(),
            withdrawal: CancellationToken::new(),
            config,
        })
    }

    /// Takes up a pod before its worker starts. Returns whether the worker must start as fenced.
    pub fn add(&self, pod: &Pod, arrival: Arrival) -> bool {
        let uid = spec::uid(pod);
        // Only a lost disk loses the marker, and no sandbox survives that.
        let may_lack_marker = arrival.is_current || !arrival.was_running;
        if arrival.is_marked || (may_lack_marker && may_be_declared(pod)) {
            self.holds.add(uid, Hold::Fence);
            self.track(uid, true);
        }
        self.update(pod);
        // An administrator may have released it while the machine was off.
        if arrival.is_exclusive && !arrival.is_current && !arrival.was_running {
            self.holds.add(uid, Hold::List);
        }
        self.holds.has(uid)
    }

    /// Handles a new version of a pod that has a worker.
    pub fn update(&self, pod: &Pod) {
        let uid = spec::uid(pod);
        if !may_be_declared(pod) {
            return;
        }
        // A disk that was reverted to a snapshot lacks both the marker and the request.
        let is_inherited = self.holds.contains(uid, Hold::List);
        if is_inherited {
            self.holds.add(uid, Hold::Fence);
        }
        self.track(uid, is_inherited);
    }

    /// Drops a pod whose containers have ended for good.
    pub fn remove(&self, uid: &str) {
        self.holds.forget(uid);
        if let Some(tracked) = self.pods.lock().remove(uid) {
            tracked.forgotten.cancel();
            self.config.host.remove_order(uid);
        }
    }

    /// Records that the workers have the first list of a server, and that the sandboxes of all other pods are removed.
    pub fn set_listed(&self) {
        let tracked: Vec<String> = self.pods.lock().keys().cloned().collect();
        tracked.iter().filter(|uid| self.config.workers.get(uid).is_none()).for_each(|uid| self.remove(uid));
        self.holds.release_all(Hold::List);
    }

    pub fn has_pods(&self) -> bool {
        !self.pods.lock().is_empty()
    }

    /// Withdraws all declarations, so that the pods outlive this agent. Without a server, their deadlines stay.
    pub async fn withdraw_all(&self) {
        self.withdrawal.cancel();
        let all: Vec<_> = self.pods.lock().values().filter_map(|pod| pod.progress.clone()).collect();
        let withdrawn = async {
            for mut progress in all {
                // An error means that the pod was removed.
                drop(progress.wait_for(|progress| *progress == Progress::Finished).await);
            }
        };
        if tokio::time::timeout(WITHDRAWAL_TIMEOUT, withdrawn).await.is_err() {
            tracing::warn!(
                "fencing not withdrawn: fenced pods are stopped at their deadlines unless the agent is back by then"
            );
        }
    }

    /// Runs the tasks of the pods, and collects promises. Returns only if a task panics.
    pub async fn run(self: Arc<Self>) {
        let mut tasks = JoinSet::new();
        tasks.spawn(self.witnesses.clone().run());
        for uid in self.config.host.sandboxes() {
            tasks.spawn(self.clone().track_if_guarded(uid));
        }
        loop {
            for (uid, pod) in self.pods.lock().iter_mut().filter(|(_, pod)| pod.progress.is_none()) {
                let (sender, progress) = watch::channel(Progress::Unchecked);
                pod.progress = Some(progress);
                let task = self.clone().fence(uid.clone(), pod.is_inherited, sender);
                let forgotten = pod.forgotten.clone();
                tasks.spawn(async move { forgotten.run_until_cancelled(task).await.unwrap_or_default() });
            }
            tokio::select! {
                () = self.has_new_pod.notified() => {}
                Some(ended) = tasks.join_next() => if ended.is_err() {
                    return;
                },
            }
        }
    }

    /// The deadlines of the previous agent must be renewed before the pods are listed, which can take seconds.
    async fn track_if_guarded(self: Arc<Self>, uid: String) {
        if !matches!(self.config.host.guarded_fence(&uid).await, Ok(None)) {
            self.track(&uid, true);
        }
    }

    fn track(&self, uid: &str, is_inherited: bool) {
        let new = || {
            self.has_new_pod.notify_one();
            TrackedPod { is_inherited, progress: None, forgotten: CancellationToken::new() }
        };
        self.pods.lock().entry(uid.to_owned()).or_insert_with(new);
    }

    /// Fences one pod until its containers have ended for good.
    async fn fence(self: Arc<Self>, uid: String, is_inherited: bool, progress: watch::Sender<Progress>) {
        let config = &self.config;
        let deadline = PodDeadline {
            fence: Mutex::new(deadline::initial_fence(&*config.host, &uid, is_inherited).await),
            failed_renewals: Default::default(),
            is_stopping: AtomicBool::new(false),
            uid,
            host: config.host.clone(),
            workers: config.workers.clone(),
            holds: self.holds.clone(),
            witnesses: self.witnesses.clone(),
            record: config.record.clone(),
            interval: config.interval,
            stopped_pods: config.stopped_pods.clone(),
        };
        let declarer = Declarer {
            deadline: &deadline,
            client: &config.client,
            events: &config.events,
            unfenced_pods: &config.unfenced_pods,
            withdrawal: &self.withdrawal,
            progress: &progress,
        };
        tokio::select! {
            () = deadline.keep() => {}
            () = declarer.run() => {}
        }
        progress.send_replace(Progress::Finished);
    }
}
