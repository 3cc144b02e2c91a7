//! Paces the handshakes and resumed watches of nodes. After the death of a server, thousands arrive at each of the others.
//!
//! Seats do not limit them, because they never wait while they hold one. They would fill the queue of the runtime, in front of
//! the open connections. So each keeps a turn until a timer has passed through that queue: the longer the queue, the fewer start.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore};

const SHORTEST_TURN: Duration = Duration::from_millis(1);

pub(crate) struct Turns {
    free: Arc<Semaphore>,
    /// Held by the one caller of low priority that waits among the others.
    low_priority: Mutex<()>,
    /// Held by the one caller of [`Turns::wait_until_free`] that polls.
    observer: Mutex<()>,
}

impl Turns {
    pub(crate) fn new(turns: usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(turns)),
            low_priority: Mutex::default(),
            observer: Mutex::default(),
        }
    }

    /// Returns when a turn is free, without taking it.
    pub(crate) async fn wait_until_free(&self) {
        let _observer = self.observer.lock().await;
        while self.free.available_permits() == 0 {
            tokio::time::sleep(10 * SHORTEST_TURN).await;
        }
    }

    /// Waits for a turn. Urgent callers pass all others but one, so nobody waits for ever.
    pub(crate) async fn wait(&self, is_urgent: bool) {
        let _first = if is_urgent { None } else { Some(self.low_priority.lock().await) };
        let turn = self.free.clone().acquire_owned().await;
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
        let pacer = Turns::new(2);
        assert_eq!([(); 3].map(|()| pacer.wait(true).now_or_never().is_some()), [true, true, false]);
        let other = tokio::spawn(async {});
        pacer.wait(true).await;
        assert!(other.is_finished());
    }

    #[tokio::test]
    async fn later_callers_pass_all_but_one_of_those_with_low_priority() {
        let turns = Turns::new(1);
        turns.wait(true).await;
        let order = Mutex::new(String::new());
        let wait = async |name: char| {
            turns.wait(name.is_uppercase()).await;
            order.lock().await.push(name);
        };
        futures::future::join_all("abcXY".chars().map(wait)).await;
        assert_eq!(order.into_inner(), "aXYbc");
    }
}
