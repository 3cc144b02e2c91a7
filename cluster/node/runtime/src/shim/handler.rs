//! The shim's side of a runtime handler: starts launchers, and completes requests when these have exited.

use super::container::{PendingStreams, exit_status};
use super::event_loop::Shim;
use super::handler_state::{GvisorSandbox, PendingLaunch, Subject};
use crate::cgroup::Group;
use crate::container::oci::{self, Launched};
use crate::container::{Failure, SpawnedProcess, is_child};
use crate::wire::{Reply, Request};

impl Shim {
    /// Returns a request, unless it is queued because it concerns something that is starting.
    pub fn unless_deferred(&mut self, connection: u64, request: Request) -> Option<Request> {
        let state = &mut self.handler;
        let must_wait = match &request {
            Request::StartHandler => state.sandbox == GvisorSandbox::Starting,
            Request::Start { id } | Request::Stop { id, .. } | Request::Signal { id, .. } => {
                state.is_starting(id)
            }
            Request::Remove { id } => {
                // A restarted agent removes the containers that it finds created but not started.
                if state.is_starting(id) {
                    state.cancelled.insert(id.clone());
                }
                state.cancelled.contains(id)
            }
            _ => false,
        };
        if must_wait {
            state.deferred.push((connection, request));
            return None;
        }
        Some(request)
    }

    /// Handles the queued requests that no longer have to wait.
    pub fn resume_deferred(&mut self) {
        for (connection, request) in std::mem::take(&mut self.handler.deferred) {
            self.handle(connection, request, Vec::new());
        }
    }

    /// Starts gVisor's sandbox, unless it is running. Other runtimes have none.
    pub fn start_handler(&mut self, connection: u64) -> Option<Reply> {
        let sandbox = &self.setup.sandbox;
        let Some(oci) = sandbox.gvisor() else { return Some(Reply::Done) };
        let launcher = match self.handler.sandbox {
            GvisorSandbox::Running(_) => return Some(Reply::Done),
            GvisorSandbox::NotStarted if self.shutdown.is_none() => oci::launch_sandbox(sandbox, oci),
            _ => Err(Failure::new("the sandbox of gVisor has ended")),
        };
        match launcher {
            Ok(launcher) => {
                self.handler.sandbox = GvisorSandbox::Starting;
                self.handler.add(launcher, connection, Subject::Sandbox);
                None
            }
            Err(failure) => Some(Reply::Failed { failure, status: None }),
        }
    }

    /// Begins to start a created container with the handler.
    pub fn launch_container(&mut self, connection: u64, id: &str) -> Result<(), Failure> {
        let sandbox = &self.setup.sandbox;
        if sandbox.gvisor().is_some() && !matches!(self.handler.sandbox, GvisorSandbox::Running(_)) {
            return Err(Failure::new("the sandbox of gVisor is not running"));
        }
        let pid_namespace_of = self.target_pid(id)?.or(self.setup.pause_pid);
        let (Some(oci), Some(container)) = (&sandbox.handler, self.containers.get_mut(id)) else {
            return Err(Failure::new("the container has no runtime handler"));
        };
        let (io, streams) = container.prepare(sandbox)?;
        let launcher = oci::launch_container(sandbox, oci, &container.launch, pid_namespace_of, io)?;
        self.handler.add(
            launcher,
            connection,
            Subject::Container { id: id.to_owned(), streams: Box::new(streams) },
        );
        Ok(())
    }

    /// Handles the exit of a child that is neither a container nor a process of `Exec`.
    pub fn handle_other_exit(&mut self, pid: i32, wait_status: i32) {
        if let Some(launch) = self.handler.launches.remove(&pid) {
            self.finish_launch(launch);
        } else if self.handler.sandbox == GvisorSandbox::Running(pid) {
            if self.shutdown.is_none() {
                note!("the sandbox of gVisor has exited with code {}", exit_status(wait_status).0);
            }
            self.end_gvisor_sandbox();
            // The agent replaces a sandbox whose shim has exited.
            self.begin_shutdown(None);
        } else if !self.handler.deletions.remove(&pid) {
            for launch in self.handler.launches.values_mut() {
                launch.early_exits.insert(pid, wait_status);
            }
        }
    }

    fn finish_launch(&mut self, launch: PendingLaunch) {
        let PendingLaunch { launcher, connection, subject, early_exits, .. } = launch;
        let launched = launcher.report().and_then(|launched| match launched.process.pid {
            pid if early_exits.contains_key(&pid) || is_child(pid) => Ok(launched),
            pid => {
                Err(Failure::new(format!("process {pid} of the runtime handler is not a child of the shim")))
            }
        });
        let pid = launched.as_ref().ok().map(|launched| launched.process.pid);
        let early_exit = pid.and_then(|pid| Some((pid, *early_exits.get(&pid)?)));
        match subject {
            Subject::Sandbox => {
                self.finish_sandbox(connection, launched.map(|launched| launched.process.pid))
            }
            Subject::Container { id, streams } => {
                self.finish_container(connection, &id, *streams, launched.map(|launched| launched.process));
            }
            Subject::Exec { id } => self.finish_exec(connection, id, launched),
        }
        if let Some((pid, wait_status)) = early_exit {
            self.handle_child_exit(pid, wait_status);
        } else if let Some(pid) = pid {
            self.kill_if_unwanted(pid);
        }
    }

    fn finish_sandbox(&mut self, connection: u64, pid: Result<i32, Failure>) {
        match pid {
            Ok(pid) => {
                self.handler.sandbox = GvisorSandbox::Running(pid);
                self.reply(connection, &Reply::Done);
            }
            Err(failure) => {
                self.end_gvisor_sandbox();
                self.reply(connection, &Reply::Failed { failure, status: None });
            }
        }
    }

    fn finish_container(
        &mut self,
        connection: u64,
        id: &str,
        streams: PendingStreams,
        process: Result<SpawnedProcess, Failure>,
    ) {
        // It cannot be removed while it is starting.
        let Some(container) = self.containers.get_mut(id) else { return };
        let started = process.and_then(|process| container.set_running(process, streams));
        let reply = self.finish_start(id, started);
        self.reply(connection, &reply);
    }

    fn finish_exec(&mut self, connection: u64, id: String, launched: Result<Launched, Failure>) {
        match launched {
            Ok(Launched { process, inner_pid }) => {
                self.handler.inner_pids.extend(inner_pid.map(|inner| (process.pid, (id, inner))));
                self.register_exec(connection, process);
            }
            Err(failure) => self.reply(connection, &Reply::Failed { failure, status: None }),
        }
    }

    /// Kills a new process if its request was withdrawn during the launch.
    fn kill_if_unwanted(&mut self, pid: i32) {
        if self.execs.get(&pid).is_some_and(|connection| !self.connections.contains_key(connection)) {
            self.execs.remove(&pid);
            self.kill_exec(pid);
        }
        let container = self.containers.values_mut().find(|c| c.pid() == Some(pid));
        let is_unwanted = |id: &String| self.shutdown.is_some() || self.handler.cancelled.contains(id);
        if let Some(container) = container.filter(|c| is_unwanted(&c.launch.id)) {
            container.kill(&self.setup.sandbox);
        }
    }

    /// Kills a process of `Exec` that is not reaped yet.
    pub fn kill_exec(&mut self, pid: i32) {
        match self.handler.inner_pids.remove(&pid).zip(self.setup.sandbox.gvisor()) {
            Some(((id, inner), oci)) => {
                if let Err(e) = oci.spawn(&["kill", "--pid", &inner.to_string(), &id, "KILL"]) {
                    note!("container {id}: kill process {inner}: {e}");
                }
            }
            None => {
                // SAFETY: plain call; the process is not reaped yet, so that its PID was not reused.
                let _gone = unsafe { libc::kill(pid, libc::SIGKILL) };
            }
        }
    }

    /// Forgets a process of `Exec` that has exited.
    pub fn forget_exec(&mut self, pid: i32) {
        self.handler.inner_pids.remove(&pid);
    }

    /// Makes the handler delete its state of an exited container, with all remaining processes.
    pub fn delete_from_handler(&mut self, id: &str) {
        let Some(oci) = &self.setup.sandbox.handler else { return };
        self.handler.cancelled.remove(id);
        match oci.spawn(&["delete", "--force", id]) {
            Ok(pid) => self.handler.deletions.extend([pid]),
            Err(e) => note!("container {id}: delete: {e}"),
        }
    }

    /// Kills all processes of gVisor, if it is the handler.
    pub fn kill_gvisor(&self) {
        if let Some(oci) = self.setup.sandbox.gvisor() {
            Group::new(&self.setup.sandbox.layout, &oci.cgroup).kill();
        }
    }

    fn end_gvisor_sandbox(&mut self) {
        self.handler.sandbox = GvisorSandbox::Ended;
        self.kill_gvisor();
        if let Some(id) = self.setup.sandbox.gvisor().map(|oci| oci.sandbox_id()) {
            self.delete_from_handler(&id);
        }
    }
}
