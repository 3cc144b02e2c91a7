//! Operations on containers.

use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt};

use super::sandbox_entry::SandboxEntry;
use super::session::{ExecSession, Writer, input_pipe, output_pipe};
use super::{Runtime, file_labels, prepare};
use crate::cgroup::Group;
use crate::container::{VOLUME_DATA_DIR, apparmor};
use crate::error::{ExecError, RuntimeError};
use crate::spec::{ContainerSpec, ExecSpec, Mount, Resources};
use crate::status::{ContainerState, ContainerStatus, Counters, Detail, FsUsage, Stats};
use crate::trash::Trash;
use crate::tree::{remove_tree, tree_usage};
use crate::wire::{Reply, Request};

/// Maximum wait of `exec_sync` for output after the process has exited: a background process may keep the pipe open.
const LATE_OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// Time after a grace period in which the shim must have ended the container.
const SHIM_MARGIN: Duration = Duration::from_secs(1);

/// Result of [`Runtime::exec_sync`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExecOutput {
    /// Exit code, or 128 + signal.
    pub exit_code: i32,
    /// Standard output, cut off at the requested size.
    pub stdout: Vec<u8>,
    /// Standard error, cut off likewise.
    pub stderr: Vec<u8>,
}

impl Runtime {
    /// Creates a container without starting it. Returns its id.
    pub async fn create_container(
        &self,
        sandbox_id: &str,
        mut spec: ContainerSpec,
    ) -> Result<String, RuntimeError> {
        spec.resources = self.cfg.enforcement.apply(&spec.resources);
        let entry = self.sandboxes.get(sandbox_id)?;
        apparmor::provide_default(&spec.apparmor, spec.privileged).await;
        let (launch, status, claims) = prepare::plan_launch(&self.images, &entry, spec)?;
        let id = launch.id.clone();
        let dir = self.container_dir(&id);
        // Before the directory exists: this can take long, and the caller may be cancelled.
        file_labels::apply(&self.cfg.root, &launch).await?;
        if let Err(e) = prepare::create_dirs(&self.cfg.root, &launch) {
            // If the disk is full, empty directories can often still be created, and would accumulate.
            remove_tree(&dir).map_err(RuntimeError::io(&dir))?;
            return Err(e);
        }
        // From here on, the container's directory records its layers.
        drop(claims);
        // Before the request, so that events of the container are not ignored.
        entry.state.lock().containers.insert(id.clone(), status.clone());
        let request = Request::Create { launch: Box::new(launch), status: Box::new(status) };
        let created = entry.request(&request, &[]).await;
        let created = created.and_then(|(reply, _)| entry.check_reply(&id, reply));
        if let Err(e) = created {
            entry.state.lock().containers.remove(&id);
            self.sandboxes.forget_container(&id);
            remove_tree(&dir).map_err(RuntimeError::io(&dir))?;
            return Err(e);
        }
        Ok(id)
    }

    /// Starts the container; returns when its program has been executed.
    pub async fn start_container(&self, id: &str) -> Result<(), RuntimeError> {
        let (entry, _) = self.sandboxes.container(id)?;
        let _unpaused = self.pauses.between(entry.id()).await;
        self.guards.check_start(&entry).await?;
        self.sandboxes.request(id, Request::Start { id: id.to_owned() }).await.map(drop)
    }

    /// Sends `signal` (for example 15), and after `grace` kills all processes. Returns when the container has
    /// exited.
    pub async fn stop_container(&self, id: &str, signal: i32, grace: Duration) -> Result<(), RuntimeError> {
        let (entry, status) = self.sandboxes.container(id)?;
        if status.state == ContainerState::Exited {
            return Ok(());
        }
        let _stopping = self.prevent_pauses(entry.id());
        let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        let request = Request::Stop { id: id.to_owned(), signal, grace_ms };
        let mut stopped = std::pin::pin!(self.sandboxes.request(id, request));
        if let Ok(result) = tokio::time::timeout(grace.saturating_add(SHIM_MARGIN), &mut stopped).await {
            return result.map(drop);
        }
        // The grace period also holds if the shim is frozen or waits for its disk.
        tracing::warn!(
            container = id,
            "the shim has not stopped the container in time: killing its processes"
        );
        Group::of_container(&self.layout, entry.cgroup().join(id)).kill();
        stopped.await.map(drop)
    }

    /// Kills the container if it is running, and removes it. Its log is kept. Idempotent.
    pub async fn remove_container(&self, id: &str) -> Result<(), RuntimeError> {
        let Ok((entry, status)) = self.sandboxes.container(id) else { return Ok(()) };
        let has_shim = entry.state.lock().shim_pid != 0;
        if has_shim {
            // Also one that is only created: its shim may be about to start it.
            if status.state != ContainerState::Exited {
                self.stop_container(id, libc::SIGKILL, Duration::ZERO).await?;
            }
            match self.sandboxes.request(id, Request::Remove { id: id.to_owned() }).await {
                Ok(_) | Err(RuntimeError::ContainerNotFound(_)) => {}
                Err(e) => return Err(e),
            }
        }
        self.trash.add(&self.container_dir(id))?;
        entry.state.lock().containers.remove(id);
        entry.cpu_totals.lock().remove(id);
        self.sandboxes.forget_container(id);
        if !has_shim && entry.path.exists() {
            entry.save().map_err(RuntimeError::io(&entry.path))?;
        }
        Ok(())
    }

    /// Returns a trash for other files of the node, which [`Self::free_removed`] also waits for. `dir` must exist.
    pub fn open_trash(&self, dir: PathBuf) -> Arc<Trash> {
        let trash = Trash::open(dir);
        self.other_trash.lock().push(trash.clone());
        trash
    }

    /// Waits until the disk space of everything removed so far is free.
    pub async fn free_removed(&self) -> Result<(), RuntimeError> {
        let all = [std::slice::from_ref(&self.trash), &self.other_trash.lock()].concat();
        let freed = tokio::task::spawn_blocking(move || all.iter().for_each(|trash| trash.empty())).await;
        freed.map_err(|e| RuntimeError::SandboxSetup(e.to_string()))
    }

    /// Returns all containers.
    pub fn containers(&self) -> Vec<ContainerStatus> {
        let entries = self.sandboxes.all();
        entries.iter().flat_map(|e| e.state.lock().containers.values().cloned().collect::<Vec<_>>()).collect()
    }

    /// Returns the containers of a sandbox.
    pub fn containers_of(&self, sandbox_id: &str) -> Vec<ContainerStatus> {
        let entry = self.sandboxes.get(sandbox_id);
        entry.map_or_else(|_| Vec::new(), |entry| entry.state.lock().containers.values().cloned().collect())
    }

    /// Returns a container.
    pub fn container(&self, id: &str) -> Option<ContainerStatus> {
        self.sandboxes.container(id).ok().map(|(_, status)| status)
    }

    /// Returns the files and directories of the machine that a container mounts. Releases up to 0.3 recorded none.
    pub async fn container_mounts(&self, id: &str) -> Result<Vec<Mount>, RuntimeError> {
        let path = self.container_dir(id).join(prepare::MOUNTS);
        let mounts = match tokio::fs::read(&path).await {
            // A power failure can leave an empty file.
            Ok(bytes) if bytes.is_empty() => Ok(Vec::new()),
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(std::io::Error::from),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        };
        mounts.map_err(RuntimeError::io(&path))
    }

    /// Changes the limits of a running container.
    pub async fn update_resources(&self, id: &str, resources: Resources) -> Result<(), RuntimeError> {
        let (entry, _) = self.sandboxes.container(id)?;
        let path = entry.cgroup().join(id);
        let limited = Group::of_container(&self.layout, &path).limit(&self.cfg.enforcement.apply(&resources));
        limited.map_err(|source| RuntimeError::Cgroup { path, source })
    }

    /// Restores the limits of a running container if they differ; returns whether they did.
    pub fn repair_container(&self, id: &str, resources: &Resources) -> Result<bool, RuntimeError> {
        let path = self.sandboxes.container(id)?.0.cgroup().join(id);
        let repaired =
            Group::of_container(&self.layout, &path).repair(&self.cfg.enforcement.apply(resources));
        repaired.map_err(|source| RuntimeError::Cgroup { path, source })
    }

    /// Starts a process in a running container. It continues if the session and its streams are dropped, or the agent ends.
    pub async fn exec(&self, id: &str, spec: ExecSpec) -> Result<ExecSession, ExecError> {
        let (entry, _) = self.sandboxes.container(id)?;
        let _unpaused = self.pauses.between(entry.id()).await;
        exec(&entry, id, spec, ExecLifetime::Persistent).await
    }

    /// Runs a process and collects its output; kills it after the timeout. `max_output` bytes of each stream
    /// are kept; the rest is read and discarded, so that the process does not block.
    pub async fn exec_sync(
        &self,
        id: &str,
        cmd: Vec<String>,
        timeout: Duration,
        max_output: u64,
    ) -> Result<ExecOutput, ExecError> {
        let (entry, _) = self.sandboxes.container(id)?;
        let mut is_started = false;
        let run = async {
            let unpaused = self.pauses.between(entry.id()).await;
            let spec = ExecSpec { cmd, ..ExecSpec::default() };
            let mut session = exec(&entry, id, spec, ExecLifetime::Session).await?;
            drop(unpaused);
            is_started = true;
            let mut out = Vec::new();
            let mut err = Vec::new();
            let stdout = session.stdout.take().map(|reader| entry.abandoned.keep_reading(reader));
            let stderr = session.stderr.take().map(|reader| entry.abandoned.keep_reading(reader));
            let mut ended = None;
            {
                let mut wait = std::pin::pin!(session.wait());
                let mut read = std::pin::pin!(async {
                    tokio::join!(
                        collect(stdout, &mut out, max_output),
                        collect(stderr, &mut err, max_output)
                    );
                });
                tokio::select! {
                    () = &mut read => {}
                    code = &mut wait => {
                        ended = Some(code);
                        // Output that comes later is discarded: a background process keeps the pipe open.
                        let _late = tokio::time::timeout(LATE_OUTPUT_TIMEOUT, &mut read).await;
                    }
                }
                if ended.is_none() {
                    ended = Some(wait.await);
                }
            }
            let exit_code = ended.unwrap_or(Ok(128))?;
            Ok(ExecOutput { exit_code, stdout: out, stderr: err })
        };
        let outcome = tokio::time::timeout(timeout, run).await;
        let late = if is_started { ExecError::Timeout(timeout) } else { ExecError::NotStarted(timeout) };
        outcome.unwrap_or(Err(late))
    }

    /// Attaches to a running container's streams; `stdin` is only available if the container has one.
    pub async fn attach(&self, id: &str, stdin: bool) -> Result<ExecSession, RuntimeError> {
        let (entry, _) = self.sandboxes.container(id)?;
        let shim_error = |source| RuntimeError::Shim { sandbox: entry.id().to_owned(), source };
        let (stdout, out) = output_pipe().map_err(shim_error)?;
        let (stderr, err) = output_pipe().map_err(shim_error)?;
        let (input, writer) = stdin_for(stdin).map_err(shim_error)?;
        let fds = [stdout.as_fd(), stderr.as_fd(), input.as_fd()];
        let request = Request::Attach { id: id.to_owned(), stdin };
        let (reply, _) = entry.request(&request, &fds).await?;
        match entry.check_reply(id, reply)? {
            Reply::Attached { tty } => {
                Ok(ExecSession::attached(self.sandboxes.clone(), id.to_owned(), tty, (writer, out, err)))
            }
            other => Err(RuntimeError::Protocol { sandbox: entry.id().into(), detail: format!("{other:?}") }),
        }
    }

    /// Resizes a container's terminal.
    pub async fn resize(&self, id: &str, rows: u16, cols: u16) -> Result<(), RuntimeError> {
        self.sandboxes.request(id, Request::Resize { id: id.to_owned(), rows, cols }).await.map(drop)
    }

    /// Returns the usage of a container.
    pub fn stats(&self, id: &str) -> Result<Stats, RuntimeError> {
        Ok(self.counters(id, Detail::Usage)?.stats)
    }

    /// Returns the counters of a container, for monitoring.
    pub fn counters(&self, id: &str, detail: Detail) -> Result<Counters, RuntimeError> {
        let (entry, _) = self.sandboxes.container(id)?;
        let path = entry.cgroup().join(id);
        let counters = entry.counters(id, &Group::of_container(&self.layout, &path), detail);
        counters.map_err(|source| RuntimeError::Cgroup { path, source })
    }

    /// Returns the number of open files of a container's processes.
    pub fn open_files(&self, id: &str) -> Result<u64, RuntimeError> {
        let (entry, _) = self.sandboxes.container(id)?;
        let processes = Group::of_container(&self.layout, entry.cgroup().join(id)).members();
        let count = |pid: &i32| {
            let dir = format!("/proc/{pid}/fd");
            // From Linux 6.2, the size of the directory is that number.
            let size = std::fs::metadata(&dir).map_or(0, |found| found.len());
            if size > 0 { size } else { std::fs::read_dir(dir).map_or(0, |files| files.count() as u64) }
        };
        Ok(processes.iter().map(count).sum())
    }

    /// Returns the size of the files that a container has written to its root file system and to the volumes of its
    /// image.
    pub async fn container_fs_usage(&self, id: &str) -> Result<FsUsage, RuntimeError> {
        self.sandboxes.container(id)?;
        let dir = self.container_dir(id);
        let usage = tokio::task::spawn_blocking(move || {
            let [root, volumes] = ["u", VOLUME_DATA_DIR].map(|part| tree_usage(&dir.join(part)));
            FsUsage { used_bytes: root.used_bytes + volumes.used_bytes, inodes: root.inodes + volumes.inodes }
        })
        .await;
        usage.map_err(|e| RuntimeError::SandboxSetup(e.to_string()))
    }
}

/// Longest life of a process of `exec`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ExecLifetime {
    /// It is killed when its session is dropped.
    Session,
    /// It runs until it exits, or its container does.
    Persistent,
}

/// Starts a process in a running container of a sandbox.
pub(super) async fn exec(
    entry: &SandboxEntry,
    id: &str,
    spec: ExecSpec,
    lifetime: ExecLifetime,
) -> Result<ExecSession, ExecError> {
    let sandbox = entry.id().to_owned();
    let shim_error = |source| RuntimeError::Shim { sandbox: entry.id().to_owned(), source };
    let persistent = lifetime == ExecLifetime::Persistent;
    let request =
        Request::Exec { id: id.to_owned(), args: spec.cmd, env: spec.env, tty: spec.tty, persistent };
    let (reply, mut connection, pipes) = if spec.tty {
        let (reply, connection) = entry.request(&request, &[]).await?;
        (reply, connection, None)
    } else {
        let (stdin, writer) = stdin_for(spec.stdin).map_err(shim_error)?;
        let (stdout, out) = output_pipe().map_err(shim_error)?;
        let (stderr, err) = output_pipe().map_err(shim_error)?;
        let (reply, connection) =
            entry.request(&request, &[stdin.as_fd(), stdout.as_fd(), stderr.as_fd()]).await?;
        (reply, connection, Some((writer, out, err)))
    };
    let socket = matches!(reply, Reply::PersistentExecStarted).then(|| connection.duplicate());
    check_exec_started(entry, id, reply)?;
    let session = match pipes {
        Some(pipes) => ExecSession::with_pipes(sandbox, connection, pipes),
        None => {
            let master = connection.descriptors.pop();
            let master = master.ok_or_else(|| shim_error(std::io::ErrorKind::InvalidData.into()))?;
            ExecSession::with_terminal(sandbox, connection, master, spec.stdin).map_err(shim_error)?
        }
    };
    Ok(match socket {
        Some(socket) => session.hold_connection(socket.map_err(shim_error)?),
        None if persistent => session.outlive_caller(&entry.abandoned),
        None => session,
    })
}

fn check_exec_started(entry: &SandboxEntry, id: &str, reply: Reply) -> Result<(), ExecError> {
    match entry.check_reply(id, reply) {
        Ok(Reply::ExecStarted | Reply::PersistentExecStarted) => Ok(()),
        Ok(other) => {
            let sandbox = entry.id().to_owned();
            let detail = format!("{other:?}");
            Err(RuntimeError::Protocol { sandbox, detail }.into())
        }
        Err(RuntimeError::Start { exit_code, message }) => Err(ExecError::Start { exit_code, message }),
        Err(e) => Err(e.into()),
    }
}

/// Returns the process's end of a standard input, and the writer if `wanted`; otherwise the process reads the
/// end of the file at once.
fn stdin_for(wanted: bool) -> std::io::Result<(OwnedFd, Option<Writer>)> {
    let (end, writer) = input_pipe()?;
    Ok((end, wanted.then_some(writer)))
}

async fn collect(stream: Option<impl AsyncRead + Unpin>, into: &mut Vec<u8>, most: u64) {
    let Some(mut stream) = stream else { return };
    // Reading from a pipe of this process does not fail; if it did, the output read so far would be returned.
    let _read = (&mut stream).take(most).read_to_end(into).await;
    let _rest = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn output_beyond_the_limit_is_read_and_discarded() {
        for (most, kept) in [(0, ""), (3, "abc"), (9, "abcde")] {
            let mut source = &b"abcde"[..];
            let mut into = Vec::new();
            collect(Some(&mut source), &mut into, most).await;
            assert_eq!((into.as_slice(), source), (kept.as_bytes(), &b""[..]));
        }
    }
}
