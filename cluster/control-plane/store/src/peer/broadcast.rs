//! Messages to all members that do not enter the log. They cost no disk write, and a member keeps none.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use tokio::sync::broadcast;

use crate::common::codec::Raw;
use crate::common::member::MemberId;
use crate::peer::{Kind, Peers};

/// Number of messages that wait for a slow receiver. Beyond it, that receiver is told that it has missed some.
const CAPACITY: usize = 1024;
const TIMEOUT: Duration = Duration::from_millis(200);

/// Sends and receives the messages of one member. Clones share its receivers.
#[derive(Clone)]
pub struct Broadcasts {
    peers: Arc<Peers>,
    local: broadcast::Sender<Bytes>,
}

impl Broadcasts {
    pub(crate) fn new(peers: Arc<Peers>) -> Self {
        Self { peers, local: broadcast::Sender::new(CAPACITY) }
    }

    /// Sends a message to the receivers of all members, this one included. Returns whether each has confirmed it in time.
    pub async fn send(&self, message: Bytes) -> bool {
        self.send_to(message, self.peers.others()).await
    }

    /// Like [`Self::send`], but does not wait for the `absent` members, nor for passive ones that are connected.
    pub async fn send_to_active(&self, message: Bytes, absent: &[MemberId]) -> bool {
        let mut awaited = Vec::new();
        for id in self.peers.others() {
            if absent.contains(&id) || (self.peers.is_passive(id) && !self.peers.is_disconnected(id)) {
                tokio::spawn(self.clone().call(id, message.clone()));
            } else {
                awaited.push(id);
            }
        }
        self.send_to(message, awaited).await
    }

    async fn send_to(&self, message: Bytes, members: Vec<MemberId>) -> bool {
        self.deliver_here(message.clone());
        try_join_all(members.into_iter().map(|id| self.clone().call(id, message.clone()))).await.is_ok()
    }

    async fn call(self, member: MemberId, message: Bytes) -> Result<(), ()> {
        self.peers.call::<_, ()>(member, Kind::Broadcast, &Raw(&message), TIMEOUT).await.map_err(drop)
    }

    /// Passes a message to the receivers of this member alone.
    pub fn deliver_here(&self, message: Bytes) {
        // Fails if there are none.
        drop(self.local.send(message));
    }

    /// Returns a receiver of all later messages.
    #[must_use]
    pub fn subscribe(&self) -> broadcast::Receiver<Bytes> {
        self.local.subscribe()
    }
}
