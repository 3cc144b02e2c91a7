//! Heartbeats by which a server renews its Leases and its registration without a write.
//!
//! Invariant: a heartbeat replaces a write only if a quorum has just confirmed the leader, the sender has applied all entries of
//! its log, and every active, registered server has received the heartbeat and understands it. In any other case the sender writes.
//! So such a server that misses heartbeats sees a new revision instead, and its attempt to take over or delete the object fails.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use base::lease_heartbeats::LeaseHeartbeats;
use futures::future::BoxFuture;
use jiff::Timestamp;
use parking_lot::Mutex;
use registry::storage::Store;
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;

use super::messages::broadcast_heartbeats;

/// Longest delay of the write that follows a failed heartbeat.
const TIMEOUT: Duration = Duration::from_millis(500);
const APPLY_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Heartbeats are remembered for longer than anybody waits for the next one.
const RETENTION: Duration = Duration::from_secs(60);

/// The object that a heartbeat renews.
#[derive(PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Renewed {
    /// A Lease in `kube-system`.
    Lease {
        name: String,
        holder: String,
    },
    Registration {
        key: String,
    },
}

/// The heartbeat of a registration, with the sender's clock. It can also be read as a [`Renewed`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum WithClock {
    Registration { key: String, clock: Timestamp },
}

/// Sends the heartbeats of this server, and remembers the last ones of all.
pub(crate) struct ServerHeartbeats {
    store: Arc<Store>,
    received: Mutex<HashMap<Renewed, Instant>>,
}

impl ServerHeartbeats {
    pub(crate) fn new(store: Arc<Store>) -> Self {
        Self { store, received: Mutex::default() }
    }

    /// Sends a heartbeat. Returns false if the caller must write the object.
    pub(crate) async fn renew(&self, renewed: Renewed) -> bool {
        let message = match renewed {
            Renewed::Registration { key } => {
                serde_json::to_vec(&WithClock::Registration { key, clock: Timestamp::now() })
            }
            lease @ Renewed::Lease { .. } => serde_json::to_vec(&lease),
        };
        let message = message.expect("the fields are text");
        let send =
            async { self.store_works().await && broadcast_heartbeats(&self.store, message.into()).await };
        tokio::time::timeout(TIMEOUT, send).await.unwrap_or(false)
    }

    /// Does not return while entries wait for stalled disks, which a read alone would not show.
    async fn store_works(&self) -> bool {
        let last_log = self.store.status().last_log;
        if self.store.check_contact().is_err() || self.store.fresh_view().await.is_err() {
            return false;
        }
        while self.store.status().applied < last_log {
            tokio::time::sleep(APPLY_CHECK_INTERVAL).await;
        }
        true
    }

    /// Returns the time of the last heartbeat for an object, if there is a recent one.
    pub(crate) fn last(&self, renewed: &Renewed) -> Option<Instant> {
        self.received.lock().get(renewed).copied()
    }

    /// Records the heartbeats of all servers, including this one, while the store is open.
    pub(crate) async fn receive(&self) {
        let mut messages = self.store.broadcasts().subscribe();
        loop {
            match messages.recv().await {
                Ok(message) => self.record(&message),
                // Several heartbeats in a row must be missing before anything expires.
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            }
        }
    }

    fn record(&self, message: &[u8]) {
        // Fails for the other messages between the servers.
        let Ok(renewed) = serde_json::from_slice::<Renewed>(message) else { return };
        if let Renewed::Lease { name, holder } = &renewed {
            self.store.renewals().heard("kube-system", name, holder);
        } else if let Ok(WithClock::Registration { key, clock }) = serde_json::from_slice(message) {
            self.store.renewals().heard_clock(&key, clock);
        }
        let mut received = self.received.lock();
        received.retain(|_, at| at.elapsed() < RETENTION);
        received.insert(renewed, Instant::now());
    }
}

impl LeaseHeartbeats for ServerHeartbeats {
    fn send<'a>(&'a self, name: &'a str, holder: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(self.renew(Renewed::Lease { name: name.to_owned(), holder: holder.to_owned() }))
    }

    /// The silence of a server that is not a member, as after a restore, is [`Duration::MAX`].
    fn silence(&self, name: &str, holder: &str) -> Option<Duration> {
        let id = holder.rsplit_once('_').and_then(|(_, id)| id.parse::<u64>().ok());
        if id.is_some_and(|id| self.store.status().members.iter().all(|member| member.id != id)) {
            return Some(Duration::MAX);
        }
        self.last(&Renewed::Lease { name: name.to_owned(), holder: holder.to_owned() }).map(|at| at.elapsed())
    }
}
