//! The open tunnels of nodes to this server.
//!
//! Invariant: a tunnel is found only under the node name in the certificate with which it was opened.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api::Status;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tunnel::reverse::{Reach, ServerEnd};
use tunnel::upgrade::Connection;

/// Tunnels of one node. It has several while dead ones wait for their timeout, and if it knows this server by several addresses.
const MAX_TUNNELS: usize = 8;
/// Connections of other nodes through one tunnel. They must leave room for those of the server.
const MAX_FOR_NODES: usize = 32;
/// Time limit of a connection for another node.
const FOR_NODE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Tunnel {
    pub end: ServerEnd,
    /// `None` until it was checked.
    pub reach: Mutex<Option<Reach>>,
    /// Notified when a direct connection has failed.
    pub doubt: Notify,
    /// Cancelled when newer tunnels have taken its place.
    pub displaced: CancellationToken,
    for_nodes: Arc<Semaphore>,
}

/// Tunnels by node name, the newest last.
#[derive(Default)]
pub(crate) struct Tunnels {
    by_node: Mutex<HashMap<String, Vec<Arc<Tunnel>>>>,
    changed: Notify,
}

/// Keeps a tunnel in [`Tunnels`] until it is dropped.
pub(super) struct Entry<'t> {
    tunnels: &'t Tunnels,
    node: &'t str,
    pub tunnel: Arc<Tunnel>,
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let mut by_node = self.tunnels.by_node.lock();
        let Some(list) = by_node.get_mut(self.node) else { return };
        list.retain(|other| !Arc::ptr_eq(other, &self.tunnel));
        if list.is_empty() {
            by_node.remove(self.node);
        }
        self.tunnels.changed.notify_waiters();
    }
}

impl Tunnels {
    pub(super) fn add<'t>(&'t self, node: &'t str, end: ServerEnd) -> Entry<'t> {
        let tunnel = Arc::new(Tunnel {
            end,
            reach: Mutex::default(),
            doubt: Notify::new(),
            displaced: CancellationToken::new(),
            for_nodes: Arc::new(Semaphore::new(MAX_FOR_NODES)),
        });
        let mut by_node = self.by_node.lock();
        let list = by_node.entry(node.to_owned()).or_default();
        if list.len() == MAX_TUNNELS {
            list.remove(0).displaced.cancel();
        }
        list.push(tunnel.clone());
        self.changed.notify_waiters();
        Entry { tunnels: self, node, tunnel }
    }

    pub(super) fn newest(&self, node: &str) -> Option<Arc<Tunnel>> {
        self.by_node.lock().get(node)?.last().cloned()
    }

    /// Connects to the agent of a node within `limit`. Waits for a tunnel if there is none, and moves to a newer one that appears.
    pub(super) async fn connect(&self, node: &str, limit: Duration) -> Result<Connection, Status> {
        let connect = async {
            let mut tunnel = self.next(node, None).await;
            loop {
                tunnel = tokio::select! {
                    Ok(connection) = tunnel.end.connect() => return connection,
                    next = self.next(node, Some(&tunnel)) => next,
                };
            }
        };
        tokio::time::timeout(limit, connect).await.map_err(|_| match self.newest(node) {
            Some(_) => {
                let message =
                    format!("the tunnel of node {node} did not answer within {} s", limit.as_secs());
                Status::failure(504, "Timeout", message)
            }
            None => missing(node),
        })
    }

    /// Like [`Self::connect`], for another node, which holds the permit as long as the connection.
    pub(crate) async fn connect_for_node(
        &self,
        node: &str,
    ) -> Result<(Connection, OwnedSemaphorePermit), Status> {
        let permit = self.newest(node).ok_or_else(|| missing(node))?.for_nodes.clone().try_acquire_owned();
        let permit = permit.map_err(|_| {
            let message =
                format!("the tunnel of node {node} already has {MAX_FOR_NODES} connections of other nodes");
            Status::failure(429, "TooManyRequests", message)
        })?;
        Ok((self.connect(node, FOR_NODE_TIMEOUT).await?, permit))
    }

    /// Waits until the newest tunnel of a node is another one than `tried`.
    async fn next(&self, node: &str, tried: Option<&Arc<Tunnel>>) -> Arc<Tunnel> {
        loop {
            let changed = self.changed.notified();
            match self.newest(node) {
                Some(tunnel) if tried.is_none_or(|tried| !Arc::ptr_eq(tried, &tunnel)) => return tunnel,
                _ => changed.await,
            }
        }
    }
}

fn missing(node: &str) -> Status {
    let message = format!(
        "node {node} has no tunnel to this server: its agent must run, and reach every server at its advertised address"
    );
    Status::failure(502, "", message)
}
