//! Pod manager: runs one worker for each pod of the node, from the API's pods, static pods and running containers.
//!
//! `restored`: pods that a restore has brought back

pub(crate) mod orphans;
mod restored;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use client::{Cache, Change, Changes};
use futures::{FutureExt, StreamExt};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use runtime::{ContainerState, EventKind, Runtime, RuntimeEvent};
use tokio::sync::{broadcast, mpsc, watch};

use crate::common::metrics::Probes;
use crate::fencer::{Arrival, Fencer, Hold};
use crate::images;
use crate::node::stall::ProgressCheck;
use crate::pod::adopt::{Observed, adopt};
use crate::pod::input::Input;
use crate::pod::spec;
use crate::pod::state::PodState;
use crate::pod::workers::PodWorkers;
use crate::pod_worker::{self, WorkerStarter};
use crate::resources::admission::{AdmissionHandler, Decision};
use crate::resources::allocation::AllocationRequest;
use crate::static_pods::{self, MirrorPods, StaticPods};
use crate::volumes::Layout;
use orphans::OrphanCleanup;
use restored::{RestoredPods, Successor};

/// Interval at which unused copies are removed from the disk. A watch can outlast the worker of its last pod.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Starts the workers of the node's pods, and passes events and changes to them.
pub struct PodManager {
    pub runtime: Arc<Runtime>,
    pub layout: Layout,
    /// The API's pods of this node.
    pub cache: Cache<Pod>,
    /// Static pods from the node's manifest files.
    pub static_pods: watch::Receiver<StaticPods>,
    pub mirrors: MirrorPods,
    pub workers: PodWorkers,
    pub starter: Arc<WorkerStarter>,
    pub admission: AdmissionHandler,
    pub progress: ProgressCheck,
    pub orphans: OrphanCleanup,
    pub fencer: Arc<Fencer>,
    pub restored: RestoredPods,
    pub probes: Arc<Probes>,
}

/// Sends the uids of pods to the manager's loop.
struct Notices {
    /// The pod's worker has ended.
    finished: mpsc::UnboundedSender<String>,
    /// The preemption victims of an admitted pod have ended.
    preempted: mpsc::UnboundedSender<String>,
}

impl PodManager {
    /// Runs the pod workers. Containers keep running when this future is dropped.
    ///
    /// Starts static pods at once, because the API server may be one of them. The others start when they are listed: by
    /// an API server, or without one from the last copy on disk.
    pub async fn run(self) {
        let mut events = self.runtime.events();
        let (finished_tx, mut finished) = mpsc::unbounded_channel();
        let (preempted_tx, mut preempted) = mpsc::unbounded_channel();
        let notices = Notices { finished: finished_tx, preempted: preempted_tx };
        let mut static_pods = self.static_pods.clone();
        // An error means that the agent is ending.
        let _ = static_pods.wait_for(Option::is_some).await;
        self.sync_static_pods(&notices).await;
        let mut changes = self.cache.changes();
        let mut listed = false;
        let mut is_clean = false;
        let mut deferred = Vec::new();
        let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
        sweep.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = self.cache.synced(), if !listed => {
                    deferred = self.handle_first_list(&mut changes, &notices).await;
                    listed = true;
                }
                () = self.cache.current(), if listed && !is_clean => {
                    self.handle_queued(&mut changes, &notices).await;
                    self.add_deferred(std::mem::take(&mut deferred), &notices).await;
                    self.remove_orphans(&mut changes, &notices).await;
                    is_clean = true;
                    self.restored.set_listed();
                    self.fencer.set_listed();
                }
                change = changes.next(), if listed => match change {
                    Some(change) => self.handle_change(change, &notices).await,
                    None => return,
                },
                Ok(()) = static_pods.changed() => self.sync_static_pods(&notices).await,
                event = events.recv() => match event {
                    Ok(event) => self.handle_event(&event),
                    Err(broadcast::error::RecvError::Lagged(_)) => self.check_all_containers(),
                    Err(broadcast::error::RecvError::Closed) => return,
                },
                _ = sweep.tick(), if is_clean && self.starter.volumes.offline.is_enabled() => {
                    self.orphans.remove_unused_copies();
                }
                () = self.progress.respond() => {}
                Some(uid) = finished.recv() => self.worker_finished(&uid, &notices).await,
                Some(uid) = preempted.recv() => {
                    if let Some(pod) = self.workers.take_admitted(&uid) {
                        self.start_worker(PodState::new(pod, Timestamp::now()), &notices);
                    }
                }
            }
        }
    }

    /// Adopts running pods. Takes them from the queued changes and not from the cache's list: for a pod from elsewhere,
    /// no later change would report a deletion in between.
    async fn handle_queued(&self, changes: &mut Changes<Pod>, notices: &Notices) {
        while let Some(Some(change)) = changes.next().now_or_never() {
            self.handle_change(change, notices).await;
        }
    }

    /// Like [`Self::handle_queued`], but returns the pods that must wait for a current list. The copy on disk may not show that
    /// their containers have run, and a power cut may have erased the runtime's records of them.
    async fn handle_first_list(&self, changes: &mut Changes<Pod>, notices: &Notices) -> Vec<Arc<Pod>> {
        let is_copy = !self.cache.is_current();
        let running = self.runtime.containers().into_iter().filter(|c| c.state == ContainerState::Running);
        let running: HashSet<String> = running.map(|container| container.sandbox_id).collect();
        let may_have_ended = |pod: &Pod| {
            let is_ready = self.runtime.sandbox(spec::uid(pod)).is_some_and(|sandbox| sandbox.ready);
            spec::restart_policy(pod) != "Always" && !is_ready && !running.contains(spec::uid(pod))
        };
        let mut deferred = Vec::new();
        while let Some(Some(change)) = changes.next().now_or_never() {
            match change.new {
                Some(pod) if is_copy && change.old.is_none() && may_have_ended(&pod) => deferred.push(pod),
                _ => self.handle_change(change, notices).await,
            }
        }
        deferred
    }

    /// Adds those of the pods that still exist, and have not changed.
    async fn add_deferred(&self, pods: Vec<Arc<Pod>>, notices: &Notices) {
        for old in pods {
            let uid = spec::uid(&old);
            let current = self.cache.get(spec::namespace(&old), spec::name(&old));
            if let Some(pod) =
                current.filter(|pod| spec::uid(pod) == uid && static_pods::mirrored_hash(pod).is_none())
                && self.workers.get(uid).is_none()
                && !self.workers.is_admitted(uid)
            {
                self.add(static_pods::from_api(pod), notices).await;
            }
        }
    }

    /// Removes leftovers of pods that are no longer bound to this node. Needs a current list from an API server: the
    /// copy on disk may be older than a pod.
    async fn remove_orphans(&self, changes: &mut Changes<Pod>, notices: &Notices) {
        self.handle_queued(changes, notices).await;
        let mut live: HashSet<String> =
            self.workers.views().iter().map(|view| view.state.uid().to_owned()).collect();
        live.extend(self.workers.admitted().iter().map(|pod| spec::uid(pod).to_owned()));
        self.orphans.run(&live).await;
    }

    /// Handles a pod without a worker: adopts it, or admits it as a new pod.
    async fn add(&self, pod: Arc<Pod>, notices: &Notices) {
        let (mut state, unreferenced) = self.initial_state(pod.clone());
        for id in unreferenced {
            let runtime = self.runtime.clone();
            tokio::spawn(async move {
                if let Err(error) = runtime.remove_container(&id).await {
                    tracing::warn!(%error, "container not removed");
                }
            });
        }
        if self.is_new(&state) {
            match self.admission.admit(&pod).await {
                Decision::Admit => {}
                Decision::Reject(rejection) => state.failure = Some(self.admission.reject(&pod, rejection)),
                Decision::AdmitAfterPreemption { victims, shortage } => {
                    let preemption = self.admission.preempt(&victims, &shortage);
                    let uid = spec::uid(&pod).to_owned();
                    let preempted = notices.preempted.clone();
                    self.workers.reserve(pod);
                    tokio::spawn(async move {
                        preemption.await;
                        // The manager may have ended.
                        let _ = preempted.send(uid);
                    });
                    return;
                }
            }
        }
        self.start_worker(state, notices);
    }

    /// Returns whether the pod is new to this node.
    fn is_new(&self, state: &PodState) -> bool {
        let was_started = state.pod.status.as_ref().is_some_and(|s| s.start_time.is_some());
        let exists =
            state.containers.iter().any(|c| c.created) || self.runtime.sandbox(state.uid()).is_some();
        !was_started && !exists && !state.is_deleting() && !state.is_terminal_in_api()
    }

    fn start_worker(&self, mut state: PodState, notices: &Notices) {
        let successor = self.successor_of(&state);
        let pod = state.pod.clone();
        let uid = state.uid().to_owned();
        if successor.is_some() {
            self.fencer.holds.add(&uid, Hold::Successor);
            state.awaits_successor = true;
        }
        let is_current = self.cache.is_current();
        let arrival = Arrival {
            is_current,
            was_running: self.runtime.sandbox(&uid).is_some_and(|sandbox| sandbox.ready),
            is_marked: self.layout.is_fenced(&uid),
            is_exclusive: !is_current && self.layout.is_exclusive(&pod),
        };
        state.fenced |= self.fencer.add(&pod, arrival);
        let worker = self.starter.start(state, notices.finished.clone());
        if spec::is_static(&pod) {
            let maintain = self.mirrors.clone().maintain(worker.clone());
            let shutdown = self.starter.shutdown.clone();
            tokio::spawn(async move { shutdown.run_until_cancelled(maintain).await });
        }
        self.workers.insert(uid, worker.clone());
        if let Some(successor) = successor {
            let holds = self.fencer.holds.clone();
            tokio::spawn(restored::wait_for_successor(worker, successor, self.runtime.clone(), holds));
        }
    }

    /// Returns the pod whose end a pod without a worker must wait for.
    fn successor_of(&self, state: &PodState) -> Option<Successor> {
        if self.restored.must_wait(state) {
            let worker = self.workers.find(spec::namespace(&state.pod), spec::name(&state.pod), None);
            return Some(worker.map_or(Successor::Unknown, Successor::Worker));
        }
        restored::namesake_runs(&self.runtime, &state.pod).then_some(Successor::Containers)
    }

    /// Initial state of a pod: new, or recovered from the runtime and the API. Also returns the ids of its containers
    /// that are no longer referenced.
    fn initial_state(&self, pod: Arc<Pod>) -> (PodState, Vec<String>) {
        let uid = spec::uid(&pod);
        let Some(sandbox) = self.runtime.sandbox(uid) else {
            return adopt(pod, None, Vec::new(), Timestamp::now());
        };
        let containers = spec::all_containers(&pod);
        let observed: Vec<Observed> = self
            .runtime
            .containers_of(uid)
            .iter()
            .map(|c| {
                let container = containers.iter().find(|(_, own)| own.name == c.name).map(|(_, own)| own);
                let image = self
                    .runtime
                    .image(&c.image_id)
                    .map_or_else(|| c.image_id.clone(), |i| images::status_reference(&i));
                pod_worker::observe(&self.layout, container, image, c)
            })
            .collect();
        adopt(pod, sandbox.ready.then_some(sandbox.attempt), observed, Timestamp::now())
    }

    async fn handle_change(&self, change: Change<Pod>, notices: &Notices) {
        if let Some(old) = &change.old
            && change.new.as_ref().is_none_or(|new| spec::uid(new) != spec::uid(old))
        {
            self.cancel_reservation(spec::uid(old));
            if let Some(worker) = self.workers.get(spec::uid(old)) {
                worker.send(Input::Removed);
            }
        }
        let Some(pod) = change.new.map(static_pods::from_api) else { return };
        if static_pods::mirrored_hash(&pod).is_some() {
            return self.check_mirror(pod);
        }
        let was_known = change.old.is_some_and(|old| spec::uid(&old) == spec::uid(&pod));
        match self.workers.get(spec::uid(&pod)) {
            Some(_) if !was_known => self.restored.set_returned(spec::uid(&pod)),
            Some(worker) => {
                if worker.pod().metadata.resource_version != pod.metadata.resource_version {
                    self.fencer.update(&pod);
                    worker.send(Input::Updated(pod));
                }
            }
            None if self.workers.is_admitted(spec::uid(&pod))
                && pod.metadata.deletion_timestamp.is_none() =>
            {
                self.workers.reserve(pod);
            }
            None => {
                self.cancel_reservation(spec::uid(&pod));
                self.add(pod, notices).await;
            }
        }
    }

    /// Drops the reservation of a pod that waited for resources, so that other pods can grow.
    fn cancel_reservation(&self, uid: &str) {
        if self.workers.take_admitted(uid).is_some() {
            // The receiver is gone when the agent ends.
            let _ = self.starter.allocation.send(AllocationRequest::Released);
        }
    }

    /// Deletes a mirror pod without a static pod on this node. The workers of static pods maintain the other mirrors.
    fn check_mirror(&self, mirror: Arc<Pod>) {
        let worker = self.workers.find(spec::namespace(&mirror), spec::name(&mirror), None);
        if !worker.is_some_and(|worker| spec::is_static(&worker.pod())) {
            tokio::spawn(self.mirrors.clone().delete(mirror));
        }
    }

    /// Stops static pods whose manifest was removed or changed, then starts the new ones.
    async fn sync_static_pods(&self, notices: &Notices) {
        let pods = self.static_pods.borrow().clone().unwrap_or_default();
        let views = self.workers.views();
        for view in views.iter().filter(|v| spec::is_static(&v.state.pod) && !v.state.removed) {
            if !pods.iter().any(|p| spec::uid(p) == view.state.uid())
                && let Some(worker) = self.workers.get(view.state.uid())
            {
                worker.send(Input::Removed);
            }
        }
        for pod in pods {
            // If a pod of that name is still terminating, this runs again when it has ended.
            let is_name_taken = self.workers.find(spec::namespace(&pod), spec::name(&pod), None).is_some();
            if !is_name_taken && !self.workers.is_admitted(spec::uid(&pod)) {
                self.add(pod, notices).await;
            }
        }
    }

    fn handle_event(&self, event: &RuntimeEvent) {
        let Some(worker) = self.workers.get(&event.sandbox_id) else { return };
        match event.kind {
            EventKind::Exited => worker.inbox.container_exited(event.container_id.clone()),
            EventKind::SandboxLost => worker.send(Input::SandboxLost),
            EventKind::Started | EventKind::Oom => {}
        }
    }

    /// Checks every container, because runtime events were missed.
    fn check_all_containers(&self) {
        for c in self.runtime.containers() {
            if c.state == ContainerState::Exited {
                self.handle_event(&RuntimeEvent {
                    container_id: c.id,
                    sandbox_id: c.sandbox_id,
                    kind: EventKind::Exited,
                });
            }
        }
    }

    /// Removes a worker that has ended. A static pod may be waiting for its name, a restored one for its uid.
    async fn worker_finished(&self, uid: &str, notices: &Notices) {
        // When the agent stops, all workers end, but their pods do not.
        if self.starter.shutdown.is_cancelled() {
            return;
        }
        let worker = self.workers.remove(uid);
        self.probes.remove(uid);
        self.fencer.remove(uid);
        self.starter.sources.remove_unused();
        let Some(pod) = worker.map(|worker| worker.pod()) else { return };
        if spec::is_static(&pod) {
            self.sync_static_pods(notices).await;
        } else if self.restored.take_returned(uid)
            && let Some(pod) = self.cache.get(spec::namespace(&pod), spec::name(&pod))
            && spec::uid(&pod) == uid
        {
            self.add(static_pods::from_api(pod), notices).await;
        }
    }
}
