//! Pods whose containers may not start, because the pod may run elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::pod::input::Input;
use crate::pod::workers::PodWorkers;

/// Reason for holding a pod: the event that it waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hold {
    /// A promise, or a write of its declaration.
    Fence,
    /// A server's list of this node's pods.
    List,
    /// The end of another pod of its name, such as the one that had replaced it before a restore.
    Successor,
}

/// The holds of all pods, by uid. Clones share them.
#[derive(Clone)]
pub struct Holds {
    held: Arc<Mutex<BTreeMap<String, BTreeSet<Hold>>>>,
    workers: PodWorkers,
}

impl Holds {
    pub fn new(workers: PodWorkers) -> Holds {
        Holds { held: Arc::default(), workers }
    }

    /// Records a hold. The caller fences the worker.
    pub fn add(&self, uid: &str, hold: Hold) {
        self.held.lock().entry(uid.to_owned()).or_default().insert(hold);
    }

    pub fn has(&self, uid: &str) -> bool {
        self.held.lock().contains_key(uid)
    }

    pub fn contains(&self, uid: &str, hold: Hold) -> bool {
        self.held.lock().get(uid).is_some_and(|holds| holds.contains(&hold))
    }

    /// Ends a hold. After the last one, the pod's containers may start.
    pub fn release(&self, uid: &str, hold: Hold) {
        let mut held = self.held.lock();
        let Some(holds) = held.get_mut(uid) else { return };
        holds.remove(&hold);
        if holds.is_empty() {
            held.remove(uid);
            self.workers.get(uid).inspect(|worker| worker.send(Input::Unfenced));
        }
    }

    pub fn release_all(&self, hold: Hold) {
        let uids: Vec<String> = self.held.lock().keys().cloned().collect();
        uids.iter().for_each(|uid| self.release(uid, hold));
    }

    pub fn forget(&self, uid: &str) {
        self.held.lock().remove(uid);
    }
}
