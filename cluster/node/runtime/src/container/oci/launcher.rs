//! Launchers: short-lived forks of the shim that run a handler's commands.

use std::io;
use std::os::fd::OwnedFd;

use rustix::net::{AddressFamily, SocketFlags, SocketType};
use rustix::process::Signal;

use super::OciRuntime;
use crate::cgroup::Group;
use crate::container::child::reset_process_state;
use crate::container::parent_channel::{ChildMessage, ParentChannel};
use crate::container::spawn::SpawnedProcess;
use crate::container::{Failure, PodSandbox, Step};
use crate::sys::{self, Fork, scm_rights};

/// A running launcher. It leads a process group, which includes its commands.
pub struct Launcher {
    /// Its PID.
    pub pid: i32,
    /// Queues its messages until it has exited.
    socket: OwnedFd,
}

/// Report of a launcher that has succeeded.
pub struct Launched {
    /// The process that the shim waits for.
    pub process: SpawnedProcess,
    /// PID inside gVisor; only set for an additional process in a container.
    pub inner_pid: Option<i32>,
}

impl Launcher {
    /// Forks a launcher. `work` returns the PID of the process that it has started.
    pub(super) fn fork(
        sandbox: &PodSandbox,
        oci: &OciRuntime,
        oom_score_adj: i32,
        work: impl FnOnce(&ParentChannel) -> Result<i32, Failure>,
    ) -> Result<Launcher, Failure> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let (socket, theirs) =
            rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)
                .step("create a socket pair")?;
        // Other runtimes move the container into its cgroup themselves.
        let group = oci.is_gvisor().then(|| Group::new(&sandbox.layout, &oci.cgroup));
        let cgroup_dir = group.as_ref().map_or(Ok(None), Group::open_v2_dir).step("open the cgroup")?;
        let (forked, in_v2) = sys::fork_into(sandbox.thread, 0, cgroup_dir.as_ref()).step("fork")?;
        if let Fork::Parent(pid) = forked {
            return Ok(Launcher { pid, socket });
        }
        let parent = ParentChannel::new(sandbox.thread, theirs, false);
        let started = rustix::process::set_parent_process_death_signal(Some(Signal::KILL))
            .step("set the parent death signal")
            .and_then(|()| group.map_or(Ok(()), |group| group.enter(in_v2)).step("enter the cgroup"))
            .and_then(|()| reset_process_state(&parent, oom_score_adj))
            .and_then(|()| work(&parent));
        match started {
            Ok(pid) => parent.exit_with_successor(pid),
            Err(failure) => parent.fail(failure),
        }
    }

    /// Kills it with its commands. It must not be reaped yet.
    pub fn kill(&self) {
        // SAFETY: plain call. The process group may have ended already.
        let _gone = unsafe { libc::kill(-self.pid, libc::SIGKILL) };
    }

    /// Reads its report, after it has exited.
    pub fn report(self) -> Result<Launched, Failure> {
        let mut process = SpawnedProcess { pid: 0, terminal_master: None, user: None, warnings: Vec::new() };
        let mut buffer = vec![0; 64 << 10];
        let mut inner_pid = None;
        loop {
            let mut fds = Vec::new();
            let length = match scm_rights::receive(&self.socket, &mut buffer, &mut fds) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
                Ok(0) | Err(_) => {
                    return Err(Failure::new(
                        "the runtime handler was killed: it timed out or is out of memory",
                    ));
                }
                Ok(length) => length,
            };
            let message = serde_json::from_slice(&buffer[..length]).map_err(io::Error::from);
            match message.step("read the report of the runtime handler")? {
                ChildMessage::Warning(text) => process.warnings.push(text),
                ChildMessage::TerminalMaster => process.terminal_master = fds.pop(),
                ChildMessage::User(user) => process.user = Some(user),
                ChildMessage::InnerPid(pid) => inner_pid = Some(pid),
                // Only sent by the built-in runtime.
                ChildMessage::MapHostUser { .. } => {}
                ChildMessage::Failed(failure) => return Err(failure),
                ChildMessage::Successor(pid) => {
                    return Ok(Launched { process: SpawnedProcess { pid, ..process }, inner_pid });
                }
            }
        }
    }
}
