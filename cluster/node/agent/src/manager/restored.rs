//! Pods that a restore of the cluster has brought back after they were deleted, and others whose name is still in use.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use rules::fencing::{must_run_once, stop_duration};
use runtime::Runtime;

use crate::fencer::{Hold, Holds};
use crate::pod::input::Input;
use crate::pod::spec;
use crate::pod::state::PodState;
use crate::pod::workers::{PodView, WorkerHandle};

/// Allowance for another node that notices the restore later than this one.
const NOTICE_MARGIN: Duration = Duration::from_secs(5);
/// Interval at which a waiting pod checks the containers of its namesake.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Restored pods that cannot start yet.
#[derive(Default)]
pub struct RestoredPods(Mutex<State>);

#[derive(Default)]
struct State {
    /// A server's list has been handled: from now on, a pod that is new here but has run before was restored.
    is_listed: bool,
    /// Uids of pods whose earlier worker is still removing them.
    returned: HashSet<String>,
}

impl RestoredPods {
    pub fn set_listed(&self) {
        self.0.lock().is_listed = true;
    }

    /// Records that the pod must be added again when its worker has ended.
    pub fn set_returned(&self, uid: &str) {
        self.0.lock().returned.insert(uid.to_owned());
    }

    pub fn take_returned(&self, uid: &str) -> bool {
        self.0.lock().returned.remove(uid)
    }

    /// Returns whether a pod without a worker was restored, and must not run beside the pod that had replaced it.
    pub fn must_wait(&self, state: &PodState) -> bool {
        let has_run = state.pod.status.as_ref().is_some_and(|status| status.start_time.is_some());
        self.0.lock().is_listed
            && has_run
            && !spec::is_static(&state.pod)
            && must_run_once(&state.pod, |_| None)
    }
}

/// Returns whether a pod that must not run twice has yet to start, while another pod of its name runs on this node. That one may
/// have no worker, as after a restart of the agent.
pub fn namesake_runs(runtime: &Runtime, pod: &Pod) -> bool {
    if spec::is_static(pod) || !must_run_once(pod, |_| None) {
        return false;
    }
    let mut running = runtime.sandboxes_named(spec::namespace(pod), spec::name(pod));
    running.retain(|id| runtime.is_sandbox_busy(id));
    !running.is_empty() && running.iter().all(|id| id != spec::uid(pod))
}

/// Location of the pod for which a held one waits.
pub enum Successor {
    Worker(WorkerHandle),
    /// See [`namesake_runs`].
    Containers,
    /// Another node stops it within the grace period, if there is one.
    Unknown,
}

/// Ends the hold of a pod when its successor has ended.
pub async fn wait_for_successor(
    worker: WorkerHandle,
    successor: Successor,
    runtime: Arc<Runtime>,
    holds: Holds,
) {
    let pod = worker.pod();
    tracing::info!(pod = %spec::display(&pod), "pod waits for the end of another pod of its name");
    match successor {
        // An error means that the worker has ended.
        Successor::Worker(mut successor) => drop(successor.view.wait_for(PodView::has_ended).await),
        Successor::Containers => {}
        Successor::Unknown => tokio::time::sleep(stop_duration(&pod) + NOTICE_MARGIN).await,
    }
    while namesake_runs(&runtime, &pod) {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    worker.send(Input::SuccessorEnded);
    holds.release(spec::uid(&pod), Hold::Successor);
}
