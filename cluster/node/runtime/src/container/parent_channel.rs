//! Messages of a new process to the shim until it has executed its program.
//!
//! A process must not enter a PID namespace that may contain other processes before it has the same
//! restrictions as those: a process with `CAP_SYS_PTRACE` in there could use it to gain root privileges on
//! the machine. The child therefore prepares everything outside, and its last step is to fork the process
//! that remains ([`ParentChannel::enter_pid_namespace`]).

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use serde::{Deserialize, Serialize};

use super::Failure;
use crate::status::ContainerUser;
use crate::sys::{self, Fork, SingleThread, scm_rights};

/// Message from the child before it executes its program. Both sides run the same program.
#[derive(Serialize, Deserialize)]
pub enum ChildMessage {
    /// A setting could not be applied.
    Warning(String),
    /// The program could not be executed.
    Failed(Failure),
    /// A terminal was opened; its master is sent as a descriptor.
    TerminalMaster,
    /// User and groups of the process.
    User(ContainerUser),
    /// PID of the process that replaces the child inside the PID namespace.
    Successor(i32),
    /// PID of the new process inside gVisor.
    InnerPid(i32),
    /// The child has created a user namespace for the host's user with this group, and waits for its ID maps.
    MapHostUser { gid: u32 },
}

/// The child's connection to its parent.
pub struct ParentChannel {
    thread: SingleThread,
    socket: OwnedFd,
    /// Set while the process is outside its PID namespace, because that contains other processes.
    outside_pid_namespace: bool,
}

impl ParentChannel {
    /// Uses the child's end of a socket pair. `joins_pid_namespace` is set if the process joins a PID
    /// namespace that may contain other processes.
    pub fn new(thread: SingleThread, socket: OwnedFd, joins_pid_namespace: bool) -> ParentChannel {
        ParentChannel { thread, socket, outside_pid_namespace: joins_pid_namespace }
    }

    /// Reports a setting that could not be applied.
    pub fn warn(&self, text: String) {
        self.send(&ChildMessage::Warning(text), None);
    }

    /// Sends the terminal's master to the parent.
    pub fn send_terminal_master(&self, master: &OwnedFd) {
        self.send(&ChildMessage::TerminalMaster, Some(master));
    }

    /// Reports the user and groups of the process.
    pub fn send_user(&self, user: ContainerUser) {
        self.send(&ChildMessage::User(user), None);
    }

    /// Enters a new user namespace, and waits until the parent has mapped the host's user and the group `gid` in it.
    pub fn enter_host_user_namespace(&self, gid: u32) -> io::Result<()> {
        sys::unshare(self.thread, libc::CLONE_NEWUSER)?;
        self.send(&ChildMessage::MapHostUser { gid }, None);
        match rustix::io::retry_on_intr(|| rustix::io::read(&self.socket, &mut [0]))? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Closes all descriptors of this process except the standard streams and this connection.
    pub fn close_other_descriptors(&self) -> io::Result<()> {
        sys::close_all_but(&self.socket)
    }

    /// Returns whether this process still has to fork a successor inside its PID namespace.
    pub fn is_outside_pid_namespace(&self) -> bool {
        self.outside_pid_namespace
    }

    /// Enters the PID namespace by forking a successor, which the shim adopts. When this is called, the
    /// process must not have anything left that other processes in the namespace must not get.
    pub fn enter_pid_namespace(&self) -> io::Result<()> {
        if !self.outside_pid_namespace {
            return Ok(());
        }
        match sys::fork_sibling(self.thread)? {
            Fork::Child => rustix::process::setsid().map(drop).map_err(Into::into),
            Fork::Parent(pid) => self.exit_with_successor(pid),
        }
    }

    /// Reports the PID of the new process inside gVisor.
    pub fn send_inner_pid(&self, pid: i32) {
        self.send(&ChildMessage::InnerPid(pid), None);
    }

    /// Reports the process that replaces this one, and exits.
    pub fn exit_with_successor(&self, pid: i32) -> ! {
        self.send(&ChildMessage::Successor(pid), None);
        sys::exit_now(0)
    }

    /// Reports why the program could not be executed, and exits.
    pub fn fail(&self, failure: Failure) -> ! {
        let code = failure.exit_code;
        self.send(&ChildMessage::Failed(failure), None);
        sys::exit_now(code)
    }

    fn send(&self, message: &ChildMessage, fd: Option<&OwnedFd>) {
        let Ok(bytes) = serde_json::to_vec(message) else { return };
        let fds: Vec<_> = fd.iter().map(|fd| fd.as_fd()).collect();
        // If the parent has exited, this process is killed with it, and the message is not needed.
        let _lost = scm_rights::send(&self.socket, &bytes, &fds);
    }
}
