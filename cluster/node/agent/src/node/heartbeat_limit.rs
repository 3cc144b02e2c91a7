//! The time limit of heartbeats, and the decision to leave a server that exceeds it.
//!
//! Invariant: slow servers get no more work from the nodes of a large cluster than fast ones. A move costs a handshake, which is
//! as much as tens of heartbeats. Thousands of nodes that move after each timeout would keep the servers slow for ever.

use std::time::Duration;

use tokio::time::Instant;

/// The limit is this multiple of the time that the last heartbeat took. It doubles with each timeout.
const FACTOR: u32 = 4;
const LONGEST: Duration = Duration::from_secs(10);
/// Shortest time between two moves for slowness in a large cluster. It is well below the 50 s after which a node whose
/// machine answers is unreachable.
const STAY: Duration = Duration::from_secs(25);

pub(super) struct TimeLimit {
    interval: Duration,
    limit: Duration,
    moved: Option<Instant>,
    pub is_large_cluster: bool,
}

impl TimeLimit {
    pub fn new(interval: Duration) -> Self {
        Self { interval, limit: Duration::ZERO, moved: None, is_large_cluster: false }
    }

    pub fn get(&self) -> Duration {
        self.limit.min(LONGEST).max(self.interval * if self.is_large_cluster { 3 } else { 2 })
    }

    pub fn acknowledged(&mut self, took: Duration) {
        let kept = if self.is_large_cluster { self.get() * 9 / 10 } else { Duration::ZERO };
        self.limit = kept.max(took * FACTOR);
    }

    /// Records the loss of a connection. In a large cluster, many other nodes connect at the same time.
    pub fn disconnected(&mut self) {
        if self.is_large_cluster {
            self.limit = LONGEST;
        }
    }

    /// Records a timeout, and returns whether to move to another server.
    pub fn exceeded(&mut self, now: Instant) -> bool {
        self.limit = self.get() * 2;
        self.disconnected();
        let must_stay = self.is_large_cluster && self.moved.is_some_and(|at| now - at < STAY);
        if !must_stay {
            self.moved = Some(now);
        }
        !must_stay
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_of_large_clusters_rarely_leave_slow_servers() {
        for (is_large_cluster, expected) in [(false, &[2, 6, 14, 24, 34, 44][..]), (true, &[3, 33])] {
            let mut limit = TimeLimit { is_large_cluster, ..TimeLimit::new(Duration::from_secs(1)) };
            let start = Instant::now();
            let mut elapsed = Duration::ZERO;
            let time_out = |_| {
                elapsed += limit.get();
                limit.exceeded(start + elapsed).then_some(elapsed.as_secs())
            };
            assert_eq!((0..6).filter_map(time_out).collect::<Vec<_>>(), expected);
            limit.acknowledged(Duration::ZERO);
            assert_eq!(limit.get().as_secs(), if is_large_cluster { 9 } else { 2 });
            (0..12).for_each(|_| limit.acknowledged(Duration::ZERO));
            assert_eq!(limit.get(), Duration::from_secs(expected[0]));
        }
    }
}
