//! Pauses of pods, each held by a `shim::pauser`. Starts, commands and probes wait for a pause; a stop ends it.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures::future::{select_all, try_join_all};
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, RwLock, oneshot};
use tokio::task::JoinHandle;

use super::Runtime;
use super::shim_connection::ShimConnection;
use crate::wire::{self, Reply};

/// Interval at which a pause looks for containers that are being stopped.
const STOP_INTERVAL: Duration = Duration::from_millis(20);

/// Values by sandbox id, which exist while they are in use. The sandbox need not exist yet.
#[derive(Default)]
struct BySandbox<T>(Mutex<HashMap<String, Weak<T>>>);

impl<T: Default> BySandbox<T> {
    fn get(&self, sandbox: &str) -> Arc<T> {
        let mut all = self.0.lock();
        all.retain(|_, value| value.strong_count() > 0);
        let value = all.get(sandbox).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(sandbox.to_owned(), Arc::downgrade(&value));
        value
    }

    fn is_used(&self, sandbox: &str) -> bool {
        self.0.lock().get(sandbox).is_some_and(|value| value.strong_count() > 0)
    }
}

#[derive(Default)]
pub struct Pauses {
    /// Counts the pauses. Locked for writing during one.
    gates: BySandbox<RwLock<u64>>,
    stops: BySandbox<()>,
}

impl Pauses {
    /// Waits for the end of a pause. The next one waits for the result to be dropped.
    pub async fn between(&self, sandbox: &str) -> OwnedRwLockReadGuard<u64> {
        self.gates.get(sandbox).read_owned().await
    }

    async fn wait_for_stop(&self, sandboxes: &[String]) {
        while !sandboxes.iter().any(|sandbox| self.stops.is_used(sandbox)) {
            tokio::time::sleep(STOP_INTERVAL).await;
        }
    }
}

/// A pause of pods. They continue when it is dropped.
pub struct Pause {
    end: oneshot::Sender<()>,
    task: JoinHandle<io::Result<Duration>>,
}

impl Pause {
    /// Returns `false` if the pods have continued early.
    pub fn is_held(&self) -> bool {
        !self.task.is_finished()
    }

    /// Lets the pods continue, and returns the length of the pause. Fails unless they were paused throughout.
    pub async fn end(self) -> io::Result<Duration> {
        drop(self.end);
        self.task.await.map_err(io::Error::other)?
    }
}

impl Runtime {
    /// Stops all processes of these distinct sandboxes, at most for `limit`. A sandbox that is created later is covered, too.
    pub async fn pause(self: &Arc<Self>, sandboxes: Vec<String>, limit: Duration) -> io::Result<Pause> {
        let (end, ended) = oneshot::channel();
        let (begin, begun) = oneshot::channel();
        let runtime = self.clone();
        let task = tokio::spawn(async move {
            tokio::select! {
                biased;
                () = runtime.pauses.wait_for_stop(&sandboxes) => Err(io::Error::other("a container is being stopped")),
                () = tokio::time::sleep(limit) => {
                    Err(io::Error::new(io::ErrorKind::TimedOut, format!("the pause reached its limit of {limit:?}")))
                }
                held = runtime.hold(&sandboxes, limit, begin, ended) => held,
            }
        });
        let pause = Pause { end, task };
        match begun.await {
            Ok(()) => Ok(pause),
            Err(closed) => pause.end().await.and(Err(io::Error::other(closed))),
        }
    }

    /// Ends the pause of a sandbox, and refuses others until the result is dropped.
    pub fn prevent_pauses(&self, sandbox: &str) -> Arc<()> {
        self.pauses.stops.get(sandbox)
    }

    /// Runs `attempt` while a container is not paused. Repeats it if a pause may have made it fail.
    pub async fn between_pauses<T, E, F>(&self, id: &str, attempt: impl Fn() -> F) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
    {
        let sandbox = self.container(id).map(|status| status.sandbox_id).unwrap_or_default();
        let gate = self.pauses.gates.get(&sandbox);
        loop {
            let before = *gate.read().await;
            let outcome = attempt().await;
            if outcome.is_ok() || *gate.read().await == before {
                return outcome;
            }
        }
    }

    async fn hold(
        &self,
        sandboxes: &[String],
        limit: Duration,
        begin: oneshot::Sender<()>,
        ended: oneshot::Receiver<()>,
    ) -> io::Result<Duration> {
        let mut gates = Vec::new();
        let mut starts = Vec::new();
        for sandbox in sandboxes {
            let mut gate = self.pauses.gates.get(sandbox).write_owned().await;
            *gate += 1;
            gates.push(gate);
            if self.sandboxes.get(sandbox).is_ok_and(|entry| entry.state.lock().shim_pid != 0) {
                starts.push(self.start_pauser(sandbox, limit));
            }
        }
        let began = Instant::now();
        let mut pausers = try_join_all(starts).await?;
        // A caller that has left has also dropped the sender of `ended`.
        let _left = begin.send(());
        if pausers.is_empty() {
            let _closed = ended.await;
            return Ok(Duration::ZERO);
        }
        let mut failures = Vec::new();
        for pauser in &mut pausers {
            failures.push(Box::pin(pauser.reply()));
        }
        tokio::select! {
            (reply, ..) = select_all(failures) => check(reply?)?,
            _ = ended => {}
        }
        for pauser in &mut pausers {
            pauser.close_sending()?;
            check(pauser.reply().await?)?;
            // The connection closes when the process exits.
            pauser.next().await?;
        }
        Ok(began.elapsed())
    }

    async fn start_pauser(&self, sandbox: &str, limit: Duration) -> io::Result<ShimConnection> {
        // The limit of the process applies only if the agent hangs.
        let name = format!("{}/{}/{sandbox}", wire::PAUSE_PREFIX, limit.as_secs().min(u16::MAX.into()) + 1);
        let (reply, connection) = self.shim_spawner.spawn(&name).await?;
        check(reply).map(|()| connection)
    }
}

fn check(reply: Reply) -> io::Result<()> {
    match reply {
        Reply::Done => Ok(()),
        Reply::Failed { failure, .. } => Err(io::Error::other(failure.message)),
        other => Err(io::Error::other(format!("unexpected reply {other:?}"))),
    }
}
