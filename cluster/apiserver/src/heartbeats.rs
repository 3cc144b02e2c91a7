//! Heartbeats of nodes without a log entry for each.
//!
//! Any server may run the controllers next, and must not take a node's last heartbeat for older than it is: it would replace
//! a pod that the node has not stopped yet. So a heartbeat is acknowledged only when every server has it, or will get it from the log:
//!
//! | servers | way |
//! |---|---|
//! | all respond | a broadcast with the names of the nodes, one on each line |
//! | one does not respond | the same names in one log entry |
//! | one runs an earlier release, or that entry fails | the agent's patch of its Lease |

use std::time::Duration;

use api::User;
use api::meta::HEARTBEAT_ONLY_HEADER;
use bytes::Bytes;
use parking_lot::Mutex;
use registry::storage::{Event, Store, View};
use store::{EventKind, Op, Put, Txn};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::request::Request;

/// Prefix of the keys with each server's last names.
const KEY_PREFIX: &str = "/trireme/heartbeats/";
const KEY_TTL: Duration = Duration::from_secs(60);
const LEASES: &str = "/coordination.k8s.io/leases/kube-node-lease/";
/// Pause after each batch, in which the next one fills.
const BATCH_DELAY: Duration = Duration::from_millis(10);
/// Time after a failed broadcast in which batches do not wait for another one.
const RETRY_DELAY: Duration = Duration::from_secs(2);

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
        let deliver = |event: &Event| {
            if let (EventKind::Put, Ok(names)) = (event.kind, event.object.parse::<String>()) {
                broadcasts.deliver_here(names.into());
            }
        };
        tokio::join!(self.send_batches(store), store.follow_prefix(KEY_PREFIX, name_all, deliver));
    }

    async fn send_batches(&self, store: &Store) {
        let (broadcasts, mut retry_at) = (store.broadcasts(), Instant::now());
        loop {
            self.has_arrived.notified().await;
            let (names, callers): (Vec<_>, Vec<_>) =
                std::mem::take(&mut *self.waiting.lock()).into_iter().unzip();
            if names.is_empty() || !broadcasts.are_supported() {
                continue;
            }
            let (names, is_due) = (names.join("\n"), retry_at <= Instant::now());
            let is_received = is_due && broadcasts.send(Bytes::from(names.clone())).await;
            if is_due && !is_received {
                retry_at = Instant::now() + RETRY_DELAY;
            }
            if is_received || append_to_log(store, names).await {
                // A caller may have been cancelled.
                callers.into_iter().for_each(|caller| caller.send(()).unwrap_or_default());
            }
            tokio::time::sleep(BATCH_DELAY).await;
        }
    }
}

/// Returns whether the names were committed.
async fn append_to_log(store: &Store, names: String) -> bool {
    let (key, value) =
        (format!("{KEY_PREFIX}{}", store.status().id), api::json::Value::from(names).to_string().into());
    let put = Put { key, value, ttl: Some(KEY_TTL), ..Put::default() };
    let outcome = store.propose(Txn { guards: Vec::new(), ops: vec![Op::Put(put)] }).await;
    outcome.inspect_err(|error| tracing::debug!(%error, "cannot commit heartbeats")).is_ok()
}
