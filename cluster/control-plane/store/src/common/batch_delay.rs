//! Larger batches under load, without a timer.

/// Number of times that a task yields. More do not raise the throughput.
const YIELDS: usize = 2;

/// Lets the tasks that are ready to run add their requests to the next batch, if there were several recently: a batch costs
/// system calls on every member, whatever its size. A single client, or an idle runtime, causes no delay.
pub(crate) async fn let_batch_fill(recent_requests: usize) {
    if recent_requests > 1 {
        for _ in 0..YIELDS {
            tokio::task::yield_now().await;
        }
    }
}
