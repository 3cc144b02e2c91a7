//! A sandbox and its cached state, and requests to its shim.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::PathBuf;

use parking_lot::Mutex;

use super::abandoned::Abandoned;
use super::shim_connection::ShimConnection;
use crate::cgroup::{CpuTotal, Group};
use crate::error::RuntimeError;
use crate::status::{ContainerState, ContainerStatus, Counters, Detail, Sandbox};
use crate::wire::{self, Reply, Request, ShimSpec, ShimState};

/// A sandbox.
pub struct SandboxEntry {
    /// Specification with which its shim was started.
    pub spec: ShimSpec,
    /// Its directory.
    pub path: PathBuf,
    /// Descriptor of its directory, to connect to the socket.
    dir: OwnedFd,
    /// Cached state.
    pub state: Mutex<SandboxState>,
    /// Locked while its guard is started.
    pub guard_start: tokio::sync::Mutex<()>,
    /// Commands of `exec` whose caller has left.
    pub abandoned: Abandoned,
    /// Locked while the cgroup is destroyed. Afterwards its path may belong to the next sandbox of the pod.
    pub is_cgroup_destroyed: Mutex<bool>,
    /// CPU times without cgroups, by the id of a container or of the sandbox. Locked during a measurement.
    pub cpu_totals: Mutex<BTreeMap<String, CpuTotal>>,
}

/// Cached state of a sandbox.
#[derive(Default)]
pub struct SandboxState {
    /// PID of the shim; 0 if there is none.
    pub shim_pid: u32,
    /// Release that the shim has reported.
    pub release: Option<String>,
    /// Set after the shim was asked to exit.
    pub stopping: bool,
    /// Status of its containers, by id.
    pub containers: BTreeMap<String, ContainerStatus>,
}

impl SandboxState {
    /// Updates a container's status. Updates that would move its state backwards are ignored.
    pub fn update(&mut self, status: ContainerStatus) {
        let rank = |state: ContainerState| match state {
            ContainerState::Created => 0,
            ContainerState::Running => 1,
            ContainerState::Exited => 2,
        };
        match self.containers.get_mut(&status.id) {
            Some(cached) if rank(cached.state) > rank(status.state) => {}
            Some(cached) => *cached = status,
            // The container was removed in the meantime.
            None => {}
        }
    }

    /// Updates the cache from the shim's state, and adds missing containers.
    pub fn merge(&mut self, state: ShimState) {
        self.shim_pid = state.shim_pid;
        self.release = state.release;
        for status in state.containers {
            self.containers.entry(status.id.clone()).or_insert_with(|| status.clone());
            self.update(status);
        }
    }
}

impl SandboxEntry {
    /// Opens a sandbox's directory.
    pub fn open(path: PathBuf, spec: ShimSpec) -> io::Result<SandboxEntry> {
        let dir = std::fs::File::open(&path)?.into();
        Ok(SandboxEntry {
            is_cgroup_destroyed: Mutex::new(false),
            cpu_totals: Mutex::default(),
            abandoned: Abandoned::default(),
            spec,
            path,
            dir,
            state: Mutex::default(),
            guard_start: Default::default(),
        })
    }

    /// Returns the sandbox's id.
    pub fn id(&self) -> &str {
        &self.spec.sandbox.id
    }

    /// Returns the sandbox as reported to the agent.
    pub fn sandbox(&self) -> Sandbox {
        let spec = &self.spec.sandbox;
        let pid = self.state.lock().shim_pid;
        Sandbox {
            id: spec.id.clone(),
            name: spec.name.clone(),
            namespace: spec.namespace.clone(),
            pid,
            netns: if pid == 0 { PathBuf::new() } else { format!("/proc/{pid}/ns/net").into() },
            ready: pid != 0,
            host_network: spec.host_network,
            hostname: spec.hostname.clone(),
            attempt: spec.attempt,
            created_at: self.spec.created_at,
            labels: spec.labels.clone(),
            annotations: spec.annotations.clone(),
            log_dir: spec.log_dir.clone(),
            handler: spec.handler.clone(),
            cgroup: spec.cgroup.clone(),
        }
    }

    /// Returns its cgroup, relative to the roots of the hierarchies.
    pub fn cgroup(&self) -> PathBuf {
        self.spec.cgroup()
    }

    /// Returns the counters of the sandbox or the container with this id and this cgroup.
    pub fn counters(&self, id: &str, group: &Group<'_>, detail: Detail) -> io::Result<Counters> {
        let totals = group.lacks_accounting().then(|| self.cpu_totals.lock());
        let mut counters = group.counters(detail)?;
        if let Some(mut totals) = totals {
            totals.entry(id.to_owned()).or_default().correct(&mut counters.stats);
        }
        Ok(counters)
    }

    /// Returns a path of its guard's socket that is short enough for a socket address.
    pub fn guard_socket(&self) -> PathBuf {
        crate::sys::fd_path(&self.dir).join(wire::GUARD_SOCKET)
    }

    /// Sends a request to the shim. Returns the first reply, and the connection for further ones.
    pub async fn request(
        &self,
        request: &Request,
        fds: &[BorrowedFd<'_>],
    ) -> Result<(Reply, ShimConnection), RuntimeError> {
        let shim_error = |source| RuntimeError::Shim { sandbox: self.id().to_owned(), source };
        let mut connection = ShimConnection::open(&self.dir).await.map_err(shim_error)?;
        connection.send(request, fds).await.map_err(shim_error)?;
        let reply = connection.reply().await.map_err(shim_error)?;
        Ok((reply, connection))
    }

    /// Requests the shim's state and subscribes to its events.
    pub async fn watch(&self) -> Result<ShimConnection, RuntimeError> {
        let (reply, connection) = self.request(&Request::Watch, &[]).await?;
        self.merge_state(reply)?;
        Ok(connection)
    }

    /// Updates the cache from a shim's first reply.
    pub fn merge_state(&self, reply: Reply) -> Result<(), RuntimeError> {
        match reply {
            Reply::State(state) => {
                self.state.lock().merge(state);
                Ok(())
            }
            Reply::Failed { failure, .. } => Err(RuntimeError::SandboxSetup(failure.message)),
            other => {
                Err(RuntimeError::Protocol { sandbox: self.id().to_owned(), detail: format!("{other:?}") })
            }
        }
    }

    /// Converts negative replies to errors, and updates the cache with the container's status in the reply.
    pub fn check_reply(&self, container: &str, reply: Reply) -> Result<Reply, RuntimeError> {
        match reply {
            Reply::NotFound => Err(RuntimeError::ContainerNotFound(container.to_owned())),
            Reply::WrongState(state) => {
                Err(RuntimeError::WrongState { what: "container", id: container.to_owned(), state })
            }
            Reply::Failed { failure, status } => {
                if let Some(status) = status {
                    self.state.lock().update(*status);
                }
                Err(RuntimeError::Start { exit_code: failure.exit_code, message: failure.message })
            }
            Reply::Status(status) => {
                self.state.lock().update((*status).clone());
                Ok(Reply::Status(status))
            }
            other => Ok(other),
        }
    }

    /// Saves the cached state to disk; called when the shim has exited.
    pub fn save(&self) -> io::Result<()> {
        let cached = self.state.lock();
        let containers = cached.containers.values().cloned().collect();
        let state = ShimState { shim_pid: cached.shim_pid, release: cached.release.clone(), containers };
        drop(cached);
        crate::full_disk::replace_json(&self.path.join(wire::STATE), serde_json::to_vec(&state)?)
    }
}
