//! Messages to all servers: a broadcast if all of them respond, and else one log entry.
//!
//! Either way they arrive at the receivers of [`store::Broadcasts::subscribe`]. A message that begins with `{` is a report of
//! `proxy_wait` or a heartbeat of a server; any other one has the names of nodes that have sent a heartbeat, one on each line.

use std::time::Duration;

use bytes::Bytes;
use registry::storage::{Event, Store, View};
use store::{EventKind, Op, Priority, Put, Txn};
use tokio::time::Instant;

/// Prefix of the keys with each server's last message.
const KEY_PREFIX: &str = "/trireme/heartbeats/";
const KEY_TTL: Duration = Duration::from_secs(60);
/// Time after a failed broadcast in which messages do not wait for another one.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Sends messages, one after the other.
#[derive(Default)]
pub(crate) struct PeerSender {
    retry_at: Option<Instant>,
}

impl PeerSender {
    /// Returns whether the next message goes into the log, because a broadcast has just failed.
    pub(crate) fn uses_log(&self) -> bool {
        self.retry_at.is_some_and(|at| at > Instant::now())
    }

    /// Returns whether all servers have the message, or will get it from the log.
    pub(crate) async fn send(&mut self, store: &Store, message: &str) -> bool {
        if !self.uses_log() {
            if store.broadcasts().send(Bytes::from(message.to_owned())).await {
                return true;
            }
            self.retry_at = Some(Instant::now() + RETRY_DELAY);
        }
        let key = format!("{KEY_PREFIX}{}", store.status().id);
        let value = api::json::Value::from(message).to_string().into();
        let put = Put { key, value, ttl: Some(KEY_TTL), ..Put::default() };
        // Like the writes of Leases, which would take its place, the entry may use the reserve of a full disk.
        let outcome =
            store.propose_with(Txn { guards: Vec::new(), ops: vec![Op::Put(put)] }, Priority::High).await;
        outcome.inspect_err(|error| tracing::debug!(%error, "cannot commit a message to the servers")).is_ok()
    }
}

/// Passes the messages in the log to the receivers of this server. Calls `on_gap` if some may be missing. Never returns.
pub(crate) async fn deliver_from_log(store: &Store, on_gap: impl FnMut(&View)) {
    let deliver = |event: &Event| {
        if let (EventKind::Put, Ok(message)) = (event.kind, event.object.parse::<String>()) {
            store.broadcasts().deliver_here(message.into());
        }
    };
    store.follow_prefix(KEY_PREFIX, on_gap, deliver).await;
}
