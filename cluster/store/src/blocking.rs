//! Executor for blocking disk operations: threads of the host, or, in the simulator, its only thread with
//! simulated time.

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::runtime::{Handle, RuntimeFlavor};

/// Waits for the simulated duration of one operation.
pub type SimulatedDelay = Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// Executor for blocking operations.
#[derive(Clone, Default)]
pub enum BlockingExecutor {
    /// Runs them on threads of the host.
    #[default]
    Threads,
    /// Runs each as a task, in one step, after the simulated duration.
    Simulated(SimulatedDelay),
}

impl BlockingExecutor {
    /// Executes the operation; it completes even if the caller is cancelled.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let result = match self {
            BlockingExecutor::Threads => tokio::task::spawn_blocking(operation).await,
            BlockingExecutor::Simulated(delay) => {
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
