//! Paces the watches that nodes resume. After the death of a server, tens of thousands arrive at each of the others.
//!
//! Seats do not limit them, because they never wait while they hold one. They would fill the queue of the runtime, in front of
//! the heartbeats. So each keeps a turn until a timer has passed through that queue: the longer the queue, the fewer start.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

const TURNS_PER_CORE: usize = 2;
const SHORTEST_TURN: Duration = Duration::from_millis(1);

pub(super) struct ResumePacer(Arc<Semaphore>);

impl ResumePacer {
    pub(super) fn new(cores: usize) -> Self {
        Self(Arc::new(Semaphore::new(cores * TURNS_PER_CORE)))
    }

    pub(super) async fn wait_for_turn(&self) {
        let turn = self.0.clone().acquire_owned().await;
        tokio::spawn(async move {
            tokio::time::sleep(SHORTEST_TURN).await;
            drop(turn);
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn further_watches_wait_until_the_runtime_has_run_its_other_tasks() {
        let pacer = ResumePacer::new(1);
        assert_eq!([(); 3].map(|()| pacer.wait_for_turn().now_or_never().is_some()), [true, true, false]);
        let other = tokio::spawn(async {});
        pacer.wait_for_turn().await;
        assert!(other.is_finished());
    }
}
