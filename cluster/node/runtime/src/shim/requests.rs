//! Requests that a shim handles.

use std::os::fd::OwnedFd;
use std::time::Duration;

use super::container::Container;
use super::discard;
use super::event_loop::Shim;
use super::handler_state::Subject;
use crate::container::{self, Failure, Io, Launch, SharedPidNamespace, SpawnedProcess, oci};
use crate::spec::UserSpec;
use crate::status::{ContainerState, ContainerStatus, EventKind};
use crate::wire::{Reply, Request};

impl Shim {
    /// Handles one request of a connection.
    pub fn handle(&mut self, connection: u64, request: Request, fds: Vec<OwnedFd>) {
        let Some(request) = self.unless_deferred(connection, request) else { return };
        let reply = match request {
            Request::StartHandler => self.start_handler(connection),
            Request::Watch => self.watch(connection),
            Request::Create { launch, status } => self.create(*launch, *status),
            Request::Start { id } => self.start(connection, &id),
            Request::Signal { id, signal } => self.signal(&id, signal),
            Request::Stop { id, signal, grace_ms } => self.stop(connection, &id, signal, grace_ms),
            Request::Remove { id } => self.remove(&id),
            Request::Exec { id, args, env, tty, persistent } => {
                match persistent.then(|| self.keep_outputs(connection, &fds)) {
                    Some(Err(e)) => Some(failed(format!("open the output of the command: {e}"))),
                    _ => self.exec(connection, &id, &args, &env, tty, fds),
                }
            }
            Request::Attach { id, stdin } => Some(self.attach(&id, stdin, fds)),
            Request::Resize { id, rows, cols } => Some(self.resize(&id, rows, cols)),
            Request::Shutdown => {
                self.begin_shutdown(Some(connection));
                None
            }
        };
        if let Some(reply) = reply {
            self.reply(connection, &reply);
        }
    }

    fn watch(&mut self, connection: u64) -> Option<Reply> {
        self.connections.get_mut(&connection)?.watching = true;
        Some(Reply::State(self.state()))
    }

    fn create(&mut self, launch: Launch, status: ContainerStatus) -> Option<Reply> {
        if self.is_ending() {
            return Some(Reply::WrongState("shutting down".into()));
        }
        self.containers.insert(launch.id.clone(), Container::new(&self.setup.sandbox, launch, status));
        Some(self.save_and_reply())
    }

    /// Writes the state file, and returns the reply to the request that has changed the state.
    fn save_and_reply(&self) -> Reply {
        match self.save() {
            Ok(()) => Reply::Done,
            Err(e) => failed(format!("write the state file: {e}")),
        }
    }

    fn start(&mut self, connection: u64, id: &str) -> Option<Reply> {
        let Some(state) = self.containers.get(id).map(|c| c.status.state) else {
            return Some(Reply::NotFound);
        };
        if state != ContainerState::Created || self.is_ending() {
            return Some(Reply::WrongState(state_name(state).into()));
        }
        if self.setup.sandbox.handler.is_some() {
            // On success, the reply is sent when the launcher has exited.
            let failure = self.launch_container(connection, id).err()?;
            return Some(self.finish_start(id, Err(failure)));
        }
        let target = self.target_pid_namespace(id);
        let container = self.containers.get_mut(id)?;
        let started = target.and_then(|target| container.start(&self.setup.sandbox, target.as_ref()));
        Some(self.finish_start(id, started))
    }

    /// Records and publishes the result of a container's start; returns the reply.
    pub fn finish_start(&mut self, id: &str, started: Result<(), Failure>) -> Reply {
        match started {
            Ok(()) => {
                let reply = self.save_and_reply();
                self.publish(id, EventKind::Started);
                if matches!(reply, Reply::Done) { self.status_of(id) } else { reply }
            }
            Err(failure) => {
                if let Some(container) = self.containers.get_mut(id) {
                    container.set_failed(&self.setup.sandbox, &failure);
                }
                self.delete_from_handler(id);
                self.record_exit(id);
                let status = self.containers.get(id).map(|c| Box::new(c.status.clone()));
                Reply::Failed { failure, status }
            }
        }
    }

    /// Returns the PID of the target container whose processes this one shares, if it has one.
    pub fn target_pid(&self, id: &str) -> Result<Option<i32>, Failure> {
        let launch = self.containers.get(id).map(|c| &c.launch);
        let Some(target) = launch.and_then(|l| l.target_container.as_ref()) else { return Ok(None) };
        let pid = self.containers.get(target).and_then(|c| c.pid());
        pid.map(Some).ok_or_else(|| Failure::new(format!("target container {target} is not running")))
    }

    fn target_pid_namespace(&self, id: &str) -> Result<Option<SharedPidNamespace>, Failure> {
        self.target_pid(id)?.map(SharedPidNamespace::of_container).transpose().map_err(|e| {
            Failure::new(format!("PID namespace of the target container: {}", container::error_text(&e)))
        })
    }

    /// Returns the current status of a container.
    pub fn status_of(&self, id: &str) -> Reply {
        match self.containers.get(id) {
            Some(container) => Reply::Status(Box::new(container.status.clone())),
            None => Reply::NotFound,
        }
    }

    fn signal(&mut self, id: &str, signal: i32) -> Option<Reply> {
        let Some(container) = self.containers.get(id) else { return Some(Reply::NotFound) };
        if container.pid().is_none() {
            return Some(Reply::WrongState(state_name(container.status.state).into()));
        }
        Some(match container.signal(&self.setup.sandbox, signal) {
            Ok(()) => Reply::Done,
            Err(e) => failed(format!("send signal {signal}: {e}")),
        })
    }

    /// Stops a container. If it is being stopped already, the grace period can only be shortened.
    fn stop(&mut self, connection: u64, id: &str, signal: i32, grace_ms: u64) -> Option<Reply> {
        let Some(container) = self.containers.get_mut(id) else { return Some(Reply::NotFound) };
        match container.status.state {
            ContainerState::Exited => return Some(self.status_of(id)),
            ContainerState::Created => {
                container.status.state = ContainerState::Exited;
                container.status.exit_code = Some(128 + libc::SIGKILL);
                container.status.finished_at = Some(jiff::Timestamp::now());
                self.record_exit(id);
                return Some(self.status_of(id));
            }
            ContainerState::Running => {}
        }
        container.waiting_for_exit.push(connection);
        if grace_ms == 0 {
            container.kill(&self.setup.sandbox);
            return None;
        }
        container.stop(&self.setup.sandbox, Some(signal), Duration::from_millis(grace_ms));
        None
    }

    fn remove(&mut self, id: &str) -> Option<Reply> {
        match self.containers.get(id).map(|c| c.status.state) {
            None => Some(Reply::NotFound),
            Some(ContainerState::Running) => Some(Reply::WrongState("running".into())),
            Some(_) => {
                self.containers.remove(id);
                Some(self.save_and_reply())
            }
        }
    }

    /// Makes the next process of a connection persistent. `fds` are its standard streams, unless it has a terminal.
    fn keep_outputs(&mut self, connection: u64, fds: &[OwnedFd]) -> std::io::Result<()> {
        let outputs = fds.iter().skip(1).map(discard::open_reader).collect::<Result<_, _>>()?;
        if let Some(connection) = self.connections.get_mut(&connection) {
            connection.exec_outputs = Some(outputs);
        }
        Ok(())
    }

    fn exec(
        &mut self,
        connection: u64,
        id: &str,
        args: &[String],
        env: &[(String, String)],
        tty: bool,
        fds: Vec<OwnedFd>,
    ) -> Option<Reply> {
        let Some(container) = self.containers.get(id) else { return Some(Reply::NotFound) };
        let Some(pid) = container.pid() else {
            return Some(Reply::WrongState(state_name(container.status.state).into()));
        };
        let io = match (tty, <[OwnedFd; 3]>::try_from(fds)) {
            (true, _) => Io::Terminal,
            (false, Ok(fds)) => Io::Streams(fds),
            (false, Err(_)) => return Some(failed("exec requires three descriptors")),
        };
        let mut launch = container.launch.clone();
        launch.tty = tty;
        if let Some(user) = container.status.user.clone() {
            // The user of the first process: the container may have changed its `/etc/passwd` since.
            launch.image_user = String::new();
            launch.user = UserSpec {
                uid: Some(user.uid),
                gid: Some(user.gid),
                supplemental_groups: user.groups,
                strict_groups: true,
                mounts_user_files: launch.user.mounts_user_files,
            };
        }
        let sandbox = &self.setup.sandbox;
        let started = match &sandbox.handler {
            Some(oci) => oci::launch_exec(sandbox, oci, &launch, args, env, io)
                .map(|launcher| self.handler.add(launcher, connection, Subject::Exec { id: id.to_owned() })),
            None => container::exec_in_container(sandbox, &launch, pid, args, env, io)
                .map(|process| self.register_exec(connection, process)),
        };
        started.err().map(|failure| Reply::Failed { failure, status: None })
    }

    /// Records a new process of `Exec`, and replies to its connection.
    pub fn register_exec(&mut self, connection: u64, process: SpawnedProcess) {
        self.execs.insert(process.pid, connection);
        let Some(connection) = self.connections.get_mut(&connection) else { return };
        connection.exec = Some(process.pid);
        let is_persistent = connection.exec_outputs.is_some();
        let reply = if is_persistent { Reply::PersistentExecStarted } else { Reply::ExecStarted };
        match &process.terminal_master {
            Some(master) => connection.reply_with(&reply, master),
            None => connection.reply(&reply),
        }
        if let Some(outputs) = &mut connection.exec_outputs {
            outputs.extend(process.terminal_master);
        }
    }

    fn attach(&mut self, id: &str, stdin: bool, fds: Vec<OwnedFd>) -> Reply {
        let Some(container) = self.containers.get_mut(id) else { return Reply::NotFound };
        let state = container.status.state;
        let Some(streams) = container.streams.as_mut().filter(|_| state == ContainerState::Running) else {
            return Reply::WrongState(state_name(state).into());
        };
        let mut fds = fds.into_iter();
        let (Some(out), err) = (fds.next(), fds.next()) else {
            return failed("attach requires descriptors");
        };
        let input = if stdin { fds.next() } else { None };
        match streams.attach(out, err, input) {
            Ok(()) => Reply::Attached { tty: container.launch.tty },
            Err(e) => failed(format!("attach: {e}")),
        }
    }

    fn resize(&mut self, id: &str, rows: u16, cols: u16) -> Reply {
        let Some(container) = self.containers.get(id) else { return Reply::NotFound };
        let Some(master) = container.streams.as_ref().and_then(|s| s.master()) else { return Reply::Done };
        let size = rustix::termios::Winsize { ws_row: rows, ws_col: cols, ws_xpixel: 0, ws_ypixel: 0 };
        match rustix::termios::tcsetwinsize(master, size) {
            Ok(()) => Reply::Done,
            Err(e) => failed(format!("resize: {e}")),
        }
    }
}

fn failed(message: impl Into<String>) -> Reply {
    Reply::Failed { failure: Failure::new(message), status: None }
}

fn state_name(state: ContainerState) -> &'static str {
    match state {
        ContainerState::Created => "created",
        ContainerState::Running => "running",
        ContainerState::Exited => "exited",
    }
}
