//! Handles of the pod workers, by which the rest of the agent sees pods and sends inputs to their state machines.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, mpsc, watch};

use super::input::Input;
use super::spec;
use super::state::{PodState, Stage};

/// Message to a pod worker.
#[derive(Clone, Debug)]
pub enum Message {
    Input(Input),
    /// The runtime reports that this container has ended: its exit status is to be collected.
    ContainerExited(String),
    /// The cgroups of the pod and its containers are to be compared with its resources.
    CheckCgroups,
}

/// Sends messages to a worker. They have no effect if the worker has ended.
#[derive(Clone, Debug)]
pub struct Inbox(mpsc::UnboundedSender<Message>);

impl Inbox {
    pub fn new() -> (Inbox, mpsc::UnboundedReceiver<Message>) {
        let (sender, messages) = mpsc::unbounded_channel();
        (Inbox(sender), messages)
    }

    pub fn send(&self, input: Input) {
        let _ = self.0.send(Message::Input(input));
    }

    pub fn container_exited(&self, id: String) {
        let _ = self.0.send(Message::ContainerExited(id));
    }

    pub fn check_cgroups(&self) {
        let _ = self.0.send(Message::CheckCgroups);
    }
}

/// A worker's state, and the pod status generated from it.
#[derive(Clone)]
pub struct PodView {
    pub state: Arc<PodState>,
    pub status: Arc<PodStatus>,
}

impl PodView {
    /// Returns whether a container of the pod runs.
    pub fn is_running(&self) -> bool {
        self.state.containers.iter().any(|c| c.run.instance().is_some())
    }

    /// Returns whether no container of the pod runs or will run again on this node.
    pub fn has_ended(&self) -> bool {
        matches!(self.state.stage, Stage::Finished | Stage::Purging | Stage::Gone)
    }
}

/// Sends inputs to a worker and shows its state.
#[derive(Clone)]
pub struct WorkerHandle {
    pub inbox: Inbox,
    pub view: watch::Receiver<PodView>,
}

impl WorkerHandle {
    pub fn send(&self, input: Input) {
        self.inbox.send(input);
    }

    pub fn pod(&self) -> Arc<Pod> {
        self.view.borrow().state.pod.clone()
    }
}

/// All pod workers of the node, by uid. Clones share them.
#[derive(Clone, Default)]
pub struct PodWorkers {
    workers: Arc<RwLock<HashMap<String, WorkerHandle>>>,
    /// Admitted pods that wait until their preemption victims have ended, by uid.
    admitted: Arc<Mutex<HashMap<String, Arc<Pod>>>>,
    /// Notified when the resources that the pods request have changed.
    pub requests_changed: Arc<Notify>,
}

impl PodWorkers {
    /// Returns the pod `namespace/name`, with `uid` if given.
    pub fn find(&self, namespace: &str, name: &str, uid: Option<&str>) -> Option<WorkerHandle> {
        let workers = self.workers.read();
        let matches = |h: &&WorkerHandle| {
            let view = h.view.borrow();
            let pod = &view.state.pod;
            spec::namespace(pod) == namespace
                && spec::name(pod) == name
                && uid.is_none_or(|u| u == spec::uid(pod))
        };
        let mut found: Vec<&WorkerHandle> = workers.values().filter(matches).collect();
        // A pod that is being removed may have the same name as its replacement.
        found.sort_by_key(|h| h.view.borrow().state.removed);
        found.first().map(|h| (*h).clone())
    }

    /// Current state and status of all pods.
    pub fn views(&self) -> Vec<PodView> {
        self.workers.read().values().map(|h| h.view.borrow().clone()).collect()
    }

    /// Returns the pod with this uid.
    pub fn get(&self, uid: &str) -> Option<WorkerHandle> {
        self.workers.read().get(uid).cloned()
    }

    /// Returns all pods.
    pub fn all(&self) -> Vec<WorkerHandle> {
        self.workers.read().values().cloned().collect()
    }

    pub fn insert(&self, uid: String, worker: WorkerHandle) {
        self.workers.write().insert(uid, worker);
    }

    pub fn remove(&self, uid: &str) -> Option<WorkerHandle> {
        self.workers.write().remove(uid)
    }

    /// Admitted pods without a worker. Their resources are reserved.
    pub fn admitted(&self) -> Vec<Arc<Pod>> {
        self.admitted.lock().values().cloned().collect()
    }

    /// Reserves resources for an admitted pod until [`Self::take_admitted`].
    pub fn reserve(&self, pod: Arc<Pod>) {
        self.admitted.lock().insert(spec::uid(&pod).to_owned(), pod);
    }

    /// Ends the reservation of a pod.
    pub fn take_admitted(&self, uid: &str) -> Option<Arc<Pod>> {
        self.admitted.lock().remove(uid)
    }

    pub fn is_admitted(&self, uid: &str) -> bool {
        self.admitted.lock().contains_key(uid)
    }
}
