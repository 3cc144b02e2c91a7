//! Deadlines of fenced pods, and the requests to their guards (`shim::guard`).
//!
//! Invariant: a container of a pod with a deadline starts only in a sandbox whose guard has that deadline.

use std::collections::HashMap;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;

use base::clock::raw_time;
use fencing::Fence;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal};
use tokio::net::UnixStream;

use super::Runtime;
use super::sandbox_entry::SandboxEntry;
use super::shim_connection::ShimConnection;
use super::shim_spawner::ShimSpawner;
use crate::cgroup::Group;
use crate::error::RuntimeError;
use crate::guard_order::GuardOrder;
use crate::sys::scm_rights;
use crate::wire::{self, GuardRequest, GuardState, Reply};

pub struct Guards {
    /// By the id of the sandbox, which need not exist. Orders are sent under this lock, so that the last one arrives last.
    orders: Mutex<HashMap<String, GuardOrder>>,
    spawner: Arc<ShimSpawner>,
    /// Guards are started here, because that may wait for the disk and a caller's thread must not.
    executor: tokio::runtime::Handle,
}

impl Runtime {
    /// Sets the deadline of a pod, for its current sandbox and all later ones. Returns when the deadline is enforced.
    pub async fn set_guard_order(&self, id: &str, order: GuardOrder) -> Result<(), RuntimeError> {
        let has_passed = order.fence.deadline.is_some_and(|deadline| deadline.has_passed(raw_time()));
        self.guards.orders.lock().insert(id.to_owned(), order);
        let Ok(entry) = self.sandboxes.get(id) else { return Ok(()) };
        if has_passed {
            // The guard may have been killed, and a new one would wait for the disk.
            self.kill_sandbox(&entry);
            return Ok(());
        }
        self.guards.deliver(&entry).await.map_err(guard_error(id))
    }

    fn kill_sandbox(&self, entry: &SandboxEntry) {
        let Some(pid) = Pid::from_raw(entry.state.lock().shim_pid as i32) else { return };
        if let Some(shim) = crate::purge::open_shim(pid, &entry.path) {
            // The guard may have been faster.
            let _gone = rustix::process::pidfd_send_signal(&shim, Signal::KILL);
        }
        Group::new(&self.layout, entry.cgroup()).kill();
    }

    /// Drops the order of a pod that has ended.
    pub fn remove_guard_order(&self, id: &str) {
        self.guards.orders.lock().remove(id);
    }

    /// Returns the fence that an earlier agent has left with the guard of a sandbox; `None` if no deadline is enforced.
    pub async fn guarded_fence(&self, id: &str) -> Result<Option<Fence>, RuntimeError> {
        let Ok(entry) = self.sandboxes.get(id) else { return Ok(None) };
        let Some(GuardState { fence, .. }) = state_of_guard(&entry).await? else { return Ok(None) };
        Ok(fence.deadline.is_some().then_some(fence))
    }
}

impl Guards {
    pub fn new(spawner: Arc<ShimSpawner>) -> Guards {
        Guards { orders: Mutex::default(), spawner, executor: tokio::runtime::Handle::current() }
    }

    /// Fails unless a container may start in the sandbox.
    pub async fn check_start(&self, entry: &Arc<SandboxEntry>) -> Result<(), RuntimeError> {
        let id = entry.id();
        self.deliver(entry).await.map_err(guard_error(id))?;
        if self.orders.lock().get(id).is_some_and(|order| !order.fence.may_start(raw_time())) {
            return Err(RuntimeError::WrongState {
                what: "sandbox",
                id: id.to_owned(),
                state: "fenced".to_owned(),
            });
        }
        Ok(())
    }

    /// Passes the current order to the sandbox's guard, which is started if it is needed.
    async fn deliver(&self, entry: &Arc<SandboxEntry>) -> io::Result<()> {
        if self.try_deliver(entry).await? {
            return Ok(());
        }
        self.executor.spawn(start_guard(self.spawner.clone(), entry.clone())).await??;
        if self.try_deliver(entry).await? { Ok(()) } else { Err(io::Error::other("it has exited")) }
    }

    /// Returns `false` if a guard must be started first.
    async fn try_deliver(&self, entry: &SandboxEntry) -> io::Result<bool> {
        let connection = {
            let orders = self.orders.lock();
            let Some(order) = orders.get(entry.id()) else { return Ok(true) };
            match send(entry, &GuardRequest::Set(order.clone()))? {
                Some(connection) => connection,
                None => return Ok(order.fence.deadline.is_none() || entry.state.lock().shim_pid == 0),
            }
        };
        receive(connection).await.map(|_| true)
    }
}

/// Starts the guard of a sandbox, unless another task has done so.
async fn start_guard(spawner: Arc<ShimSpawner>, entry: Arc<SandboxEntry>) -> io::Result<()> {
    let _turn = entry.guard_start.lock().await;
    if send(&entry, &GuardRequest::Get)?.is_some() {
        return Ok(());
    }
    match spawner.spawn(&format!("{}{}", wire::GUARD_PREFIX, entry.id())).await?.0 {
        Reply::Failed { failure, .. } => Err(io::Error::other(failure.message)),
        _ => Ok(()),
    }
}

/// Returns `None` if the sandbox has no guard.
pub(super) async fn state_of_guard(entry: &SandboxEntry) -> Result<Option<GuardState>, RuntimeError> {
    let Some(connection) = send(entry, &GuardRequest::Get).map_err(guard_error(entry.id()))? else {
        return Ok(None);
    };
    receive(connection).await.map(Some).map_err(guard_error(entry.id()))
}

/// Sends a request without waiting. Returns the connection for the reply; `None` if the sandbox has no guard.
fn send(entry: &SandboxEntry, request: &GuardRequest) -> io::Result<Option<ShimConnection>> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    match socket.connect(entry.guard_socket()) {
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {
            return Ok(None);
        }
        connected => connected?,
    }
    let (ours, theirs) = UnixStream::pair()?;
    scm_rights::send(&socket, &serde_json::to_vec(request)?, &[theirs.as_fd()])?;
    Ok(Some(ShimConnection::new(ours)))
}

async fn receive(mut connection: ShimConnection) -> io::Result<GuardState> {
    match connection.reply().await? {
        Reply::Guarding(state) => Ok(state),
        other => Err(io::Error::other(format!("unexpected reply {other:?}"))),
    }
}

fn guard_error(id: &str) -> impl FnOnce(io::Error) -> RuntimeError {
    move |source| RuntimeError::Guard { sandbox: id.to_owned(), source }
}
