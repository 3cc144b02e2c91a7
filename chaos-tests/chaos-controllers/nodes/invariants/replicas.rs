//! The replicas of each application, as the API has shown them: the evidence for the deletion of a pod before the times of Kubernetes.

use std::collections::BTreeMap;

use api::meta;
use fake_api::{Change, Object, condition};

use crate::nodes::workload::app_of;

struct Replica {
    app: String,
    /// Position in the order of creation.
    number: usize,
    has_been_ready: bool,
}

/// The pods that are neither deleted nor failed, by uid.
#[derive(Default)]
pub struct Replicas {
    active: BTreeMap<String, Replica>,
    created: usize,
}

impl Replicas {
    pub fn observe(&mut self, change: &Change) {
        let pod = change.latest();
        let uid = pod.text("metadata.uid");
        if change.new.is_none() || meta::is_deleting(&pod.value) || pod.text("status.phase") == "Failed" {
            self.active.remove(uid);
            return;
        }
        self.created += 1;
        let new = Replica { app: app_of(pod.name()).to_owned(), number: self.created, has_been_ready: false };
        self.active.entry(uid.to_owned()).or_insert(new).has_been_ready |=
            condition(&pod.value, "Ready") == "True";
    }

    /// Returns the uids of the other active pods of the pod's application.
    pub fn siblings(&self, pod: &Object) -> Vec<&str> {
        let others = self.active.iter().filter(|(uid, _)| *uid != pod.text("metadata.uid"));
        others.filter(|(_, other)| other.app == app_of(pod.name())).map(|(uid, _)| uid.as_str()).collect()
    }

    /// Returns whether a single replica can go: a later one has become ready, or it is the later one.
    pub fn is_spare(&self, pod: &Object) -> bool {
        let Some(own) = self.active.get(pod.text("metadata.uid")) else { return false };
        let mut siblings = self.siblings(pod).into_iter().map(|uid| &self.active[uid]);
        siblings.any(|other| other.number < own.number || other.has_been_ready)
    }
}
