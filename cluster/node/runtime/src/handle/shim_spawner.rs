//! Creation of shims, which are forked from a template process that is always running (`shim::template`).

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use tokio::io::Interest;
use tokio::net::UnixStream;

use super::shim_connection::ShimConnection;
use crate::cgroup::{Group, Layout};
use crate::sys::scm_rights;
use crate::wire::{self, Reply};

/// Maximum number of attempts to fork a shim: if the template has exited, another one is started.
const MAX_ATTEMPTS: u32 = 3;
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Creates shims.
pub struct ShimSpawner {
    command: TemplateCommand,
    current: Mutex<Arc<Template>>,
}

/// Program and arguments of template processes.
pub struct TemplateCommand {
    /// Path of the program, through the descriptor in the next field.
    pub program: PathBuf,
    /// A read-only view of the directory that contains the program.
    pub _program_dir: OwnedFd,
    /// The runtime's root directory.
    pub root: PathBuf,
    /// Parent cgroup of all pods.
    pub cgroup_parent: String,
    /// Cgroup hierarchies of this machine.
    pub layout: Layout,
}

/// A running template process. It exits when its socket is closed.
struct Template {
    socket: UnixStream,
    /// Kept so that the process is reaped.
    _process: tokio::process::Child,
}

impl ShimSpawner {
    /// Starts the first template without waiting for it.
    pub fn start(command: TemplateCommand) -> io::Result<ShimSpawner> {
        let template = Arc::new(command.start()?);
        Ok(ShimSpawner { command, current: Mutex::new(template) })
    }

    /// Forks the shim of a sandbox, whose directory and specification must exist. Returns the shim's first
    /// reply, and the connection for its events. If the connection is dropped before the first reply, the
    /// shim exits.
    pub async fn spawn(&self, sandbox: &str) -> io::Result<(Reply, ShimConnection)> {
        for _ in 0..MAX_ATTEMPTS {
            let template = self.current.lock().clone();
            let (ours, theirs) = UnixStream::pair()?;
            let sent = template.send(sandbox, &theirs).await;
            drop(theirs);
            let mut connection = ShimConnection::new(ours);
            if sent.is_ok()
                && let Some(first) = connection.next().await?
            {
                return Ok((first, connection));
            }
            // The template has exited, and with it the request.
            self.replace(&template)?;
        }
        Err(io::Error::other("the template process of shims exits immediately"))
    }

    /// Waits until the template has read a request, or has none to read. Never blocks the thread.
    pub async fn wait_for_progress(&self) {
        // The lock is held while another template is started, which can wait for the disk.
        wait_for_decrease(|| self.current.try_lock().map(|template| unread_bytes(&template.socket))).await;
    }

    /// Starts another template, unless another task has done so.
    fn replace(&self, exited: &Arc<Template>) -> io::Result<()> {
        let mut current = self.current.lock();
        if Arc::ptr_eq(&current, exited) {
            tracing::warn!("template process of shims has exited: starting another one");
            *current = Arc::new(self.command.start()?);
        }
        Ok(())
    }
}

impl TemplateCommand {
    fn start(&self) -> io::Result<Template> {
        // Created here and not by the template: a template that starts late, after a purge, must not leave
        // anything behind.
        Group::new(&self.layout, Path::new(&self.cgroup_parent).join(wire::SHIMS)).create()?;
        let flags = SocketFlags::CLOEXEC;
        let (ours, theirs) =
            rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
        rustix::io::ioctl_fionbio(&ours, true)?;
        let mut command = tokio::process::Command::new(&self.program);
        command.arg("shim").arg(&self.root).arg(&self.cgroup_parent).env_clear().current_dir("/");
        command.stdin(Stdio::from(theirs)).stdout(Stdio::null());
        let process = command.spawn()?;
        Ok(Template { socket: UnixStream::from_std(ours.into())?, _process: process })
    }
}

impl Template {
    /// Sends the request for a shim: the sandbox's name and the shim's end of its first connection.
    async fn send(&self, sandbox: &str, connection: &UnixStream) -> io::Result<()> {
        let write = || scm_rights::send(self.socket.as_fd(), sandbox.as_bytes(), &[connection.as_fd()]);
        self.socket.async_io(Interest::WRITABLE, write).await.map(drop)
    }
}

/// Waits until the length of a queue falls or is zero. `length` returns `None` while it is unknown.
async fn wait_for_decrease(length: impl Fn() -> Option<libc::c_int>) {
    let mut before = 0;
    loop {
        match length() {
            Some(now) if now == 0 || now < before => return,
            Some(now) => before = now,
            None => {}
        }
        tokio::time::sleep(PROGRESS_POLL_INTERVAL).await;
    }
}

/// Returns the size of the buffers that the peer has not read yet.
fn unread_bytes(socket: &impl AsRawFd) -> libc::c_int {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the call writes one integer to `bytes`. Linux supports it for every Unix socket.
    unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_peer_makes_progress_when_it_reads_a_request() {
        let (ours, theirs) = std::os::unix::net::UnixDatagram::pair().unwrap();
        let limit = Duration::from_secs(5);
        let progress = || wait_for_decrease(|| Some(unread_bytes(&ours)));
        assert!(tokio::time::timeout(limit, progress()).await.is_ok());
        ours.send(b"a").unwrap();
        ours.send(b"b").unwrap();
        let mut waiting = std::pin::pin!(progress());
        assert!(tokio::time::timeout(limit, &mut waiting).await.is_err());
        theirs.recv(&mut [0]).unwrap();
        assert!(tokio::time::timeout(limit, waiting).await.is_ok());
    }
}
