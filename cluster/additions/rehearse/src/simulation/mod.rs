//! Does the work of the programs that a copy lacks, in steps: `pods` and `nodes` for the nodes and their controllers, `volumes` for
//! provisioners, and `load_balancers`. `configuration` finds what keeps a pod from starting; `write` has their requests.
//!
//! What was stuck in the original for an unknown reason stays stuck.

mod configuration;
mod load_balancers;
mod nodes;
mod pods;
mod volumes;
mod write;

use std::collections::BTreeSet;

use api::json::{Value, text};
use futures::{StreamExt, stream};
use registry::storage::View;

use crate::copy::ClusterCopy;
use crate::objects::{self, CLAIMS, CLASSES, CONFIG_MAPS, NODES, PODS, SECRETS, SERVICES, VOLUMES, uid};
use crate::report::Notes;
use pods::{Pods, Step};
use write::Write;

/// Number of objects that are written at a time.
const CONCURRENCY: usize = 32;

pub struct Simulation<'a> {
    client: kube::Client,
    pods: Pods<'a>,
    /// Keys of the objects that may need a step.
    due: BTreeSet<String>,
    /// Keys of the pods that wait for a ConfigMap or Secret.
    waiting: BTreeSet<String>,
    /// UIDs of the claims that the provisioner of the original has not served.
    unserved_claims: BTreeSet<String>,
    /// Writes that the copy has refused.
    pub failures: Notes,
}

impl<'a> Simulation<'a> {
    /// `first`: the state of the original.
    pub fn new(copy: &'a ClusterCopy, client: kube::Client, first: &View) -> Self {
        let due = [PODS, VOLUMES]
            .into_iter()
            .flat_map(|prefix| first.range(prefix, None))
            .map(|object| object.key.to_string());
        let claims = objects::list(first, CLAIMS);
        let unserved = claims.iter().filter(|claim| volumes::provision(first, claim).is_some());
        Self {
            client,
            pods: Pods::new(copy, first),
            due: due.collect(),
            waiting: BTreeSet::new(),
            unserved_claims: unserved.map(|claim| uid(claim).to_owned()).collect(),
            failures: Notes::default(),
        }
    }

    /// Notes the change of an object.
    pub fn notice(&mut self, key: &str) {
        if [PODS, NODES, CLAIMS, CLASSES, VOLUMES, SERVICES].iter().any(|prefix| key.starts_with(prefix)) {
            self.due.insert(key.to_owned());
        } else if key.starts_with(CONFIG_MAPS) || key.starts_with(SECRETS) {
            self.due.append(&mut self.waiting);
        }
    }

    /// Takes the next step for all objects, and returns whether there was any. Pods start only if nothing else is to be done.
    pub async fn step(&mut self, view: &View, may_start: bool) -> bool {
        let (mut writes, mut starts) = (Vec::new(), Vec::new());
        for key in self.take_due(view) {
            let object = objects::read(view, &key);
            match text(&object, "kind") {
                "Pod" => match self.pods.step(view, &object) {
                    Step::None => {}
                    Step::Stop(stop) => writes.push(stop),
                    Step::Wait(report) => {
                        self.waiting.insert(key);
                        writes.extend(report.map(|report| vec![report]));
                    }
                    Step::Start(start) => starts.push((key, vec![start])),
                },
                _ => writes.extend(self.step_of_other(view, &object).map(|write| vec![write])),
            }
        }
        let (keys, starts): (Vec<_>, Vec<_>) = starts.into_iter().unzip();
        if may_start && writes.is_empty() {
            writes = starts;
        } else {
            self.due.extend(keys);
        }
        let has_writes = !writes.is_empty();
        let results = stream::iter(writes)
            .map(|writes| write::send(&self.client, writes))
            .buffer_unordered(CONCURRENCY);
        for error in results.collect::<Vec<_>>().await.into_iter().filter_map(Result::err) {
            self.failures.add("The copy has refused these steps of the simulation", error);
        }
        has_writes
    }

    /// Returns the due keys, with those of the pods that a due node evicts, and of the claims if a class has changed.
    fn take_due(&mut self, view: &View) -> BTreeSet<String> {
        let mut due = std::mem::take(&mut self.due);
        let due_nodes = due.iter().filter_map(|key| Some((key, key.strip_prefix(NODES)?)));
        let evicting = due_nodes.filter(|(key, _)| nodes::may_evict(&objects::read(view, key)));
        let evicting = BTreeSet::from_iter(evicting.map(|(_, name)| name.to_owned()));
        if !evicting.is_empty() {
            let pods = view
                .range(PODS, None)
                .filter(|pod| pod.index("spec.nodeName").is_some_and(|node| evicting.contains(node)));
            due.extend(pods.map(|pod| pod.key.to_string()));
        }
        if due.iter().any(|key| key.starts_with(CLASSES)) {
            due.extend(view.range(CLAIMS, None).map(|claim| claim.key.to_string()));
        }
        due
    }

    fn step_of_other(&self, view: &View, object: &Value) -> Option<Write> {
        match text(object, "kind") {
            "Node" => nodes::step(object),
            "PersistentVolumeClaim" if !self.unserved_claims.contains(uid(object)) => {
                volumes::provision(view, object)
            }
            "PersistentVolume" => volumes::step(view, object),
            "Service" => load_balancers::step(object),
            _ => None,
        }
    }
}
