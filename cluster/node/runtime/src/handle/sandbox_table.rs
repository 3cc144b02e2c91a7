//! All sandboxes of the runtime: lookup, events, and the connections to their shims.
//!
//! A task per sandbox receives events from its shim and updates the cached state; methods read the cache.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::broadcast;

use super::sandbox_entry::SandboxEntry;
use super::shim_connection::ShimConnection;
use crate::cgroup::{Group, KILL_TIMEOUT, Layout};
use crate::error::RuntimeError;
use crate::status::{ContainerState, ContainerStatus, EventKind, RuntimeEvent};
use crate::wire::{Reply, Request};

/// Maximum number of events queued for a slow subscriber.
const EVENT_BACKLOG: usize = 4096;

/// Sandboxes by id, with the events of their containers.
pub struct SandboxTable {
    /// Cgroup hierarchies of this machine.
    layout: Layout,
    entries: Mutex<BTreeMap<String, Arc<SandboxEntry>>>,
    /// Ids of the sandboxes of the containers that were looked up before.
    owners: Mutex<HashMap<String, String>>,
    events: broadcast::Sender<RuntimeEvent>,
}

impl SandboxTable {
    /// Creates an empty table.
    pub fn new(layout: Layout) -> Arc<SandboxTable> {
        let (events, _) = broadcast::channel(EVENT_BACKLOG);
        Arc::new(SandboxTable { layout, entries: Mutex::default(), owners: Mutex::default(), events })
    }

    /// Adds a sandbox, or replaces the one with the same id.
    pub fn insert(&self, entry: Arc<SandboxEntry>) {
        self.entries.lock().insert(entry.id().to_owned(), entry);
    }

    /// Removes a sandbox.
    pub fn remove(&self, id: &str) {
        self.entries.lock().remove(id);
    }

    /// Returns a sandbox by id.
    pub fn get(&self, id: &str) -> Result<Arc<SandboxEntry>, RuntimeError> {
        self.entries.lock().get(id).cloned().ok_or_else(|| RuntimeError::SandboxNotFound(id.to_owned()))
    }

    /// Returns all sandboxes.
    pub fn all(&self) -> Vec<Arc<SandboxEntry>> {
        self.entries.lock().values().cloned().collect()
    }

    /// Returns a container and its sandbox.
    pub fn container(&self, id: &str) -> Result<(Arc<SandboxEntry>, ContainerStatus), RuntimeError> {
        let find = |entry: Arc<SandboxEntry>| {
            let status = entry.state.lock().containers.get(id).cloned();
            status.map(|status| (entry, status))
        };
        let mut owners = self.owners.lock();
        let known = owners.get(id).and_then(|owner| find(self.get(owner).ok()?));
        let search = || {
            let found = self.all().into_iter().find_map(find)?;
            owners.insert(id.to_owned(), found.0.id().to_owned());
            Some(found)
        };
        known.or_else(search).ok_or_else(|| RuntimeError::ContainerNotFound(id.to_owned()))
    }

    /// Frees the memory for a container that was removed from its sandbox.
    pub fn forget_container(&self, id: &str) {
        self.owners.lock().remove(id);
    }

    /// Sends a request to the shim of a container; returns a negative reply as an error.
    pub async fn request(&self, container: &str, request: Request) -> Result<Reply, RuntimeError> {
        let (entry, _) = self.container(container)?;
        let (reply, _) = entry.request(&request, &[]).await?;
        entry.check_reply(container, reply)
    }

    /// Subscribes to events.
    pub fn subscribe(&self) -> broadcast::Receiver<RuntimeEvent> {
        self.events.subscribe()
    }

    fn publish(&self, container_id: &str, sandbox_id: &str, kind: EventKind) {
        let event =
            RuntimeEvent { container_id: container_id.to_owned(), sandbox_id: sandbox_id.to_owned(), kind };
        // Fails if there are no subscribers.
        let _unsubscribed = self.events.send(event);
    }

    /// Waits until a container has exited and returns its exit code.
    pub async fn wait_for_exit(&self, id: &str) -> Result<i32, RuntimeError> {
        let mut events = self.subscribe();
        loop {
            let (_, status) = self.container(id)?;
            if status.state == ContainerState::Exited {
                return Ok(status.exit_code.unwrap_or(128));
            }
            match events.recv().await {
                Ok(_) | Err(broadcast::error::RecvError::Lagged(_)) => {}
                Err(broadcast::error::RecvError::Closed) => {
                    return Err(RuntimeError::ContainerNotFound(id.to_owned()));
                }
            }
        }
    }

    /// Receives the events of a shim in the background. Its state must be loaded.
    pub fn receive_events(self: &Arc<Self>, entry: &Arc<SandboxEntry>, mut connection: ShimConnection) {
        let table = Arc::downgrade(self);
        let entry = entry.clone();
        tokio::spawn(async move {
            loop {
                let message = connection.next().await;
                let Some(table) = table.upgrade() else { return };
                match message {
                    Ok(Some(Reply::Event { kind, status })) => {
                        let id = status.id.clone();
                        entry.state.lock().update(*status);
                        table.publish(&id, entry.id(), kind);
                        continue;
                    }
                    Ok(Some(reply)) => {
                        tracing::warn!(sandbox = entry.id(), ?reply, "unexpected reply of the shim");
                    }
                    Ok(None) => {}
                    Err(error) => {
                        tracing::warn!(sandbox = entry.id(), %error, "connection to the shim failed");
                    }
                }
                // Either only the connection has ended, or the shim has exited.
                match entry.watch().await {
                    Ok(again) => connection = again,
                    Err(_) => return table.handle_shim_exit(&entry).await,
                }
            }
        });
    }

    /// Waits in the background until a shim responds, reports the exits up to then, and receives its events.
    pub fn receive_events_later(self: &Arc<Self>, entry: &Arc<SandboxEntry>) {
        let table = Arc::downgrade(self);
        let entry = entry.clone();
        tokio::spawn(async move {
            let response = entry.watch().await;
            let Some(table) = table.upgrade() else { return };
            let Ok(connection) = response else { return table.handle_shim_exit(&entry).await };
            table.receive_events(&entry, connection);
            for status in entry.state.lock().containers.values().filter(|c| c.state == ContainerState::Exited)
            {
                table.publish(&status.id, entry.id(), EventKind::Exited);
            }
        });
    }

    /// Destroys the cgroup of a sandbox once, or waits for the call that does. Blocking.
    pub fn destroy_cgroup(&self, entry: &SandboxEntry) -> std::io::Result<()> {
        let mut is_destroyed = entry.is_cgroup_destroyed.lock();
        if !*is_destroyed {
            Group::new(&self.layout, entry.cgroup()).destroy(KILL_TIMEOUT)?;
            *is_destroyed = true;
        }
        Ok(())
    }

    /// Handles the exit of a shim: its containers have exited, too, and their remains are removed.
    pub async fn handle_shim_exit(self: &Arc<Self>, entry: &Arc<SandboxEntry>) {
        let (exited, expected) = {
            let mut cached = entry.state.lock();
            cached.shim_pid = 0;
            let running = cached.containers.values_mut().filter(|c| c.state == ContainerState::Running);
            let mut exited = Vec::new();
            for status in running {
                status.state = ContainerState::Exited;
                status.pid = 0;
                status.exit_code = Some(128 + libc::SIGKILL);
                status.signal = Some(libc::SIGKILL);
                status.message = "the shim of its sandbox has exited".to_owned();
                status.finished_at = Some(jiff::Timestamp::now());
                exited.push(status.id.clone());
            }
            (exited, cached.stopping)
        };
        let table = self.clone();
        let sandbox = entry.clone();
        let cleanup = tokio::task::spawn_blocking(move || {
            let killed = table.destroy_cgroup(&sandbox);
            if sandbox.path.exists() { killed.and(sandbox.save()) } else { killed }
        });
        match cleanup.await {
            Ok(Ok(())) => {}
            // The sandbox was stopped and removed in the meantime.
            Ok(Err(e)) if expected && e.kind() == std::io::ErrorKind::NotFound => {}
            Ok(Err(error)) => {
                tracing::warn!(sandbox = entry.id(), %error, "cleanup after the exit of the shim failed");
            }
            Err(error) => {
                tracing::error!(sandbox = entry.id(), %error, "cleanup after the exit of the shim panicked");
            }
        }
        for id in exited {
            self.publish(&id, entry.id(), EventKind::Exited);
        }
        if !expected {
            self.publish("", entry.id(), EventKind::SandboxLost);
        }
    }
}
