//! Model of the pod manager, around the real fencing.

use std::collections::BTreeMap;
use std::sync::Arc;

use agent::Fencing;
use agent::contact::{Contact, ContactRecord};
use agent::pod::input::Input;
use agent::pod::spec;
use agent::pod::state::Stage;
use api::delete::DeleteOptions;
use api::json::json;
use fake_api::{Author, Store, condition};
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::worker::{Worker, initial_state};
use crate::nodes::machine::Machine;

pub struct PodManager {
    fencing: Fencing,
    record: Arc<ContactRecord>,
    contact: watch::Receiver<Contact>,
    /// By uid.
    workers: BTreeMap<String, Worker>,
    fence_queries: JoinSet<Vec<String>>,
    fence_at: Option<Instant>,
    /// A server has sent a list.
    is_current: bool,
    /// A list has arrived since the last tick.
    has_list: bool,
    /// The statuses in the API may be outdated.
    must_report: bool,
}

impl PodManager {
    pub fn new(
        fencing: Fencing,
        record: Arc<ContactRecord>,
        contact: watch::Receiver<Contact>,
    ) -> PodManager {
        PodManager {
            fencing,
            record,
            contact,
            workers: BTreeMap::new(),
            fence_queries: JoinSet::new(),
            fence_at: None,
            is_current: false,
            has_list: false,
            must_report: false,
        }
    }

    /// Handles the pods of this node: from a server (`is_current`), or from the copy on disk.
    pub fn handle_list(&mut self, pods: &[Arc<Pod>], is_current: bool, machine: &mut Machine) {
        for (uid, worker) in &self.workers {
            let input = match pods.iter().find(|pod| spec::uid(pod) == uid) {
                Some(pod) if Arc::ptr_eq(pod, &worker.state.pod) => continue,
                Some(pod) => Input::Updated(pod.clone()),
                None => Input::Removed,
            };
            self.fencing.workers.get(uid).expect("a handle for each worker").send(input);
        }
        for pod in pods {
            let uid = spec::uid(pod);
            if self.workers.contains_key(uid) {
                continue;
            }
            std::fs::create_dir_all(self.fencing.layout.pod(uid)).expect("a directory for the pod");
            let mut state = initial_state(pod.clone(), machine);
            let was_running = machine.containers.get(uid).is_some_and(|container| container.has_sandbox);
            state.fenced |= self.fencing.may_run_elsewhere(pod, is_current, was_running);
            let (worker, handle) = Worker::start(state);
            self.fencing.workers.insert(uid.to_owned(), handle);
            self.workers.insert(uid.to_owned(), worker);
        }
        if is_current && !std::mem::replace(&mut self.is_current, true) {
            machine.containers.retain(|uid, _| self.workers.contains_key(uid));
            self.fencing.query_bound_pods(*self.contact.borrow(), &mut self.fence_queries);
        }
        (self.has_list, self.must_report) = (true, true);
    }

    /// Fences and unfences pods, and runs their workers.
    pub fn run(&mut self, machine: &mut Machine, note: &dyn Fn(&Pod, &str)) {
        let has_changed = self.contact.has_changed().expect("the monitor runs");
        let contact = *self.contact.borrow_and_update();
        if has_changed {
            self.fence_queries = JoinSet::new();
            self.fencing.query_bound_pods(contact, &mut self.fence_queries);
        }
        while let Some(Ok(uids)) = self.fence_queries.try_join_next() {
            self.fencing.unfence(uids.iter());
        }
        let is_due = self.fence_at.is_some_and(|at| at <= Instant::now());
        if std::mem::take(&mut self.has_list) || has_changed || is_due {
            self.fence_at = self.fencing.fence(contact, self.record.last());
        }
        self.workers.retain(|uid, worker| {
            self.must_report |= worker.run(machine, note);
            let is_gone = worker.state.stage == Stage::Gone;
            !is_gone || self.fencing.workers.remove(uid).is_none()
        });
    }

    /// Writes the statuses that differ, and deletes the pods that have ended.
    pub fn report(&mut self, store: &Store) {
        if !std::mem::take(&mut self.must_report) {
            return;
        }
        for (uid, worker) in &self.workers {
            let pod = &worker.state.pod;
            let ready = if worker.is_ready() { "True" } else { "False" };
            let target = store.target("pods", spec::namespace(pod), spec::name(pod));
            let Some(stored) = store.read(&target).ok().filter(|stored| stored.text("metadata.uid") == uid)
            else {
                continue;
            };
            if worker.must_delete {
                let options = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
                store.delete(Author::Model, &target, &options).expect("the pod exists");
            } else if condition(&stored.value, "Ready") != ready && stored.text("status.phase") != "Failed" {
                let status = json!({"phase": "Running", "observedGeneration": pod.metadata.generation,
                    "conditions": [{"type": "Ready", "status": ready}]});
                store.edit(Author::Model, &target, &mut |pod| pod["status"] = status.clone());
            }
        }
    }
}
