//! Runs CPU-heavy requests outside of the runtime's worker threads, which also serve Raft, leases and all other
//! requests.
//!
//! A request becomes heavy when it handles a large body or object ([`Load::record_size`]). From then on [`run_request`]
//! runs each poll of its future in `block_in_place`: another thread takes over the worker's other tasks. The number of
//! concurrent heavy polls is limited, and the request's deadline ends them.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Instant;

use api::Status;
use base::deadline;
use tokio::sync::Semaphore;
use tokio_util::sync::PollSemaphore;

/// Bodies and objects of at least this many bytes are decoded, patched, compared and validated outside of the
/// workers.
const HEAVY_BYTES: usize = 100 << 10;

/// Load class of a request: set for CPU-heavy ones.
#[derive(Debug, Default)]
pub struct Load(AtomicBool);

impl Load {
    /// Announces the number of bytes that the request handles next. If it is large, the request is heavy from here
    /// on.
    pub async fn record_size(&self, bytes: usize) {
        if bytes >= HEAVY_BYTES {
            self.mark_heavy().await;
        }
    }

    /// Makes the request heavy from here on, for work that is large although its input is small.
    pub async fn mark_heavy(&self) {
        if !self.0.swap(true, Ordering::Relaxed) {
            // Yields once, so that the next poll is already a heavy one.
            let mut ended = false;
            poll_fn(|context| match std::mem::replace(&mut ended, true) {
                true => Poll::Ready(()),
                false => {
                    context.waker().wake_by_ref();
                    Poll::Pending
                }
            })
            .await;
        }
    }

    /// Returns the request to the workers after the current poll.
    pub fn mark_light(&self) {
        self.0.store(false, Ordering::Relaxed);
    }

    fn is_heavy(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Limit of concurrent heavy polls: one processor stays free for everything else.
pub fn heavy_poll_permits() -> Arc<Semaphore> {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    Arc::new(Semaphore::new(processors.saturating_sub(1).max(1)))
}

/// Runs a request's future, and its heavy polls outside of the workers.
///
/// # Errors
/// Those of `work`; `late` if a heavy poll was not finished at the deadline.
pub async fn run_request<T>(
    (load, permits): (&Load, &Arc<Semaphore>),
    until: Instant,
    late: impl Fn() -> Status,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let mut work = pin!(work);
    let mut permits = PollSemaphore::new(permits.clone());
    poll_fn(|context| {
        if !load.is_heavy() {
            let step = work.as_mut().poll(context);
            if step.is_ready() || !load.is_heavy() {
                return step;
            }
        }
        // The semaphore is never closed. Without a permit the poll would still run.
        let permit = std::task::ready!(permits.poll_acquire(context));
        let step = run_blocking_if(true, || deadline::within(until, || work.as_mut().poll(context)));
        drop(permit);
        step.unwrap_or_else(|deadline::Exceeded| Poll::Ready(Err(late())))
    })
    .await
}

/// Runs work on this many bytes, outside of the workers if there are many.
pub fn run<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    run_blocking_if(bytes >= HEAVY_BYTES, work)
}

/// Runs work, outside of the worker threads if it is heavy.
pub fn run_blocking_if<T>(is_heavy: bool, work: impl FnOnce() -> T) -> T {
    if is_heavy { store::block_in_place(work) } else { work() }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn late() -> Status {
        Status::timeout("late")
    }

    /// The runtime has one worker, which a heavy poll must not block.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn heavy_polls_do_not_block_other_tasks() {
        let load = Arc::new(Load::default());
        let permits = heavy_poll_permits();
        let (done, waits) = std::sync::mpsc::channel();
        let waits = std::sync::Mutex::new(waits);
        let heavy = tokio::spawn(async move {
            let work = async {
                load.record_size(HEAVY_BYTES).await;
                // Another task must run while this one blocks.
                let heard = waits.lock().unwrap().recv_timeout(Duration::from_secs(60));
                heard.map_err(|e| Status::internal(e.to_string()))
            };
            run_request((&load, &permits), Instant::now() + HOUR, late, work).await
        });
        tokio::spawn(async move { done.send(()) }).await.unwrap().unwrap();
        heavy.await.unwrap().unwrap();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn heavy_polls_end_at_the_deadline() {
        let load = Load::default();
        let permits = heavy_poll_permits();
        let spins = async {
            load.record_size(HEAVY_BYTES).await;
            loop {
                deadline::check();
            }
        };
        let until = Instant::now() + Duration::from_millis(20);
        let ended: Result<(), Status> = run_request((&load, &permits), until, late, spins).await;
        assert_eq!(ended.unwrap_err().code, 504);
        let small = async {
            Load::default().record_size(HEAVY_BYTES - 1).await;
            Ok(1)
        };
        assert_eq!(run_request((&Load::default(), &permits), until, late, small).await.unwrap(), 1);
    }
}
