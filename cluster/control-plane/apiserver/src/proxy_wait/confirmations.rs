//! Runs the [`Ledger`]: feeds it with watches, confirmations, reports and time, and wakes the waits.

use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use parking_lot::Mutex;
use registry::storage::{Revision, STORE_BACKOFF, Store};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::ledger::{Ledger, Report};
use crate::peers::messages::PeerSender;

/// Pause after each pass over all nodes, in which further confirmations arrive.
const PAUSE: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(super) struct Confirmations {
    ledger: Mutex<Ledger>,
    has_changed: Notify,
    may_report: Notify,
    /// See [`Ledger::confirmed`].
    confirmed: watch::Sender<Revision>,
}

/// A node's watch of the EndpointSlices. Waits include the node while this exists.
pub(crate) struct NodeWatch {
    confirmations: Arc<Confirmations>,
    node: String,
}

impl Drop for NodeWatch {
    fn drop(&mut self) {
        self.confirmations.change(|ledger| ledger.close_watch(&self.node, Instant::now()));
    }
}

impl Confirmations {
    pub(super) fn open_watch(self: &Arc<Self>, node: &str, from: Revision) -> NodeWatch {
        self.change(|ledger| ledger.open_watch(node, from));
        NodeWatch { confirmations: self.clone(), node: node.to_owned() }
    }

    pub(super) fn confirm(&self, node: &str, revision: Revision) {
        if self.ledger.lock().confirm(node, revision) {
            self.has_changed.notify_one();
        }
    }

    /// Waits until all nodes have applied a revision. Returns those that have not confirmed in time.
    pub(super) async fn wait(&self, store: &Store, revision: Revision, deadline: Instant) -> Vec<String> {
        let status = store.status();
        let start = Instant::now();
        let others =
            Vec::from_iter(status.members.iter().map(|member| member.id).filter(|id| *id != status.id));
        self.change(|ledger| {
            ledger.ask(revision, &others, start);
            // The last value may be from before the other servers were known.
            self.publish(ledger);
        });
        let mut confirmed = self.confirmed.subscribe();
        // The ledger names those that are missing after a timeout.
        _ = timeout_at(deadline, confirmed.wait_for(|confirmed| *confirmed >= revision)).await;
        self.ledger.lock().missing(revision, start)
    }

    /// Never returns while the store runs.
    pub(super) async fn run(&self, store: &Store) {
        tokio::join!(self.receive_reports(store), self.evaluate(), self.send_reports(store));
    }

    fn change(&self, change: impl FnOnce(&mut Ledger)) {
        change(&mut self.ledger.lock());
        self.has_changed.notify_one();
    }

    fn publish(&self, ledger: &Ledger) {
        let new = ledger.confirmed();
        self.confirmed.send_if_modified(|old| std::mem::replace(old, new) != new);
    }

    async fn receive_reports(&self, store: &Store) {
        let mut messages = store.broadcasts().subscribe();
        let own_id = store.status().id;
        loop {
            let report = match messages.recv().await {
                // Fails for heartbeats.
                Ok(message) => serde_json::from_slice::<Report>(&message).ok(),
                // The next report makes up for a missed one.
                Err(RecvError::Lagged(_)) => None,
                Err(RecvError::Closed) => return,
            };
            if let Some(report) = report.filter(|report| report.server != own_id) {
                self.change(|ledger| ledger.receive(report, Instant::now()));
            }
        }
    }

    async fn evaluate(&self) {
        loop {
            let (late, next) = {
                let mut ledger = self.ledger.lock();
                let late = ledger.expire(Instant::now());
                self.publish(&ledger);
                (late, ledger.next_expiry())
            };
            if !late.is_empty() {
                let proxies = late.join(", ");
                tracing::warn!(
                    proxies,
                    "changed endpoints not confirmed: deleted pods do not wait for these proxies until they catch up"
                );
            }
            self.may_report.notify_one();
            sleep(PAUSE).await;
            tokio::select! {
                () = self.has_changed.notified() => {}
                Some(()) = OptionFuture::from(next.map(sleep_until)) => {}
            }
        }
    }

    async fn send_reports(&self, store: &Store) {
        let mut sender = PeerSender::default();
        let own_id = store.status().id;
        loop {
            self.may_report.notified().await;
            let Some(report) = self.ledger.lock().take_report(own_id) else { continue };
            let message = serde_json::to_string(&report).expect("a report has only numbers and strings");
            let mut backoff = STORE_BACKOFF;
            while !sender.send(store, &message).await {
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}
