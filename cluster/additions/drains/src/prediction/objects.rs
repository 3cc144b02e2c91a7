//! The objects that evictions are decided on, as the controllers would change them during a drain.

use api::{
    annotations::REPLACEMENT_REQUESTED,
    json::{Value, int, items, remove, set, text},
    meta,
};
use client::ObjectKey;
use jiff::Timestamp;
use rules::eviction::{Kind, Objects, disruptions_allowed, ready_since, selects};
use scheduler::state::pod_info::PodInfo;
use std::{collections::HashMap, convert::Infallible};

#[derive(Default)]
pub(super) struct DrainObjects {
    named: HashMap<(&'static str, ObjectKey), Value>,
    /// Budgets by namespace.
    budgets: HashMap<String, Vec<Value>>,
    /// Pods by uid.
    pods: HashMap<String, Value>,
    /// Statuses that replacements get with their nodes, by uid.
    statuses: HashMap<String, Value>,
}

impl DrainObjects {
    /// Keeps an object if evictions depend on its kind.
    pub fn add(&mut self, object: Value) {
        let kind = text(&object, "kind");
        if kind == "Pod" {
            self.pods.insert(text(&object, "metadata.uid").to_owned(), object);
        } else if kind == "PodDisruptionBudget" {
            self.budgets.entry(meta::namespace(&object).to_owned()).or_default().push(object);
        } else if let Some(kind) = Kind::ALL.into_iter().find(|known| known.name == kind) {
            let key = ObjectKey::new(meta::namespace(&object), meta::name(&object));
            self.named.insert((kind.name, key), object);
        }
    }

    /// Returns a pod that has not been deleted.
    pub fn pod(&self, pod: &PodInfo) -> &Value {
        &self.pods[pod.uid()]
    }

    /// Adds a copy of a pod with another uid, marked as waiting for its replacement.
    pub fn add_marked(&mut self, pod: &PodInfo, uid: &str, now: Timestamp) {
        let mut marked = self.pod(pod).clone();
        marked["metadata"]["annotations"][REPLACEMENT_REQUESTED] = meta::micro_time(now).into();
        self.count(&marked, 1);
        self.pods.insert(uid.to_owned(), marked);
    }

    /// Removes a pod, and returns it.
    pub fn delete(&mut self, pod: &PodInfo) -> Value {
        let old = self.pods.remove(pod.uid()).expect("a pod is deleted once");
        self.count(&old, -1);
        old
    }

    /// Adds a deleted pod again, as its replacement without a node.
    pub fn add_replacement(&mut self, uid: &str, mut pod: Value) {
        remove(&mut pod, "spec.nodeName");
        self.statuses.insert(uid.to_owned(), remove(&mut pod, "status").unwrap_or_default());
        self.pods.insert(uid.to_owned(), pod);
    }

    /// Gives a replacement its node, and the status of the pod that it replaces.
    pub fn start(&mut self, pod: &PodInfo, node: &str) {
        let mut started = self.delete(pod);
        set(&mut started, "spec.nodeName", node);
        set(&mut started, "status", self.statuses.remove(pod.uid()).unwrap_or_default());
        self.count(&started, 1);
        self.pods.insert(pod.uid().to_owned(), started);
    }

    /// Updates the budgets of a pod that leaves (-1) or starts (1).
    fn count(&mut self, pod: &Value, change: i32) {
        if ready_since(pod).is_none() || meta::is_deleting(pod) {
            return;
        }
        for budget in self.budgets.get_mut(meta::namespace(pod)).into_iter().flatten() {
            let has_failed = items(budget, "status.conditions")
                .iter()
                .any(|condition| condition["reason"] == "SyncFailed");
            if selects(budget, pod) && !has_failed {
                let [expected, healthy, desired] =
                    ["status.expectedPods", "status.currentHealthy", "status.desiredHealthy"]
                        .map(|path| int(budget, path).unwrap_or(0) as i32);
                set(budget, "status.currentHealthy", healthy + change);
                set(
                    budget,
                    "status.disruptionsAllowed",
                    disruptions_allowed(expected, healthy + change, desired),
                );
            }
        }
    }
}

impl Objects for DrainObjects {
    type Error = Infallible;

    fn object(&self, kind: Kind, namespace: &str, name: &str) -> Result<Option<Value>, Infallible> {
        Ok(self.named.get(&(kind.name, ObjectKey::new(namespace, name))).cloned())
    }

    fn pods(&self, namespace: &str, _: Option<(&str, &str)>) -> Result<Vec<Value>, Infallible> {
        Ok(self.pods.values().filter(|pod| meta::namespace(pod) == namespace).cloned().collect())
    }

    fn volumes(&self, _: &str) -> Result<Vec<Value>, Infallible> {
        let volumes = self.named.iter().filter(|((kind, _), _)| *kind == "PersistentVolume");
        let mut volumes: Vec<_> = volumes.map(|(_, volume)| volume.clone()).collect();
        volumes.sort_by(|a, b| meta::name(a).cmp(meta::name(b)));
        Ok(volumes)
    }

    fn budgets(&self, namespace: &str) -> Result<Vec<Value>, Infallible> {
        Ok(self.budgets.get(namespace).cloned().unwrap_or_default())
    }
}
