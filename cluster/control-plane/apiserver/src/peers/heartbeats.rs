//! Heartbeats of nodes without a log entry for each.
//!
//! The server that runs the controllers must not take a node's last heartbeat for older than it is: it would mark a healthy
//! node as unreachable. So a heartbeat is acknowledged only when every active, running server has it, or will get it from the log:
//!
//! | servers | way |
//! |---|---|
//! | all that are active and running respond | a broadcast with the names of the nodes, one on each line |
//! | one of these does not respond | the same names in one log entry |
//! | that entry fails three times | the agent's patch of its Lease |

use std::sync::Arc;
use std::time::Duration;

use api::User;
use api::meta::HEARTBEAT_ONLY_HEADER;
use parking_lot::Mutex;
use registry::storage::{Store, View};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, oneshot};

use super::messages::{PeerSender, deliver_from_log};
use crate::request::Request;

const LEASES: &str = "/coordination.k8s.io/leases/kube-node-lease/";
/// The pause after a batch, in which the next one fills, grows with its size between these limits.
const SHORTEST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);
const PAUSE_PER_HEARTBEAT: Duration = Duration::from_millis(2);
/// Pause between two batches in the log.
const LOG_PAUSE: Duration = Duration::from_millis(200);
/// A change of the leader can lose an entry. That must not make every node of the batch write its Lease.
const ATTEMPTS: u32 = 3;

/// Returns whether a request is a node's patch of its Lease that need not be stored.
pub(crate) fn may_relay(request: &Request, user: &User) -> bool {
    request.headers.contains_key(HEARTBEAT_ONLY_HEADER) && is_from_own_node(request, user)
}

/// Returns whether a request is a node's patch of its Lease, and no dry run.
pub(crate) fn is_from_own_node(request: &Request, user: &User) -> bool {
    request.info.is_patch_of_node_lease()
        && user.name.strip_prefix("system:node:") == Some(&request.info.name)
        && request.query.get("dryRun").is_empty()
}

/// The name of a node, and the acknowledgement of its heartbeat.
type Waiting = (Arc<str>, oneshot::Sender<()>);

/// Passes heartbeats to all servers.
#[derive(Default)]
pub(crate) struct HeartbeatRelay {
    waiting: Mutex<Vec<Waiting>>,
    has_arrived: Notify,
}

impl HeartbeatRelay {
    /// Returns whether all servers have the node's heartbeat, or will get it. Otherwise its Lease must be written.
    pub(crate) async fn relay(&self, node: Arc<str>) -> bool {
        let (acknowledge, acknowledged) = oneshot::channel();
        self.waiting.lock().push((node, acknowledge));
        self.has_arrived.notify_one();
        acknowledged.await.is_ok()
    }

    /// Sends the heartbeats that arrive here, and receives those in the log. Never returns.
    pub(crate) async fn run(&self, store: &Store) {
        let broadcasts = store.broadcasts();
        // The history has lost entries, which may have named any node. An empty first line marks the names as a guess.
        let name_all = |view: &View| {
            let names: Vec<_> =
                view.range(LEASES, None).map(|lease| lease.key[LEASES.len()..].to_owned()).collect();
            broadcasts.deliver_here(format!("\n{}", names.join("\n")).into());
        };
        tokio::join!(record_renewals(store), self.send_batches(store), deliver_from_log(store, name_all));
    }

    async fn send_batches(&self, store: &Store) {
        let mut sender = PeerSender::for_heartbeats();
        loop {
            self.has_arrived.notified().await;
            let (names, callers): (Vec<_>, Vec<_>) =
                std::mem::take(&mut *self.waiting.lock()).into_iter().unzip();
            if names.is_empty() {
                continue;
            }
            if send_batch(&mut sender, store, &names.join("\n")).await {
                // A caller may have been cancelled.
                callers.into_iter().for_each(|caller| caller.send(()).unwrap_or_default());
            } else {
                drop(callers);
            }
            let pause = (PAUSE_PER_HEARTBEAT * names.len() as u32).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
            tokio::time::sleep(if sender.uses_log() { LOG_PAUSE } else { pause }).await;
        }
    }
}

async fn send_batch(sender: &mut PeerSender, store: &Store, names: &str) -> bool {
    for _ in 1..ATTEMPTS {
        if sender.send(store, names).await {
            return true;
        }
        tokio::time::sleep(LONGEST_PAUSE).await;
    }
    sender.send(store, names).await
}

/// Records the heartbeats from all servers as renewals of the nodes' Leases.
async fn record_renewals(store: &Store) {
    let mut messages = store.broadcasts().subscribe();
    loop {
        match messages.recv().await {
            Ok(other) if matches!(other.first(), Some(b'{' | b'\n')) => {}
            Ok(names) => {
                for node in String::from_utf8_lossy(&names).lines() {
                    store.renewals().heard("kube-node-lease", node, node);
                }
            }
            // The next heartbeats make up for missed ones.
            Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => return,
        }
    }
}
