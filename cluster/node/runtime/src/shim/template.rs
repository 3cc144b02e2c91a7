//! The template process from which all shims of an agent are forked.
//!
//! It is started once and waits with a single thread, with everything initialised that shims have in common.
//! A new sandbox therefore costs a fork instead of the start of a large program, and shims share all memory
//! that they do not write to. The template exits with its agent; if it exits earlier, the agent starts
//! another one for the next sandbox. The shims keep running.

use std::ffi::{CStr, OsStr};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use super::memory;
use crate::cgroup::{Group, Layout};
use crate::sys::id_map::IdMap;
use crate::sys::{self, Fork, SingleThread, cpus, scm_rights};
use crate::wire;

/// A newly forked shim, before it is set up.
pub struct ForkedShim {
    /// Allows the shim to fork.
    pub thread: SingleThread,
    /// Cgroup hierarchies of this machine.
    pub layout: Layout,
    /// The sandbox's directory.
    pub dir: PathBuf,
    /// Connection to the agent that requested the shim.
    pub agent: UnixStream,
    pub role: Role,
}

/// Task of a fork for its sandbox.
pub enum Role {
    Shim,
    Guard,
    Pauser { limit_s: u32 },
}

/// Splits a request into the role and the name of the sandbox.
fn parse_request(name: &Path) -> (Role, &Path) {
    let pauser = || {
        let (seconds, sandbox) = name.strip_prefix(wire::PAUSE_PREFIX).ok()?.to_str()?.split_once('/')?;
        Some((Role::Pauser { limit_s: seconds.parse().ok()? }, Path::new(sandbox)))
    };
    match name.strip_prefix(wire::GUARD_PREFIX) {
        Ok(sandbox) => (Role::Guard, sandbox),
        Err(_) => pauser().unwrap_or((Role::Shim, name)),
    }
}

/// Forks a shim for every message on standard input, which consists of a sandbox's name and a socket. Returns
/// `Some` in each shim, and `None` in the template when the agent has exited.
pub fn run(root: &Path, cgroup_parent: &Path) -> io::Result<Option<ForkedShim>> {
    // SAFETY: neither the template nor a shim starts a thread.
    let thread = unsafe { SingleThread::verify() }?;
    // Read here, because the forks that need it have left the machine's `/proc`.
    IdMap::of_node();
    let requests = rustix::io::fcntl_dupfd_cloexec(rustix::stdio::stdin(), 3)?;
    let layout = leave_agent(c"trireme-shims", cgroup_parent)?;
    cpus::reset_affinity().unwrap_or_else(|e| note!("containers keep the CPU affinity of the agent: {e}"));
    // SAFETY: plain call. If SIGCHLD is ignored, the kernel reaps the shims.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_IGN) };
    while let Some((name, agent)) = next_request(&requests)? {
        let (role, sandbox) = parse_request(&name);
        let dir = root.join("sandboxes").join(sandbox);
        match sys::fork(thread) {
            Ok(Fork::Parent(_)) => {}
            Ok(Fork::Child) => return Ok(Some(ForkedShim { thread, layout, dir, agent, role })),
            Err(e) => reply_failure(&agent, &e),
        }
    }
    Ok(None)
}

/// Prepares a process that continues without its agent: names it, and moves it into the cgroup of the shims, where a purge
/// ends it. It must have a single thread.
pub fn leave_agent(name: &CStr, cgroup_parent: &Path) -> io::Result<Layout> {
    rustix::thread::set_name(name)?;
    memory::share_constants().unwrap_or_else(|e| note!("cannot share constants between shims: {e}"));
    let layout = Layout::detect()?;
    // First, because a cgroup may refuse a real-time process.
    cpus::reset_priority().unwrap_or_else(|e| note!("cannot reset the priority of the agent: {e}"));
    // Not in the agent's cgroup, so that stopping the agent's service does not kill the shims.
    Group::new(&layout, cgroup_parent.join(wire::SHIMS)).enter_as_shim()?;
    // Protects the shims from the OOM killer; requires a capability that may be missing.
    let _unprotected = sys::write_control(Path::new("/proc/self/oom_score_adj"), "-998");
    Ok(layout)
}

/// Creates the cgroup that [`leave_agent`] enters, for an agent without a runtime.
pub fn create_cgroup(cgroup_parent: &Path) -> io::Result<()> {
    Group::new(&Layout::detect()?, cgroup_parent.join(wire::SHIMS)).create()
}

/// Receives the next request; `None` when the agent has closed the socket.
fn next_request(requests: &OwnedFd) -> io::Result<Option<(PathBuf, UnixStream)>> {
    let mut name = [0; 256];
    let mut fds = Vec::new();
    loop {
        let length = match scm_rights::receive(requests, &mut name, &mut fds) {
            Ok(0) => return Ok(None),
            Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
            other => other?,
        };
        if let Some(agent) = fds.pop() {
            return Ok(Some((OsStr::from_bytes(&name[..length]).into(), agent.into())));
        }
    }
}

/// Reports why no shim could be created.
pub fn reply_failure(agent: &UnixStream, error: &io::Error) {
    let failure = crate::container::Failure::new(error.to_string());
    let frame = wire::encode(&wire::Reply::Failed { failure, status: None });
    // The caller may have been cancelled.
    let _cancelled = frame.and_then(|frame| scm_rights::send(agent.as_fd(), &frame, &[]));
}
