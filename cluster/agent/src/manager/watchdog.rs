//! Kills the pods that fencing has not stopped in time, because the pod manager, a worker or a shim waits for the disk.
//!
//! It shares a thread with the contact monitor and nothing else, and writes no file.

use std::sync::Arc;
use std::time::Duration;

use runtime::Runtime;
use tokio::sync::watch;
use tokio::time::Instant;

use super::fencing::Fencing;
use crate::contact::{Contact, ContactMonitor};
use crate::pod::spec;

/// Time after the end of a pod's grace period at which it is killed: half of the margin that the servers wait for.
const MARGIN: Duration = Duration::from_millis(1500);
const INTERVAL: Duration = Duration::from_millis(200);

pub struct Watchdog {
    pub fencing: Fencing,
    pub runtime: Arc<Runtime>,
}

impl Watchdog {
    /// Runs the monitor, which publishes in `contact`, and enforces the deadlines. Returns only if its thread fails.
    pub async fn run(self, monitor: ContactMonitor, contact: watch::Sender<Contact>) {
        let observed = contact.subscribe();
        let record = monitor.record.clone();
        let work =
            async move { tokio::join!(monitor.run(contact), self.enforce(observed, move || record.last())) };
        if let Err(error) = crate::blocking::run_on_own_runtime("contact", work).await {
            tracing::error!(%error, "the thread of the contact monitor failed");
        }
    }

    async fn enforce(
        self,
        mut contact: watch::Receiver<Contact>,
        last_contact: impl Fn() -> Option<Instant>,
    ) {
        while contact.wait_for(|contact| matches!(contact, Contact::Isolated(_))).await.is_ok() {
            // The pod manager gets its turn first, also for pods that are overdue already.
            tokio::time::sleep(MARGIN).await;
            while let Contact::Isolated(since) = { *contact.borrow() } {
                if last_contact().is_none_or(|last| last <= since) {
                    self.kill_overdue(since.elapsed());
                }
                tokio::time::sleep(INTERVAL).await;
            }
        }
    }

    fn kill_overdue(&self, isolated_for: Duration) {
        for pod in self.fencing.workers.all().iter().map(|worker| worker.pod()) {
            let deadline = |limit: Duration| {
                limit.saturating_add(rules::fencing::stop_duration(&pod)).saturating_add(MARGIN)
            };
            let is_overdue = self.fencing.limit(&pod).is_some_and(|limit| isolated_for >= deadline(limit));
            if is_overdue && self.runtime.kill_running_sandbox(spec::uid(&pod)) {
                tracing::warn!(pod = %spec::display(&pod), "killed a pod that must not run twice: it was not stopped in time");
            }
        }
    }
}
