//! Lifecycle of a container: `Created -> Running -> Exited`.

use std::io;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use rustix::fs::{Mode, OFlags};

use super::log::LogFile;
use super::streams::{StreamEnds, Streams};
use crate::cgroup::Group;
use crate::container::{
    self, Failure, Io, Launch, PodSandbox, SharedPidNamespace, SpawnedProcess, error_text, oci,
};
use crate::status::{ContainerState, ContainerStatus};
use crate::sys::id_map::is_rootless_node;

/// Timeout for killed processes to exit, during which the shim is blocked. Those that take longer are killed
/// when the pod ends.
const KILL_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval at which a container of gVisor is killed again, in case the command has failed.
const KILL_INTERVAL: Duration = Duration::from_secs(5);

/// A container, managed by its shim.
pub struct Container {
    /// Plan for starting it and additional processes in it.
    pub launch: Launch,
    /// Status reported to the agent.
    pub status: ContainerStatus,
    /// Its streams while it is running, and afterwards until its clients have read everything.
    pub streams: Option<Streams>,
    /// Time at which all its processes are killed.
    pub kill_at: Option<Instant>,
    /// Connections waiting for its exit.
    pub waiting_for_exit: Vec<u64>,
    /// Number of OOM kills in gVisor's sandbox before the container was created.
    earlier_oom_kills: u64,
}

/// Streams and log file of a container that is starting.
pub struct PendingStreams {
    ends: StreamEnds,
    log: LogFile,
}

/// Returns exit code and signal of a wait status.
pub fn exit_status(status: i32) -> (i32, Option<i32>) {
    if libc::WIFSIGNALED(status) {
        let signal = libc::WTERMSIG(status);
        (128 + signal, Some(signal))
    } else {
        (libc::WEXITSTATUS(status), None)
    }
}

impl Container {
    /// Creates a container that is not running yet.
    pub fn new(sandbox: &PodSandbox, launch: Launch, status: ContainerStatus) -> Container {
        let earlier_oom_kills = gvisor_oom_kills(sandbox);
        Container {
            launch,
            status,
            streams: None,
            kill_at: None,
            waiting_for_exit: Vec::new(),
            earlier_oom_kills,
        }
    }

    /// Returns the PID of its first process while it is running.
    pub fn pid(&self) -> Option<i32> {
        (self.status.state == ContainerState::Running).then_some(self.status.pid as i32)
    }

    /// Starts the container with the built-in runtime, in the PID namespace `target` if it has one.
    pub fn start(
        &mut self,
        sandbox: &PodSandbox,
        target: Option<&SharedPidNamespace>,
    ) -> Result<(), Failure> {
        let (io, streams) = self.prepare(sandbox)?;
        let process = container::start_container(sandbox, &self.launch, target, io)?;
        self.set_running(process, streams)
    }

    /// Creates its log file, its cgroup and its streams.
    pub fn prepare(&mut self, sandbox: &PodSandbox) -> Result<(Io, PendingStreams), Failure> {
        let log = LogFile::open(&self.launch.log_path, self.launch.log_limits);
        let log = log.map_err(failed("open the log file"))?;
        let group = self.cgroup(sandbox);
        group.create_with(&self.launch.resources).map_err(failed("create the cgroup"))?;
        self.launch.has_device_list = self.restrict_devices(sandbox)?;
        let (io, ends) = self.create_streams().map_err(failed("create streams"))?;
        Ok((io, PendingStreams { ends, log }))
    }

    /// Gives its cgroup the list of allowed devices; returns whether a list is enforced.
    fn restrict_devices(&self, sandbox: &PodSandbox) -> Result<bool, Failure> {
        // Without root, no process can create device nodes or mount a file system that has some.
        if self.launch.privileged || is_rootless_node() || sandbox.gvisor().is_some() {
            return Ok(false);
        }
        if sandbox.handler.is_some() {
            // The handler gets the list in its configuration.
            return Ok(true);
        }
        match self.cgroup(sandbox).restrict_devices(&container::device_rules(&self.launch)?) {
            Ok(()) => Ok(true),
            // It could mount a file system without `nodev`.
            Err(e) if self.launch.can_mount() && sandbox.user_namespace.is_none() => {
                Err(failed("restrict devices")(e))
            }
            Err(e) => {
                note!(
                    "container {}: cannot enforce a device list, so its mounts are nodev: {e}",
                    self.launch.id
                );
                Ok(false)
            }
        }
    }

    /// Records that its first process was started, and begins to copy its streams.
    pub fn set_running(&mut self, process: SpawnedProcess, streams: PendingStreams) -> Result<(), Failure> {
        for warning in &process.warnings {
            note!("container {}: {warning}", self.launch.id);
        }
        let PendingStreams { mut ends, log } = streams;
        ends.master = process.terminal_master;
        self.status.user = process.user;
        self.streams = Some(Streams::new(ends, log, self.launch.stdin_once).map_err(failed("copy streams"))?);
        self.status.state = ContainerState::Running;
        self.status.pid = process.pid as u32;
        self.status.started_at = Some(Timestamp::now());
        Ok(())
    }

    /// Records that it could not be started: its state becomes `Exited`.
    pub fn set_failed(&mut self, sandbox: &PodSandbox, failure: &Failure) {
        if let Err(e) = self.cgroup(sandbox).destroy(KILL_TIMEOUT) {
            note!("container {}: {e}", self.launch.id);
        }
        self.streams = None;
        self.status.state = ContainerState::Exited;
        self.status.exit_code = Some(128);
        self.status.message = failure.message.clone();
        self.status.finished_at = Some(Timestamp::now());
    }

    fn create_streams(&self) -> io::Result<(Io, StreamEnds)> {
        if self.launch.tty {
            return Ok((Io::Terminal, StreamEnds::default()));
        }
        let pipe = || io::pipe().map(|(r, w)| (OwnedFd::from(r), OwnedFd::from(w)));
        let (out_read, out_write) = pipe()?;
        let (err_read, err_write) = pipe()?;
        let (stdin, kept) = if self.launch.stdin {
            let (read, write) = pipe()?;
            (read, Some(write))
        } else {
            (empty_input()?, None)
        };
        let ends = StreamEnds { stdout: Some(out_read), stderr: Some(err_read), master: None, stdin: kept };
        Ok((Io::Streams([stdin, out_write, err_write]), ends))
    }

    /// Returns its cgroup.
    pub fn cgroup<'a>(&self, sandbox: &'a PodSandbox) -> Group<'a> {
        Group::of_container(&sandbox.layout, &self.launch.cgroup)
    }

    /// Sends a signal to its first process.
    pub fn signal(&self, sandbox: &PodSandbox, signal: i32) -> io::Result<()> {
        let Some(pid) = self.pid() else { return Ok(()) };
        if let Some(oci) = sandbox.gvisor() {
            return oci.spawn(&["kill", &self.launch.id, &signal.to_string()]).map(drop);
        }
        // SAFETY: plain call. The process is a child of this one and not yet reaped, so that its PID was not
        // reused.
        crate::sys::check(unsafe { libc::kill(pid, signal) }).map(drop)
    }

    /// Sends a signal, if there is one, and kills it after `grace`. An earlier deadline stays.
    pub fn stop(&mut self, sandbox: &PodSandbox, signal: Option<i32>, grace: Duration) {
        if let Some(Err(e)) = signal.map(|signal| self.signal(sandbox, signal)) {
            note!("container {}: stop signal: {e}", self.launch.id);
        }
        self.kill_at = self.kill_at.into_iter().chain(Instant::now().checked_add(grace)).min();
    }

    /// Kills all its processes.
    pub fn kill(&mut self, sandbox: &PodSandbox) {
        self.kill_at = sandbox.gvisor().map(|_| Instant::now() + KILL_INTERVAL);
        if let Err(e) = self.signal(sandbox, libc::SIGKILL) {
            note!("container {}: kill: {e}", self.launch.id);
        }
        self.cgroup(sandbox).kill();
    }

    /// Handles the exit of its first process: kills the remaining ones, reads the last output, records the
    /// exit.
    pub fn handle_exit(&mut self, sandbox: &PodSandbox, wait_status: i32) {
        let group = self.cgroup(sandbox);
        let mut oom_kills = group.oom_kills();
        // In its own PID namespace, all other processes are dead already.
        if let Err(e) = group.destroy(KILL_TIMEOUT) {
            note!("container {}: {e}", self.launch.id);
        }
        if let Some(streams) = &mut self.streams {
            streams.finish();
        }
        let (mut code, mut signal) = exit_status(wait_status);
        if sandbox.gvisor().is_some() {
            const KILLED: i32 = 128 + libc::SIGKILL;
            (code, signal) = (oci::gvisor_exit_code(sandbox, &self.launch).unwrap_or(KILLED), None);
            if code == KILLED {
                oom_kills = gvisor_oom_kills(sandbox).saturating_sub(self.earlier_oom_kills);
            }
        }
        self.kill_at = None;
        self.status.state = ContainerState::Exited;
        self.status.pid = 0;
        self.status.exit_code = Some(code);
        self.status.signal = signal;
        self.status.oom_killed = oom_kills > 0;
        self.status.finished_at = Some(Timestamp::now());
    }
}

fn failed(what: &'static str) -> impl FnOnce(io::Error) -> Failure {
    move |e| Failure::new(format!("{what}: {}", error_text(&e)))
}

/// Returns how many processes of gVisor the OOM killer has killed; 0 with other runtimes.
fn gvisor_oom_kills(sandbox: &PodSandbox) -> u64 {
    sandbox.gvisor().map_or(0, |oci| Group::new(&sandbox.layout, &oci.cgroup).oom_kills())
}

/// Opens `/dev/null`; if it does not exist, returns a pipe without a writer.
fn empty_input() -> io::Result<OwnedFd> {
    match rustix::fs::open("/dev/null", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty()) {
        Ok(fd) => Ok(fd),
        Err(_) => io::pipe().map(|(read, _)| read.into()),
    }
}
