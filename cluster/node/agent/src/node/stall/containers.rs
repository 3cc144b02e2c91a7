//! Finds containers that count as ready although they have ended or fail their readiness probe. Needs no shim and no
//! pod worker, because both can wait for a disk.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PodCondition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use parking_lot::Mutex;
use runtime::Runtime;
use tokio::sync::watch;

use super::decide::{Stall, TICK};
use crate::containers::probe;
use crate::pod::input::{Input, ProbeKind};
use crate::pod::state::{ContainerState, Instance, PodState, Run};
use crate::pod::workers::PodWorkers;

/// Interval while the node is not stalled. A single shim can be stuck then, too.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone)]
struct Failure {
    message: String,
    since: Timestamp,
}

/// Failures that pod workers have not noticed, by container id. Clones share them.
#[derive(Clone, Default)]
pub struct FailedContainers(Arc<Mutex<HashMap<String, Failure>>>);

impl FailedContainers {
    /// Makes a pod's condition Ready false if one of its containers has failed. Leaves other conditions unchanged.
    pub fn apply(&self, state: &PodState, condition: &mut PodCondition) {
        if condition.type_ != "Ready" || condition.status != "True" {
            return;
        }
        let failures = self.0.lock();
        if let Some(failure) = state.containers.iter().find_map(|c| failures.get(&c.run.instance()?.id)) {
            condition.status = "False".to_owned();
            condition.reason = Some("ContainersNotReady".to_owned());
            condition.message = Some(failure.message.clone());
            condition.last_transition_time = Some(Time(failure.since));
        }
    }
}

/// Keeps [`FailedContainers`] up to date.
pub struct ContainerMonitor {
    runtime: Arc<Runtime>,
    workers: PodWorkers,
    failed: FailedContainers,
    /// Results of readiness probes, by container id. A probe ends when its entry is removed.
    probes: HashMap<String, watch::Receiver<bool>>,
}

impl ContainerMonitor {
    pub fn new(runtime: Arc<Runtime>, workers: PodWorkers, failed: FailedContainers) -> Self {
        ContainerMonitor { runtime, workers, failed, probes: HashMap::new() }
    }

    /// Never returns.
    pub async fn run(mut self, mut stall: watch::Receiver<Option<Stall>>) {
        loop {
            let is_stalled = stall.borrow_and_update().is_some();
            self.check_all(is_stalled);
            let pause = if is_stalled || !self.probes.is_empty() { TICK } else { IDLE_INTERVAL };
            // The next check is due either way.
            let _ = tokio::time::timeout(pause, stall.changed()).await;
        }
    }

    fn check_all(&mut self, is_stalled: bool) {
        let before = self.failed.0.lock().clone();
        let mut probes = std::mem::take(&mut self.probes);
        // A failing probe continues after the stall, until it succeeds or the worker's own probe has failed, too.
        probes.retain(|_, passes| is_stalled || !*passes.borrow());
        let mut failures = HashMap::new();
        let mut changed = Vec::new();
        for worker in self.workers.all() {
            let state = worker.view.borrow().state.clone();
            for container in state.containers.iter().filter(|container| container.is_ready()) {
                let id = match &container.run {
                    Run::Running(instance) => &instance.id,
                    Run::Stopping { instance, .. } if is_stalled => &instance.id,
                    _ => continue,
                };
                let mut passes = probes.remove(id);
                if is_stalled && passes.is_none() {
                    passes = self.start_probe(&state, container);
                }
                self.probes.extend(passes.map(|passes| (id.clone(), passes)));
                if let Some(problem) = self.problem(id) {
                    let message = format!("container {} {problem}", container.name());
                    let since = before.get(id).map_or_else(Timestamp::now, |failure| failure.since);
                    failures.insert(id.clone(), Failure { message, since });
                }
                if failures.contains_key(id) != before.contains_key(id) {
                    changed.push(worker.clone());
                }
            }
        }
        *self.failed.0.lock() = failures;
        changed.iter().for_each(|worker| worker.send(Input::Wake));
    }

    fn problem(&self, id: &str) -> Option<&'static str> {
        let status = self.runtime.container(id).filter(|c| c.state != runtime::ContainerState::Exited);
        if status.is_none_or(|status| status.pid != 0 && has_ended(status.pid)) {
            return Some("has ended");
        }
        let passes = *self.probes.get(id)?.borrow();
        (!passes).then_some("fails its readiness probe")
    }

    /// Starts the container's readiness probe, unless it runs a command: that needs the shim and the disk.
    fn start_probe(&self, state: &PodState, container: &ContainerState) -> Option<watch::Receiver<bool>> {
        let probe = container.spec.readiness_probe.clone().filter(|probe| probe.exec.is_none())?;
        let Instance { id, started_at, .. } = container.run.instance()?.clone();
        let target = probe::Target {
            runtime: self.runtime.clone(),
            container: container.spec.clone(),
            id,
            started_at,
            pod_ip: *state.ips.first()?,
            kind: ProbeKind::Readiness,
        };
        let (sender, passes) = watch::channel(true);
        tokio::spawn(probe::follow_ready(target, probe, sender));
        Some(passes)
    }
}

/// Returns whether a process is gone, or all its threads have released their memory. That includes a zombie, and a
/// process whose exit waits for the disk.
fn has_ended(pid: u32) -> bool {
    match std::fs::read_dir(format!("/proc/{pid}/task")) {
        Ok(mut threads) => threads.all(|thread| {
            let sizes = thread.and_then(|thread| std::fs::read(thread.path().join("statm")));
            sizes.is_ok_and(|sizes| sizes.starts_with(b"0 "))
        }),
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_has_ended_before_its_parent_reaps_it() {
        assert!(!has_ended(std::process::id()));
        let mut child = std::process::Command::new("true").spawn().unwrap();
        test_support::wait::until("the zombie counts as ended", || has_ended(child.id()));
        child.wait().unwrap();
        assert!(has_ended(child.id()));
    }
}
