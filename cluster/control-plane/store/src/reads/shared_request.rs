//! Shared execution of a request that many callers make: each round serves all callers that were waiting when it began.

use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use crate::common::batch_delay::let_batch_fill;

/// Handle for the callers. Clones refer to the same rounds.
pub(crate) struct SharedRequest<T> {
    queue: mpsc::UnboundedSender<oneshot::Sender<T>>,
}

impl<T> Clone for SharedRequest<T> {
    fn clone(&self) -> Self {
        SharedRequest { queue: self.queue.clone() }
    }
}

impl<T: Clone + Send + 'static> SharedRequest<T> {
    pub(crate) fn start(
        cancel: CancellationToken,
        round: impl Fn() -> BoxFuture<'static, T> + Send + Sync + 'static,
    ) -> Self {
        let (queue, mut callers) = mpsc::unbounded_channel::<oneshot::Sender<T>>();
        tokio::spawn(async move {
            let work = async {
                let mut waiting = Vec::new();
                let mut last_len = 0;
                while callers.recv_many(&mut waiting, usize::MAX).await > 0 {
                    let_batch_fill(last_len).await;
                    waiting.extend(std::iter::from_fn(|| callers.try_recv().ok()));
                    last_len = waiting.len();
                    let result = round().await;
                    // The caller may have been cancelled.
                    waiting.drain(..).for_each(|sender| drop(sender.send(result.clone())));
                }
            };
            cancel.run_until_cancelled(work).await;
        });
        SharedRequest { queue }
    }

    /// Returns the result of the next round; `None` if the store stops.
    pub(crate) async fn run_next(&self) -> Option<T> {
        let (sender, result) = oneshot::channel();
        self.queue.send(sender).ok()?;
        result.await.ok()
    }
}
