//! Protocol between agent and shim, over the socket of the sandbox.
//!
//! A frame consists of its length as a little-endian `u32`, and that many bytes of JSON; descriptors are sent
//! with the first byte of a frame (`SCM_RIGHTS`). A connection carries one request and its reply. After
//! `Watch` and `Exec`, it remains open: for events, or until the process has exited (closing the connection
//! kills the process, unless it is persistent).

use std::io;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::container::{Failure, Launch};
use crate::guard_order::GuardOrder;
use crate::selinux::ContainerTypes;
use crate::spec::SandboxSpec;
use crate::status::{ContainerStatus, EventKind};

/// Release that the shims and guards of this program report.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");
/// Maximum size of a frame in bytes, many times that of a container's environment and mounts.
pub const MAX_FRAME: usize = 8 << 20;
/// File name of the socket in a sandbox's directory.
pub const SOCKET: &str = "shim.sock";
/// File name of the guard's socket in a sandbox's directory.
pub const GUARD_SOCKET: &str = "guard.sock";
/// Precedes the name of a sandbox to ask the template for a guard.
pub const GUARD_PREFIX: &str = "guard/";
/// Starts a request to the template for a pause: `pause/SECONDS/SANDBOX`.
pub const PAUSE_PREFIX: &str = "pause";
/// File name of the state in a sandbox's directory.
pub const STATE: &str = "state.json";
/// Name of the cgroup of all shims, below the cgroup of all pods. Without a suffix of systemd, Falco takes it for a container.
pub const SHIMS: &str = "shims.scope";
/// File name of the specification in a sandbox's directory.
pub const SPEC: &str = "sandbox.json";

/// Specification with which a shim is started.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ShimSpec {
    /// Specification of the sandbox.
    pub sandbox: SandboxSpec,
    /// The runtime's root directory.
    pub root: std::path::PathBuf,
    /// Parent cgroup of all pods of this agent.
    pub cgroup_parent: String,
    /// Creation time.
    pub created_at: jiff::Timestamp,
    /// First ID of the pod's range of users, if it has a user namespace.
    #[serde(default)]
    pub first_user: Option<u32>,
    /// SELinux contexts with the level of the pod, if it has labels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selinux: Option<ContainerTypes>,
}

impl ShimSpec {
    /// Returns the pod's cgroup, relative to the roots of the hierarchies.
    pub fn cgroup(&self) -> std::path::PathBuf {
        let name = format!("pod{}", self.sandbox.id);
        std::path::Path::new(&self.cgroup_parent).join(&self.sandbox.cgroup.parent).join(name)
    }
}

/// State that a shim stores on disk.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ShimState {
    /// PID of the shim; 0 before it is ready.
    pub shim_pid: u32,
    /// Release of the shim. Those up to 0.5 report none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// Status of all containers.
    pub containers: Vec<ContainerStatus>,
}

/// Request from the agent to a shim.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Subscribes to events. The reply is `State`, followed by an `Event` for every change.
    Watch,
    /// Starts the sandbox of the runtime handler, unless it is running. Only sent to shims with a handler.
    StartHandler,
    /// Creates a container.
    Create {
        /// Plan for starting it.
        launch: Box<Launch>,
        /// Initial status.
        status: Box<ContainerStatus>,
    },
    /// Starts a container.
    Start { id: String },
    /// Sends a signal to a container's first process. No agent sends it at present.
    Signal { id: String, signal: i32 },
    /// Sends a signal, kills the container after the grace period, and replies when it has exited.
    Stop { id: String, signal: i32, grace_ms: u64 },
    /// Removes a container that is not running.
    Remove { id: String },
    /// Starts an additional process. Descriptors: standard input, output and error, or none with a terminal.
    Exec {
        id: String,
        args: Vec<String>,
        env: Vec<(String, String)>,
        tty: bool,
        /// The process continues when the connection closes, and from then on the shim discards its output.
        /// Shims up to release 0.4 ignore this.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        persistent: bool,
    },
    /// Attaches to a container's streams. Descriptors: output, error, and input if `stdin` is set.
    Attach { id: String, stdin: bool },
    /// Resizes a container's terminal.
    Resize { id: String, rows: u16, cols: u16 },
    /// Kills all containers and exits.
    Shutdown,
}

/// Request from the agent to a guard: a datagram of JSON, with the descriptor of a connection for the reply `Guarding`.
#[derive(Debug, Serialize, Deserialize)]
pub enum GuardRequest {
    Get,
    /// Replaces the order, unless its deadline has passed.
    Set(GuardOrder),
}

/// Reply or event from a shim to the agent.
#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The request succeeded.
    Done,
    /// The request succeeded; contains the container's current status.
    Status(Box<ContainerStatus>),
    /// The streams are attached.
    Attached {
        /// Terminal of the container.
        tty: bool,
    },
    /// The request failed.
    Failed {
        /// Cause.
        failure: Failure,
        /// The container's status, if it has changed.
        status: Option<Box<ContainerStatus>>,
    },
    /// The container does not exist.
    NotFound,
    /// The container's state does not allow the request.
    WrongState(String),
    /// Current state of the shim and all containers.
    State(ShimState),
    /// Event of a container.
    Event {
        /// Kind of the event.
        kind: EventKind,
        /// The container's current status.
        status: Box<ContainerStatus>,
    },
    /// The process of `Exec` was started; with a terminal, its master is sent as a descriptor.
    ExecStarted,
    /// Replaces `ExecStarted` if the process is persistent.
    PersistentExecStarted,
    /// The process of `Exec` has exited: exit code, or 128 + signal.
    ExecExited(i32),
    /// The state of a guard.
    Guarding(GuardState),
}

/// State that a guard reports.
#[derive(Debug, Serialize, Deserialize)]
pub struct GuardState {
    /// The fence that it enforces.
    #[serde(flatten, with = "crate::guard_order::on_both_clocks")]
    pub fence: fencing::Fence,
    /// Release of the guard. Those up to 0.5 report none.
    pub release: Option<String>,
}

/// Encodes a message as a frame.
pub fn encode<T: Serialize>(message: &T) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; 4];
    serde_json::to_writer(&mut frame, message)?;
    let length = frame.len() - 4;
    if length > MAX_FRAME {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "message exceeds the maximum frame size"));
    }
    frame[..4].copy_from_slice(&(length as u32).to_le_bytes());
    Ok(frame)
}

/// Removes the first message from `buffer` and returns it; `None` if it is incomplete.
pub fn decode<T: DeserializeOwned>(buffer: &mut Vec<u8>) -> io::Result<Option<T>> {
    let Some(head) = buffer.first_chunk::<4>() else { return Ok(None) };
    let length = u32::from_le_bytes(*head) as usize;
    if length > MAX_FRAME {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "message exceeds the maximum frame size"));
    }
    if buffer.len() < 4 + length {
        return Ok(None);
    }
    let message = serde_json::from_slice(&buffer[4..4 + length])?;
    buffer.drain(..4 + length);
    Ok(Some(message))
}

#[cfg(test)]
mod tests;
