//! State of a node's machine that outlives its agent: containers and files.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;

use crate::clock;

/// The only container of a pod. It ignores SIGTERM.
#[derive(Clone)]
pub struct Container {
    pub pod_name: String,
    pub attempt: u32,
    pub is_running: bool,
    /// Time at which its shim kills it, also without an agent.
    pub kill_at: Option<Duration>,
    /// Cleared by a reboot.
    pub has_sandbox: bool,
}

#[derive(Default)]
pub struct Machine {
    /// By the uid of the pod.
    pub containers: BTreeMap<String, Container>,
    /// Pods that were fenced in this tick.
    pub fenced: Vec<Arc<Pod>>,
    /// Time of the last boot.
    pub booted: Duration,
    /// Directory for the marks of fenced pods.
    pub data_dir: PathBuf,
    /// Content of the file of the contact record.
    pub contact_record: Arc<Mutex<String>>,
    /// Copies of the agent's caches.
    pub nodes: Option<Vec<Arc<Node>>>,
    pub pods: Option<Vec<Arc<Pod>>>,
}

impl Machine {
    /// Kills the containers whose grace period is over. Returns the names of their pods.
    pub fn kill_due(&mut self) -> Vec<String> {
        let is_due = |container: &&mut Container| container.kill_at.is_some_and(|at| at <= clock::now());
        let kill = |container: &mut Container| {
            (container.is_running, container.kill_at) = (false, None);
            container.pod_name.clone()
        };
        self.containers.values_mut().filter(is_due).map(kill).collect()
    }

    /// Ends all containers. Called until the machine boots.
    pub fn stay_off(&mut self) {
        self.booted = clock::now();
        for container in self.containers.values_mut() {
            (container.is_running, container.kill_at, container.has_sandbox) = (false, None, false);
        }
    }
}
