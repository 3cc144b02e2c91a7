//! Checks that disks, the agent and the runtime respond. Each check has at most one attempt in progress.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use runtime::Runtime;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::decide::{Stall, TICK};
use super::disk;

/// Ticks after which an attempt without a result is a fault.
const TIMEOUT_TICKS: u32 = 5;
/// Interval of test writes while the node is not stalled.
const DISK_INTERVAL: Duration = Duration::from_secs(10);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Description of the current fault of one check.
type Fault = watch::Sender<Option<String>>;

/// Shows that an event loop makes progress. Clones share it.
#[derive(Clone, Default)]
pub struct ProgressCheck {
    request: Arc<Notify>,
    response: Arc<Notify>,
}

impl ProgressCheck {
    /// Waits for the next request, and responds to it. Cancel safe.
    pub async fn respond(&self) {
        self.request.notified().await;
        self.response.notify_one();
    }

    async fn request(&self) {
        self.request.notify_one();
        self.response.notified().await;
    }
}

/// Checks that run until the current async runtime ends.
#[derive(Default)]
pub struct Checks(Vec<Fault>);

impl Checks {
    /// Returns the fault of the first check that has one.
    pub fn fault(&self) -> Option<String> {
        self.0.iter().find_map(|fault| fault.borrow().clone())
    }

    fn add(&mut self) -> Fault {
        let fault = Fault::new(None);
        self.0.push(fault.clone());
        fault
    }

    pub fn add_disk(&mut self, dir: PathBuf, stall: watch::Receiver<Option<Stall>>) {
        tokio::spawn(check_disk(dir, self.add(), stall));
    }

    /// Checks the pod manager, and the threads of `main`, which run the pod workers.
    pub fn add_agent(&mut self, pod_manager: ProgressCheck, main: Handle) {
        let fault = self.add();
        tokio::spawn(async move {
            loop {
                let both = futures::future::join(pod_manager.request(), main.spawn(async {}));
                // The task fails only when the agent ends.
                let _ = attempt(both, &fault, "the agent's pod manager does not respond").await;
                fault.send_replace(None);
                sleep(PROGRESS_INTERVAL).await;
            }
        });
    }

    pub fn add_runtime(&mut self, runtime: Arc<Runtime>) {
        let fault = self.add();
        tokio::spawn(async move {
            loop {
                attempt(runtime.wait_for_progress(), &fault, "the container runtime does not respond").await;
                fault.send_replace(None);
                sleep(PROGRESS_INTERVAL).await;
            }
        });
    }
}

async fn check_disk(dir: PathBuf, fault: Fault, mut stall: watch::Receiver<Option<Stall>>) {
    let hangs = format!("the disk of {} does not respond", dir.display());
    let mut file = None;
    loop {
        let path = dir.clone();
        let write = crate::blocking::run_apart(move || disk::write(&path, file));
        let result = attempt(write, &fault, &hangs).await.flatten();
        let error = result.as_ref().err().filter(|error| disk::is_broken(error));
        fault.send_replace(error.map(|error| format!("the disk of {} fails: {error}", dir.display())));
        file = result.ok();
        sleep(TICK).await;
        // The next attempt is due either way.
        let _ = timeout(DISK_INTERVAL - TICK, stall.wait_for(Option::is_some)).await;
    }
}

/// Waits for `work`, and sets the fault to `description` when it is overdue.
async fn attempt<T>(work: impl Future<Output = T>, fault: &Fault, description: &str) -> T {
    let mut work = std::pin::pin!(work);
    for _ in 0..TIMEOUT_TICKS {
        if let Ok(output) = timeout(TICK, &mut work).await {
            return output;
        }
    }
    fault.send_replace(Some(description.to_owned()));
    work.await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stuck_pod_manager_is_a_fault_until_it_responds() {
        let manager = ProgressCheck::default();
        let mut checks = Checks::default();
        checks.add_agent(manager.clone(), Handle::current());
        let mut fault = checks.0[0].subscribe();
        assert!(timeout(TICK * 4, fault.changed()).await.is_err());
        timeout(TICK * 2, fault.changed()).await.unwrap().unwrap();
        assert_eq!(checks.fault().unwrap(), "the agent's pod manager does not respond");
        manager.respond().await;
        timeout(TICK, fault.changed()).await.unwrap().unwrap();
        assert_eq!(checks.fault(), None);
    }
}
