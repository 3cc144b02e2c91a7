//! Executor for blocking disk operations: threads of the host, or, in the simulator, its only thread with
//! simulated time.

use std::io;
use std::sync::{Arc, OnceLock, Weak};

use futures::future::BoxFuture;
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::disk::directory_lock::{DirectoryLock, LockGuard};

/// Waits for the simulated duration of one operation.
pub type SimulatedDelay = Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

static IDLE_HOOK: OnceLock<fn()> = OnceLock::new();

/// Sets the function that threads call after their disk operations, before they sleep. It can be set only once.
///
/// Tokio's `on_thread_park` is for workers only. After [`block_in_place`], a worker's thread moves to the
/// blocking pool, where frequent disk operations can keep it alive.
pub fn on_thread_idle(hook: fn()) {
    IDLE_HOOK.get_or_init(|| hook);
}

pub(crate) fn call_idle_hook() {
    IDLE_HOOK.get().inspect(|hook| hook());
}

/// Executor for blocking operations. The default one runs them on threads of the host.
#[derive(Clone, Default)]
pub struct BlockingExecutor {
    /// Set in the simulator.
    pub(crate) delay: Option<SimulatedDelay>,
    /// Lock of the data directory that the operations use, once it is locked.
    lock: Option<Weak<DirectoryLock>>,
}

impl BlockingExecutor {
    /// Returns an executor that runs each operation as a task, in one step, after the simulated duration.
    pub fn simulated(delay: SimulatedDelay) -> BlockingExecutor {
        BlockingExecutor { delay: Some(delay), lock: None }
    }

    /// Returns an executor whose operations keep a directory locked, and are refused once the store is stopped.
    pub(crate) fn holding(&self, lock: &Arc<DirectoryLock>) -> BlockingExecutor {
        BlockingExecutor { delay: self.delay.clone(), lock: Some(Arc::downgrade(lock)) }
    }

    /// Keeps the directory locked for disk operations that do not use [`BlockingExecutor::run`].
    pub(crate) fn guard(&self) -> io::Result<Option<Arc<LockGuard>>> {
        let Some(lock) = &self.lock else { return Ok(None) };
        let guard = lock.upgrade().and_then(|lock| lock.share());
        guard.map(Some).ok_or_else(|| io::Error::other("the store is stopped"))
    }

    /// Executes the operation; it completes even if the caller is cancelled.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let guard = self.guard()?;
        let operation = move || {
            let _guard = guard;
            operation()
        };
        let result = match &self.delay {
            None => {
                let on_own_thread = move || {
                    let result = operation();
                    call_idle_hook();
                    result
                };
                tokio::task::spawn_blocking(on_own_thread).await
            }
            Some(delay) => {
                let delay = delay();
                let delayed = async move {
                    delay.await;
                    operation()
                };
                tokio::spawn(delayed).await
            }
        };
        result.map_err(io::Error::other)
    }
}

/// Runs work on this thread, while another one takes over its tasks. A single-threaded runtime has no other thread for them.
pub fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread) {
        true => tokio::task::block_in_place(work),
        false => work(),
    }
}

#[cfg(test)]
mod tests {
    use std::thread::{ThreadId, current};

    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn the_thread_of_an_operation_calls_the_idle_hook() {
        static IDLE: Mutex<Vec<ThreadId>> = Mutex::new(Vec::new());
        on_thread_idle(|| IDLE.lock().push(current().id()));
        let thread = BlockingExecutor::default().run(|| current().id()).await.unwrap();
        assert!(IDLE.lock().contains(&thread));
    }
}
