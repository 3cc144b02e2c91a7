//! Quiescence: a healthy cluster with few writes exchanges heartbeats and health checks at a longer interval.
//!
//! The leader decides (`tasks/quiescence.rs`), and tells the followers in its responses to their health checks. Their election
//! timers are stopped meanwhile. Any member wakes all of them at the first sign of a failure: a connection closes, a health
//! check or a heartbeat is not answered, or a new read or write takes half a heartbeat interval. So a request waits about as long
//! for a new leader as in a busy cluster. Only liveness depends on this state, never safety.
//!
//! A write that follows a pause first takes a round of heartbeats, which renews the lease that openraft requires.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus::IntGauge;
use tokio::sync::watch;

use crate::peer::Peers;

/// Quiescence state of this member.
pub(crate) struct Quiescence {
    peers: Arc<Peers>,
    heartbeat: Duration,
    is_quiescent: watch::Sender<bool>,
    /// Number of calls of [`Quiescence::wake`]. Changed and compared under the lock of `is_quiescent`.
    wake_ups: AtomicU64,
    gauge: IntGauge,
}

/// Wake-up count at the start of a health check. A later wake-up makes the result of that check stale.
#[derive(Clone, Copy)]
pub(crate) struct WakeUps(u64);

impl Quiescence {
    pub(crate) fn new(peers: Arc<Peers>, heartbeat: Duration, gauge: IntGauge) -> Arc<Quiescence> {
        Arc::new(Quiescence {
            peers,
            heartbeat,
            is_quiescent: watch::Sender::new(false),
            wake_ups: 0.into(),
            gauge,
        })
    }

    pub(crate) fn is_quiescent(&self) -> bool {
        *self.is_quiescent.borrow()
    }

    /// Returns whether this member is quiescent, as it changes.
    pub(crate) fn subscribe(&self) -> watch::Receiver<bool> {
        self.is_quiescent.subscribe()
    }

    /// Returns as soon as this member is not quiescent.
    pub(crate) async fn until_awake(&self) {
        // The sender lives as long as `self`.
        drop(self.subscribe().wait_for(|is_quiescent| !is_quiescent).await);
    }

    pub(crate) fn wake_ups(&self) -> WakeUps {
        WakeUps(self.wake_ups.load(Ordering::Relaxed))
    }

    /// Makes this member quiescent, unless it was woken after `since`. Returns whether it is quiescent.
    pub(crate) fn quiesce(&self, since: WakeUps) -> bool {
        self.is_quiescent.send_if_modified(|is_quiescent| {
            let changes = !*is_quiescent && self.wake_ups.load(Ordering::Relaxed) == since.0;
            if changes {
                tracing::debug!("quiescence began");
                self.gauge.set(1);
                *is_quiescent = true;
            }
            changes
        });
        self.is_quiescent()
    }

    /// Ends quiescence on this member, and then on the others. Returns whether this member was quiescent.
    pub(crate) fn wake(&self, reason: &'static str) -> bool {
        let was_quiescent = self.is_quiescent.send_if_modified(|is_quiescent| {
            self.wake_ups.fetch_add(1, Ordering::Relaxed);
            self.gauge.set(0);
            std::mem::take(is_quiescent)
        });
        if was_quiescent {
            tracing::debug!(reason, "quiescence ended");
            let peers = self.peers.clone();
            tokio::spawn(async move { peers.wake_all().await });
        }
        was_quiescent
    }

    /// Runs a request that needs the leader, and ends quiescence if it is slow.
    pub(crate) async fn wake_if_slow<T>(&self, request: impl Future<Output = T>) -> T {
        let mut request = pin!(request);
        if self.is_quiescent() {
            if let Ok(response) = tokio::time::timeout(self.heartbeat / 2, &mut request).await {
                return response;
            }
            self.wake("a request is slow");
        }
        request.await
    }

    /// Ends quiescence whenever a peer connects, disconnects or announces that it stops.
    pub(crate) async fn wake_on_peer_changes(self: Arc<Self>) {
        let mut changes = self.peers.address_book().changes();
        while changes.changed().await.is_ok() {
            self.wake("a connection of a peer changed");
        }
    }
}
