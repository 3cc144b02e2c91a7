//! Operations on sandboxes.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base::atomic_file::{self, Durability, FileMode};
use rustix::process::{Pid, PidfdFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::sandbox_entry::SandboxEntry;
use super::{Runtime, prepare};
use crate::cgroup::Group;
use crate::error::RuntimeError;
use crate::spec::{Resources, SandboxSpec};
use crate::status::{ContainerState, Counters, Detail, Sandbox, Stats};
use crate::tree::remove_tree;
use crate::wire::{self, Reply, Request, ShimSpec};

/// Timeout for a new shim to be ready.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a shim to kill its containers and exit, before it is killed itself.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for the cleanup of a sandbox that failed to start.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);

impl Runtime {
    /// Starts a sandbox's shim. If the same id and attempt is already running, it is returned; an earlier
    /// attempt is removed first.
    pub async fn create_sandbox(&self, mut spec: SandboxSpec) -> Result<Sandbox, RuntimeError> {
        spec.cgroup.resources = self.cfg.enforcement.apply(&spec.cgroup.resources);
        prepare::check_id(&spec.id)?;
        prepare::check_namespaces(&spec)?;
        prepare::check_privileges(&spec)?;
        spec.handler.iter().try_for_each(|handler| handler.check_sandbox(&spec))?;
        let id = spec.id.clone();
        if let Ok(entry) = self.sandboxes.get(&id) {
            let sandbox = entry.sandbox();
            if sandbox.ready && sandbox.attempt == spec.attempt {
                return Ok(sandbox);
            }
            self.remove_sandbox(&id).await?;
        }
        let path = self.cfg.root.join("sandboxes").join(&id);
        match std::fs::create_dir(&path) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
                return Err(RuntimeError::WrongState { what: "sandbox", id, state: "being created".into() });
            }
            other => other.map_err(RuntimeError::io(&path))?,
        }
        let first_user = if spec.private_users { self.user_ids.allocate() } else { None };
        let mut spec = ShimSpec {
            sandbox: spec,
            root: self.cfg.root.clone(),
            cgroup_parent: self.cfg.cgroup_parent.clone(),
            created_at: jiff::Timestamp::now(),
            first_user,
            selinux: None,
        };
        let mut creation = Creation {
            runtime: self,
            id: &id,
            path: &path,
            cgroup: spec.cgroup(),
            first_user,
            succeeded: false,
        };
        spec.selinux = self.selinux.assign(&spec.sandbox)?;
        let entry = self.start_shim(&path, spec).await?;
        creation.succeeded = true;
        Ok(entry.sandbox())
    }

    async fn start_shim(&self, path: &Path, spec: ShimSpec) -> Result<Arc<SandboxEntry>, RuntimeError> {
        let id = spec.sandbox.id.clone();
        let log_dir = &spec.sandbox.log_dir;
        if !log_dir.as_os_str().is_empty() {
            std::fs::create_dir_all(log_dir).map_err(RuntimeError::io(log_dir))?;
        }
        let bytes = serde_json::to_vec(&spec).map_err(|e| RuntimeError::SandboxSetup(e.to_string()))?;
        let spec_path = path.join(wire::SPEC);
        atomic_file::write(&spec_path, &bytes, FileMode::Ordinary, Durability::UntilReboot)
            .map_err(RuntimeError::io(&spec_path))?;
        let (first, connection) = tokio::time::timeout(START_TIMEOUT, self.shim_spawner.spawn(&id))
            .await
            .map_err(|_| {
                RuntimeError::SandboxSetup(format!("the shim is not ready after {START_TIMEOUT:?}"))
            })?
            .map_err(RuntimeError::io(&self.cfg.shim_exe))?;
        let entry = SandboxEntry::open(path.to_path_buf(), spec).map_err(RuntimeError::io(path))?;
        let entry = Arc::new(entry);
        entry.merge_state(first)?;
        self.sandboxes.receive_events(&entry, connection);
        self.sandboxes.insert(entry.clone());
        Ok(entry)
    }

    /// Starts the runtime handler of a sandbox, if it has one: after its network is configured, before its first
    /// container. Idempotent. On failure, a sandbox without running containers is stopped.
    pub async fn start_handler(&self, id: &str) -> Result<(), RuntimeError> {
        let entry = self.sandboxes.get(id)?;
        if entry.spec.sandbox.handler.is_none() {
            return Ok(());
        }
        // A shim of a release without handlers closes the connection, so that it never runs the containers itself.
        let error = match entry.request(&Request::StartHandler, &[]).await {
            Ok((Reply::Done, _)) => return Ok(()),
            Ok((Reply::Failed { failure, .. }, _)) => RuntimeError::SandboxSetup(failure.message),
            Ok((other, _)) => RuntimeError::Protocol { sandbox: id.to_owned(), detail: format!("{other:?}") },
            Err(error) => error,
        };
        // Containers that run must not be harmed by a failed request.
        if !self.is_sandbox_busy(id) {
            self.stop_sandbox(id).await?;
        }
        Err(error)
    }

    /// Kills the sandbox's containers and its shim. Exit codes remain available. Idempotent.
    pub async fn stop_sandbox(&self, id: &str) -> Result<(), RuntimeError> {
        let Ok(entry) = self.sandboxes.get(id) else { return Ok(()) };
        let pid = {
            let mut cached = entry.state.lock();
            if cached.shim_pid == 0 {
                return Ok(());
            }
            cached.stopping = true;
            cached.shim_pid
        };
        let shutdown = tokio::time::timeout(SHUTDOWN_TIMEOUT, shut_down(&entry, pid)).await;
        if !matches!(shutdown, Ok(Ok(_))) {
            tracing::warn!(sandbox = id, "shim did not shut down: killing it");
            let path = entry.path.clone();
            let killed = tokio::task::spawn_blocking(move || crate::purge::kill_shim(&path)).await;
            killed.map_err(|e| RuntimeError::SandboxSetup(e.to_string()))?;
        }
        self.sandboxes.handle_shim_exit(&entry).await;
        Ok(())
    }

    /// Stops the sandbox and removes it with its containers. Idempotent.
    pub async fn remove_sandbox(&self, id: &str) -> Result<(), RuntimeError> {
        let Ok(entry) = self.sandboxes.get(id) else { return Ok(()) };
        self.stop_sandbox(id).await?;
        // The cleanup after the exit of the shim may still be running, and must not reach the next sandbox.
        let (table, sandbox) = (self.sandboxes.clone(), entry.clone());
        let destroyed = tokio::task::spawn_blocking(move || table.destroy_cgroup(&sandbox)).await;
        if let Err(error) = destroyed.map_err(|e| RuntimeError::SandboxSetup(e.to_string()))? {
            tracing::warn!(sandbox = id, %error, "cgroup of the sandbox not removed");
        }
        let containers: Vec<String> = entry.state.lock().containers.keys().cloned().collect();
        for container in &containers {
            self.trash.add(&self.container_dir(container))?;
        }
        self.trash.add(&entry.path)?;
        entry.state.lock().containers.clear();
        containers.iter().for_each(|container| self.sandboxes.forget_container(container));
        self.user_ids.release(entry.spec.first_user);
        self.selinux.release(id);
        self.sandboxes.remove(id);
        Ok(())
    }

    /// Returns all sandboxes.
    pub fn sandboxes(&self) -> Vec<Sandbox> {
        self.sandboxes.all().iter().map(|entry| entry.sandbox()).collect()
    }

    /// Returns the ids of the sandboxes of the pods with this name.
    pub fn sandboxes_named(&self, namespace: &str, name: &str) -> Vec<String> {
        let mut all = self.sandboxes.all();
        all.retain(|entry| entry.spec.sandbox.name == name && entry.spec.sandbox.namespace == namespace);
        all.iter().map(|entry| entry.id().to_owned()).collect()
    }

    /// Returns a sandbox.
    pub fn sandbox(&self, id: &str) -> Option<Sandbox> {
        self.sandboxes.get(id).ok().map(|entry| entry.sandbox())
    }

    /// Returns the usage of a whole pod.
    pub fn sandbox_stats(&self, id: &str) -> Result<Stats, RuntimeError> {
        Ok(self.sandbox_counters(id, Detail::Usage)?.stats)
    }

    /// Changes the limits of a whole pod; absent ones are left unchanged.
    pub fn update_sandbox(&self, id: &str, resources: &Resources) -> Result<(), RuntimeError> {
        let path = self.sandboxes.get(id)?.cgroup();
        let limited = Group::new(&self.layout, &path).limit(&self.cfg.enforcement.apply(resources));
        limited.map_err(|source| RuntimeError::Cgroup { path, source })
    }

    /// Restores the limits of a whole pod if they differ; returns whether they did.
    pub fn repair_sandbox(&self, id: &str, resources: Resources) -> Result<bool, RuntimeError> {
        let entry = self.sandboxes.get(id)?;
        let path = entry.cgroup();
        let resources = self.cfg.enforcement.apply(&resources);
        let pids = entry.spec.sandbox.cgroup.resources.pids;
        let repaired = Group::new(&self.layout, &path).repair(&Resources { pids, ..resources });
        repaired.map_err(|source| RuntimeError::Cgroup { path, source })
    }

    /// Creates a parent cgroup of pods. `group` is a path relative to the configured parent.
    pub fn create_parent(&self, group: &str) -> Result<(), RuntimeError> {
        let path = Path::new(&self.cfg.cgroup_parent).join(group);
        Group::new(&self.layout, &path).create().map_err(|source| RuntimeError::Cgroup { path, source })
    }

    /// Sets the limits of a parent cgroup of pods if they differ; returns whether they did.
    pub fn repair_parent(&self, group: &str, resources: &Resources) -> Result<bool, RuntimeError> {
        let path = Path::new(&self.cfg.cgroup_parent).join(group);
        let repaired = Group::new(&self.layout, &path).repair(resources);
        repaired.map_err(|source| RuntimeError::Cgroup { path, source })
    }

    /// Returns the bytes of memory in a parent cgroup of pods, without the page cache; 0 if it does not exist.
    pub fn parent_memory(&self, group: &str) -> u64 {
        Group::new(&self.layout, Path::new(&self.cfg.cgroup_parent).join(group)).memory_without_cache()
    }

    /// Returns the counters of a whole pod, for monitoring.
    pub fn sandbox_counters(&self, id: &str, detail: Detail) -> Result<Counters, RuntimeError> {
        let entry = self.sandboxes.get(id)?;
        let path = entry.cgroup();
        let counters = entry.counters(id, &Group::new(&self.layout, &path), detail);
        counters.map_err(|source| RuntimeError::Cgroup { path, source })
    }

    /// Returns whether a sandbox is ready, and containers were created in it.
    pub fn is_sandbox_used(&self, id: &str) -> bool {
        self.sandboxes.get(id).is_ok_and(|entry| {
            let cached = entry.state.lock();
            cached.shim_pid != 0 && !cached.containers.is_empty()
        })
    }

    /// Returns whether a sandbox has running containers.
    pub fn is_sandbox_busy(&self, id: &str) -> bool {
        self.sandboxes.get(id).is_ok_and(|entry| {
            entry.state.lock().containers.values().any(|c| c.state == ContainerState::Running)
        })
    }
}

/// Shuts down a shim and waits until its process has exited, which is after its reply.
async fn shut_down(entry: &SandboxEntry, pid: u32) -> Result<(), RuntimeError> {
    let shim_error = |source| RuntimeError::Shim { sandbox: entry.id().to_owned(), source };
    // Opened while the process exists, so that its PID cannot have been reused.
    let process = Pid::from_raw(pid as i32).ok_or(io::ErrorKind::NotFound.into()).and_then(|pid| {
        let process = rustix::process::pidfd_open(pid, PidfdFlags::NONBLOCK)?;
        // SAFETY: the descriptor is owned, and stays the same.
        Ok(unsafe { AsyncFd::register_with_interest(process, Interest::READABLE) }?)
    });
    let process = process.map_err(shim_error)?;
    entry.request(&Request::Shutdown, &[]).await?;
    process.readable().await.map(drop).map_err(shim_error)
}

/// A sandbox that is being created. Unless that succeeds, everything is removed when this is dropped, also if
/// the caller was cancelled.
struct Creation<'a> {
    runtime: &'a Runtime,
    id: &'a str,
    path: &'a Path,
    cgroup: PathBuf,
    first_user: Option<u32>,
    succeeded: bool,
}

impl Drop for Creation<'_> {
    fn drop(&mut self) {
        if self.succeeded {
            return;
        }
        self.runtime.user_ids.release(self.first_user);
        self.runtime.selinux.release(self.id);
        crate::purge::kill_shim(self.path);
        let group = Group::new(&self.runtime.layout, &self.cgroup);
        if let Err(error) = group.destroy(CLEANUP_TIMEOUT) {
            tracing::warn!(%error, "cannot remove the cgroup of a sandbox that did not start");
        }
        if let Err(error) = remove_tree(self.path) {
            tracing::warn!(%error, "cannot remove the directory of a sandbox that did not start");
        }
    }
}
