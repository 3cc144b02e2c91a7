//! Pods that a restore of the cluster has brought back after they were deleted.

use std::collections::HashSet;
use std::time::Duration;

use parking_lot::Mutex;
use rules::fencing::{must_run_once, stop_duration};

use crate::fencer::{Hold, Holds};
use crate::pod::input::Input;
use crate::pod::spec;
use crate::pod::state::PodState;
use crate::pod::workers::{PodView, WorkerHandle};

/// Allowance for another node that notices the restore later than this one.
const NOTICE_MARGIN: Duration = Duration::from_secs(5);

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

/// Ends the hold of a restored pod when its successor has ended. If that is not on this node, another one stops it within the
/// grace period.
pub async fn wait_for_successor(worker: WorkerHandle, successor: Option<WorkerHandle>, holds: Holds) {
    let pod = worker.pod();
    tracing::info!(pod = %spec::display(&pod), "restored pod waits for the end of the pod that had replaced it");
    match successor {
        // An error means that the worker has ended.
        Some(mut successor) => drop(successor.view.wait_for(PodView::has_ended).await),
        None => tokio::time::sleep(stop_duration(&pod) + NOTICE_MARGIN).await,
    }
    worker.send(Input::SuccessorEnded);
    holds.release(spec::uid(&pod), Hold::Successor);
}
