//! Fencing of pods while this node may be isolated: stops those that must not run twice, and lets them run again when
//! an API server confirms that they still belong to this node.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::ListParams;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::contact::sabotage::{self, Sabotage};
use crate::contact::{Contact, MonitorGrace, fence};
use crate::pod::input::Input;
use crate::pod::spec;
use crate::pod::state::Stage;
use crate::pod::workers::{PodWorkers, WorkerHandle};
use crate::volumes::Layout;

const LIST_RETRY: Duration = Duration::from_millis(500);

/// Stops and restores the pods that must not run twice.
#[derive(Clone)]
pub struct Fencing {
    pub client: kube::Client,
    pub node_name: String,
    pub workers: PodWorkers,
    /// Contains the marks of fenced pods.
    pub layout: Layout,
    pub grace: MonitorGrace,
    pub fenced_pods: prometheus::IntCounter,
}

impl Fencing {
    /// Stops the pods that must not run twice and may have been replaced by now. `last_contact`: time of the last
    /// acknowledged heartbeat. Returns when the next pod must be stopped.
    pub fn fence(&self, contact: Contact, last_contact: Option<Instant>) -> Option<Instant> {
        let Contact::Isolated(since) = contact else { return None };
        // A heartbeat may have been acknowledged in the meantime.
        if last_contact.is_some_and(|last| last > since) {
            return None;
        }
        let mut next = None;
        for worker in self.workers.all() {
            let state = worker.view.borrow().state.clone();
            let Some(limit) =
                self.limit(&state.pod).filter(|_| !state.fenced && state.stage != Stage::Finished)
            else {
                continue;
            };
            let due = since + limit;
            if due > Instant::now() {
                next = Some(next.map_or(due, |next: Instant| next.min(due)));
                continue;
            }
            tracing::warn!(pod = %spec::display(&state.pod),
                "stopping a pod that must not run twice: it may have been replaced on another node");
            self.layout.set_fenced(state.uid(), true);
            self.fenced_pods.inc();
            // The servers count the grace period from `due`, also if this agent was not running then.
            let grace =
                rules::fencing::grace_period(&state.pod).as_secs().saturating_sub(due.elapsed().as_secs());
            worker.send(Input::Fenced { grace_s: grace.clamp(1, spec::MAX_SECONDS as u64) as i64 });
        }
        next
    }

    /// Returns whether a pod without a worker must stay fenced until an API server is reachable: it must not run twice, and
    /// the node has only an old list of its pods. A pod that has been running here all the time continues.
    pub fn may_run_elsewhere(&self, pod: &Pod, is_list_current: bool, was_running: bool) -> bool {
        if is_list_current || sabotage::is(Sabotage::StartsWithoutServer) {
            self.layout.set_fenced(spec::uid(pod), false);
            return false;
        }
        self.limit(pod).is_some() && (!was_running || self.layout.is_fenced(spec::uid(pod)))
    }

    /// Time without contact after which the pod must be stopped because it must not run twice; `None`: never.
    pub(super) fn limit(&self, pod: &Pod) -> Option<Duration> {
        // It cannot run elsewhere, so the servers never release it.
        if self.layout.volume_record(spec::uid(pod)).is_some_and(|record| record.has_local_volume) {
            return None;
        }
        let owns_volume = self.layout.owns_volume(spec::uid(pod));
        fence::limit(pod, owns_volume, self.grace.get())
    }

    /// When contact is restored, queries which fenced pods are still bound to this node.
    pub fn query_bound_pods(&self, contact: Contact, queries: &mut JoinSet<Vec<String>>) {
        // A worker may not have handled its fencing yet: the mark on disk is older.
        let is_fenced = |worker: &WorkerHandle| {
            let state = worker.view.borrow().state.clone();
            state.fenced || self.layout.is_fenced(state.uid())
        };
        if contact == Contact::Good && self.workers.all().iter().any(is_fenced) {
            queries.spawn(bound_pods(self.client.clone(), self.node_name.clone()));
        }
    }

    /// Lifts the fence of pods still bound to this node. The watch removes the others.
    pub fn unfence<'a>(&self, uids: impl Iterator<Item = &'a String>) {
        for uid in uids.filter(|_| !sabotage::is(Sabotage::NeverUnfenced)) {
            self.layout.set_fenced(uid, false);
            if let Some(worker) = self.workers.get(uid) {
                worker.send(Input::Unfenced);
            }
        }
    }
}

/// Returns the uids of the pods that are bound to this node and not being deleted. Retries until an API server answers.
async fn bound_pods(client: kube::Client, node_name: String) -> Vec<String> {
    let api: Api<Pod> = Api::all(client);
    let params = ListParams::default().fields(&format!("spec.nodeName={node_name}"));
    loop {
        match api.list(&params).await {
            Ok(list) => {
                let bound = list.items.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
                return bound.map(|pod| spec::uid(pod).to_owned()).collect();
            }
            Err(error) => tracing::warn!(%error, "pods of this node not listed"),
        }
        tokio::time::sleep(LIST_RETRY).await;
    }
}
