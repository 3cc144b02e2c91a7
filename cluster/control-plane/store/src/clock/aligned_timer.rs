//! Timer coalescing: periodic tasks wake up at multiples of their interval on the host's clock.
//!
//! An idle server spends its CPU time on waking up with cold processor caches, not on the work. Aligned tasks share one
//! wake-up. Where the clocks of the servers agree, their messages arrive during it, and their writes share log entries. Only
//! CPU time depends on that agreement.

use std::time::Duration;

use tokio::time::Instant;

use crate::clock::host_clock;

/// Timer for periodic tasks. It reads the host's clock once, so jumps of that clock do not affect it.
#[derive(Debug, Clone, Copy)]
pub struct AlignedTimer {
    created: Instant,
    /// Time since the Unix epoch at `created`.
    since_epoch: Duration,
}

impl AlignedTimer {
    /// Creates a timer that is aligned with the host's clock.
    #[must_use]
    pub fn from_host_clock() -> AlignedTimer {
        AlignedTimer::new(host_clock()())
    }

    /// Creates a timer from the current time in milliseconds since the Unix epoch.
    pub(crate) fn new(now_ms: u64) -> AlignedTimer {
        AlignedTimer { created: Instant::now(), since_epoch: Duration::from_millis(now_ms) }
    }

    /// Sleeps until the next multiple of `interval`, which is at most `interval` away.
    pub async fn tick(&self, interval: Duration) {
        tokio::time::sleep_until(self.multiple_after(Instant::now(), interval)).await;
    }

    /// Sleeps for one step of a timeout: until the multiple of `interval` that is nearest to a whole interval from now.
    /// Returns whether the task was scheduled on time, which is at most half of the interval late.
    pub(crate) async fn timeout_step(&self, interval: Duration) -> bool {
        let due = self.multiple_after(Instant::now() + interval / 2, interval);
        tokio::time::sleep_until(due).await;
        due.elapsed() <= interval / 2
    }

    fn multiple_after(&self, time: Instant, interval: Duration) -> Instant {
        let clock = self.since_epoch + (time - self.created);
        time + interval - Duration::from_nanos((clock.as_nanos() % interval.as_nanos().max(1)) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn ticks_are_at_multiples_of_their_interval() {
        let timer = AlignedTimer::new(5_030);
        let started = Instant::now();
        // Work before the tick, its interval, and the clock after it. In milliseconds.
        for (work, interval, clock) in [
            (0, 100, 5_100),
            (0, 100, 5_200),
            (7, 100, 5_300),
            (95, 100, 5_400),
            (0, 1_000, 6_000),
            (2_010, 100, 8_100),
        ] {
            tokio::time::advance(Duration::from_millis(work)).await;
            timer.tick(Duration::from_millis(interval)).await;
            assert_eq!(5_030 + started.elapsed().as_millis(), clock);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_step_does_not_count_but_the_next_one_does() {
        let interval = Duration::from_millis(100);
        for (scheduled_ms, is_on_time, next_ms) in [(140, true, 200), (160, false, 300), (999, false, 1_100)]
        {
            let timer = AlignedTimer::new(0);
            let started = Instant::now();
            let mut step = std::pin::pin!(timer.timeout_step(interval));
            assert!(futures::poll!(&mut step).is_pending());
            tokio::time::advance(Duration::from_millis(scheduled_ms)).await;
            assert_eq!(step.await, is_on_time, "{scheduled_ms} ms");
            assert!(timer.timeout_step(interval).await);
            assert_eq!(started.elapsed().as_millis(), next_ms);
        }
    }
}
