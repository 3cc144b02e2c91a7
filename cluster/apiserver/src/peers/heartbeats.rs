//! Heartbeats of nodes without a log entry for each.
//!
//! Any server may run the controllers next, and must not take a node's last heartbeat for older than it is: it would mark
//! a healthy node as unreachable. So a heartbeat is acknowledged only when every server has it, or will get it from the log:
//!
//! | servers | way |
//! |---|---|
//! | all respond | a broadcast with the names of the nodes, one on each line |
//! | one does not respond | the same names in one log entry |
//! | one runs an earlier release, or that entry fails | the agent's patch of its Lease |

use std::time::Duration;

use api::User;
use api::meta::HEARTBEAT_ONLY_HEADER;
use parking_lot::Mutex;
use registry::storage::{Store, View};
use tokio::sync::{Notify, oneshot};

use super::messages::{PeerSender, deliver_from_log};
use crate::request::Request;

const LEASES: &str = "/coordination.k8s.io/leases/kube-node-lease/";
/// Pause after each batch, in which the next one fills.
const BATCH_DELAY: Duration = Duration::from_millis(10);

/// Returns whether a request is a node's patch of its Lease that need not be stored.
pub(crate) fn may_relay(request: &Request, user: &User) -> bool {
    let info = &request.info;
    request.headers.contains_key(HEARTBEAT_ONLY_HEADER)
        && (info.verb, &*info.group, &*info.resource) == ("patch", "coordination.k8s.io", "leases")
        && info.namespace == "kube-node-lease"
        && user.name.strip_prefix("system:node:") == Some(&info.name)
        && request.query.get("dryRun").is_empty()
}

/// Passes heartbeats to all servers.
#[derive(Default)]
pub(crate) struct HeartbeatRelay {
    waiting: Mutex<Vec<(String, oneshot::Sender<()>)>>,
    has_arrived: Notify,
}

impl HeartbeatRelay {
    /// Returns whether all servers have the node's heartbeat, or will get it. Otherwise its Lease must be written.
    pub(crate) async fn relay(&self, node: &str) -> bool {
        let (acknowledge, acknowledged) = oneshot::channel();
        self.waiting.lock().push((node.to_owned(), acknowledge));
        self.has_arrived.notify_one();
        acknowledged.await.is_ok()
    }

    /// Sends the heartbeats that arrive here, and receives those in the log. Never returns.
    pub(crate) async fn run(&self, store: &Store) {
        let broadcasts = store.broadcasts();
        // The history has lost entries, which may have named any node.
        let name_all = |view: &View| {
            let names: Vec<_> =
                view.range(LEASES, None).map(|lease| lease.key[LEASES.len()..].to_owned()).collect();
            broadcasts.deliver_here(names.join("\n").into());
        };
        tokio::join!(self.send_batches(store), deliver_from_log(store, name_all));
    }

    async fn send_batches(&self, store: &Store) {
        let mut sender = PeerSender::default();
        loop {
            self.has_arrived.notified().await;
            let (names, callers): (Vec<_>, Vec<_>) =
                std::mem::take(&mut *self.waiting.lock()).into_iter().unzip();
            if names.is_empty() || !store.broadcasts().are_supported() {
                continue;
            }
            if sender.send(store, &names.join("\n")).await {
                // A caller may have been cancelled.
                callers.into_iter().for_each(|caller| caller.send(()).unwrap_or_default());
            }
            tokio::time::sleep(BATCH_DELAY).await;
        }
    }
}
