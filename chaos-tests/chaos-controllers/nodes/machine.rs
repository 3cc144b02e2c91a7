//! State of a node's machine that outlives its agent: containers, guards and files.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use fencing::Terms;
use k8s_openapi::api::core::v1::{Node, Pod};

use super::guard::Guard;
use crate::clock;

/// The only container of a pod. It ignores SIGTERM.
#[derive(Default)]
pub struct Container {
    pub pod_name: String,
    pub attempt: u32,
    pub is_running: bool,
    pub ready_at: Duration,
    /// Time at which its shim kills it, also without an agent.
    pub kill_at: Option<Duration>,
    /// The guard of its sandbox; `None` if the sandbox has ended.
    pub sandbox: Option<Guard>,
    /// The guard has killed the sandbox, and no worker has handled that yet.
    pub is_sandbox_lost: bool,
}

/// The stop of a pod for lack of promises, by its agent or its guard.
pub struct Stop {
    pub pod_name: String,
    /// The terms that were declared, or were being written.
    pub terms: Vec<Terms>,
}

#[derive(Default)]
pub struct Machine {
    /// By the uid of the pod.
    pub containers: BTreeMap<String, Container>,
    /// Stops that began in this tick.
    pub stops: Vec<Stop>,
    /// Time of the last boot.
    pub booted: Duration,
    /// Uids of the pods that have the marker of a declaration.
    pub markers: BTreeSet<String>,
    /// Copies of the agent's caches.
    pub nodes: Option<Vec<Arc<Node>>>,
    pub pods: Option<Vec<Arc<Pod>>>,
}

impl Container {
    /// Returns whether it runs, and is not being stopped.
    pub fn serves(&self) -> bool {
        self.is_running
            && self.kill_at.is_none()
            && self.sandbox.as_ref().is_some_and(|guard| guard.exit_at.is_none())
    }

    /// Describes a stop that begins now.
    pub fn to_stop(&self) -> Stop {
        let terms = self.sandbox.as_ref().map(|guard| guard.overdue_terms.clone()).unwrap_or_default();
        Stop { pod_name: self.pod_name.clone(), terms }
    }

    fn kill(&mut self) {
        self.is_running = false;
        self.kill_at = None;
    }
}

impl Machine {
    /// Returns the guard of a pod whose sandbox runs.
    pub fn guard(&mut self, uid: &str) -> Option<&mut Guard> {
        self.containers.get_mut(uid)?.sandbox.as_mut()
    }

    /// Lets the guards and the shims act. Passes the name of a pod, and an event, to `note`.
    pub fn run_tick(&mut self, note: &dyn Fn(&str, &str)) {
        let now = clock::now();
        let uptime = now - self.booted;
        for container in self.containers.values_mut() {
            let has_served = container.serves();
            if container.sandbox.as_mut().is_some_and(|guard| guard.enforce(uptime)) && has_served {
                note(&container.pod_name, "stopped by its guard");
                self.stops.push(container.to_stop());
            }
            if container.sandbox.take_if(|guard| guard.has_killed(uptime)).is_some() {
                note(&container.pod_name, "sandbox killed");
                container.is_sandbox_lost = true;
                container.kill();
            } else if container.kill_at.is_some_and(|at| at <= now) {
                note(&container.pod_name, "killed");
                container.kill();
            }
        }
    }

    /// Ends all containers. Called until the machine boots.
    pub fn stay_off(&mut self) {
        self.booted = clock::now();
        for container in self.containers.values_mut() {
            container.kill();
            container.sandbox = None;
        }
    }
}
