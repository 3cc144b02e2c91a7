//! Model of the pod manager, around the real fencing.

use std::collections::BTreeMap;
use std::sync::Arc;

use agent::fencer::{Arrival, Fencer};
use agent::pod::input::Input;
use agent::pod::spec;
use agent::pod::state::Stage;
use agent::pod::workers::PodWorkers;
use api::json::{items, json, set};
use api::writes::delete::DeleteOptions;
use fake_api::{Author, Store, condition};
use k8s_openapi::api::core::v1::Pod;
use rules::fencing::must_run_once;

use super::host::SimulatedHost;
use super::worker::{Worker, initial_state};
use crate::nodes::machine::Machine;

pub struct PodManager {
    fencer: Arc<Fencer>,
    handles: PodWorkers,
    host: Arc<SimulatedHost>,
    /// By uid.
    workers: BTreeMap<String, Worker>,
    /// A server has sent a list.
    is_current: bool,
    /// The statuses in the API may be outdated.
    must_report: bool,
}

impl PodManager {
    pub fn new(fencer: Arc<Fencer>, handles: PodWorkers, host: Arc<SimulatedHost>) -> PodManager {
        PodManager { fencer, handles, host, workers: BTreeMap::new(), is_current: false, must_report: false }
    }

    /// Handles the pods of this node: from a server (`is_current`), or from the copy on disk.
    pub fn handle_list(&mut self, pods: &[Arc<Pod>], is_current: bool, machine: &mut Machine) {
        for (uid, worker) in &self.workers {
            let input = match pods.iter().find(|pod| spec::uid(pod) == uid) {
                Some(pod) if Arc::ptr_eq(pod, &worker.state.pod) => continue,
                Some(pod) => {
                    self.fencer.update(pod);
                    Input::Updated(pod.clone())
                }
                None => Input::Removed,
            };
            self.handles.get(uid).expect("a handle for each worker").send(input);
        }
        for pod in pods {
            let uid = spec::uid(pod);
            if self.workers.contains_key(uid) {
                continue;
            }
            let mut state = initial_state(pod.clone(), machine);
            let arrival = Arrival {
                is_current,
                was_running: machine.guard(uid).is_some(),
                is_marked: machine.markers.contains(uid),
                is_exclusive: must_run_once(pod, |_| None),
            };
            state.fenced |= self.fencer.add(pod, arrival);
            let (worker, handle) = Worker::start(state, self.host.clone());
            self.handles.insert(uid.to_owned(), handle);
            self.workers.insert(uid.to_owned(), worker);
        }
        if is_current && !std::mem::replace(&mut self.is_current, true) {
            machine.containers.retain(|uid, _| self.workers.contains_key(uid));
            self.fencer.set_listed();
        }
        self.must_report = true;
    }

    /// Runs the workers.
    pub fn run(&mut self, machine: &mut Machine, note: &dyn Fn(&Pod, &str)) {
        self.workers.retain(|uid, worker| {
            self.must_report |= worker.run(machine, note);
            let is_gone = worker.state.stage == Stage::Gone;
            if is_gone {
                self.handles.remove(uid);
                self.fencer.remove(uid);
            }
            !is_gone
        });
    }

    /// Writes the statuses that differ, and deletes the pods that have ended.
    pub fn report(&mut self, store: &Store) {
        if !std::mem::take(&mut self.must_report) {
            return;
        }
        for (uid, worker) in &self.workers {
            let pod = &worker.state.pod;
            let ready = if worker.is_ready { "True" } else { "False" };
            let target = store.target("pods", spec::namespace(pod), spec::name(pod));
            let Some(stored) = store.read(&target).ok().filter(|stored| stored.text("metadata.uid") == uid)
            else {
                continue;
            };
            if worker.must_delete {
                let options = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
                store.delete(Author::Model, &target, &options).expect("the pod exists");
            } else if condition(&stored.value, "Ready") != ready && stored.text("status.phase") != "Failed" {
                let mut conditions = items(&stored.value, "status.conditions").to_vec();
                conditions.retain(|condition| condition["type"] != "Ready");
                conditions.push(json!({"type": "Ready", "status": ready}));
                let status = json!({"phase": "Running", "conditions": conditions});
                store.edit(Author::Model, &target, &mut |pod| set(pod, "status", status.clone()));
            }
        }
    }
}
