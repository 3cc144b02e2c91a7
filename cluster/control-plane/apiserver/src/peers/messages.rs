//! Messages to all servers: a broadcast if all of them respond, and else one log entry.
//!
//! Either way they arrive at the receivers of [`store::Broadcasts::subscribe`]. A message that begins with `{` is a report of
//! `proxy_wait` or a heartbeat of a server; any other one has the names of nodes that have sent a heartbeat, one on each line.

use std::time::Duration;

use bytes::Bytes;
use registry::storage::{Event, Store, View};
use store::{EventKind, Op, Priority, Put, Txn};
use tokio::time::{Instant, timeout};

use super::running_servers::is_registered;

/// Prefix of the keys with each server's last message.
const KEY_PREFIX: &str = "/trireme/heartbeats/";
const KEY_TTL: Duration = Duration::from_secs(60);
/// Time after a failed broadcast in which messages do not wait for another one.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const CONTROLLERS_LEASE: &str = "/coordination.k8s.io/leases/kube-system/kube-controller-manager";
/// Time in which a quorum must confirm that a server is absent.
const READ_TIMEOUT: Duration = Duration::from_millis(200);

/// Broadcasts heartbeats. Returns whether all servers that act on their absence have them.
///
/// Invariant: an active server may miss them only if, after their arrival, a quorum has shown that it is neither registered nor
/// runs the controllers. If it takes these over later, it restarts all grace periods. A server that is cut off from this one alone
/// stays registered. A server that is passive or not registered removes no registration.
pub(super) async fn broadcast_heartbeats(store: &Store, message: Bytes) -> bool {
    let mut absent = absent_members(store, store.local_view().await.ok());
    if !absent.is_empty() {
        absent =
            absent_members(store, timeout(READ_TIMEOUT, store.fresh_view()).await.ok().and_then(Result::ok));
    }
    store.broadcasts().send_to_active(message, &absent).await
}

/// Without a view, no member counts as absent.
fn absent_members(store: &Store, view: Option<View>) -> Vec<u64> {
    let Some(view) = view else { return Vec::new() };
    let may_run_controllers = |id: u64| match view.get(CONTROLLERS_LEASE).map(|lease| lease.parse_value()) {
        Some(Ok(lease)) => {
            lease["spec"]["holderIdentity"].as_str().is_some_and(|holder| holder.ends_with(&format!("_{id}")))
        }
        Some(Err(_)) => true,
        None => false,
    };
    let members = store.status().members.into_iter().map(|member| member.id);
    members.filter(|id| !is_registered(&view, *id) && !may_run_controllers(*id)).collect()
}

/// Sends messages, one after the other.
#[derive(Default)]
pub(crate) struct PeerSender {
    retry_at: Option<Instant>,
    sends_heartbeats: bool,
}

impl PeerSender {
    /// Returns a sender that needs to reach only the servers of [`broadcast_heartbeats`].
    pub(super) fn for_heartbeats() -> Self {
        Self { retry_at: None, sends_heartbeats: true }
    }

    /// Returns whether the next message goes into the log, because a broadcast has just failed.
    pub(crate) fn uses_log(&self) -> bool {
        self.retry_at.is_some_and(|at| at > Instant::now())
    }

    /// Returns whether all servers have the message, or will get it from the log.
    pub(crate) async fn send(&mut self, store: &Store, message: &str) -> bool {
        if !self.uses_log() {
            let bytes = Bytes::from(message.to_owned());
            let is_sent = if self.sends_heartbeats {
                broadcast_heartbeats(store, bytes).await
            } else {
                store.broadcasts().send(bytes).await
            };
            if is_sent {
                return true;
            }
            self.retry_at = Some(Instant::now() + RETRY_DELAY);
        }
        let key = format!("{KEY_PREFIX}{}", store.status().id);
        let value = api::json::Value::from(message).to_string().into();
        let put = Put { key, value, ttl: Some(KEY_TTL), ..Put::default() };
        // Like the writes of Leases, which would take its place, the entry may use the reserve of a full disk.
        let outcome = store
            .propose_with(Txn { preconditions: Vec::new(), ops: vec![Op::Put(put)] }, Priority::High)
            .await;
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
