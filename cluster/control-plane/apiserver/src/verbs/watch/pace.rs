//! The pace of the watches of nodes. A wake-up and its packet cost more than the events in it, so the more nodes a server has,
//! the more it sends together.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::Instant;

/// A watch of the pod network wakes at most once in this time multiplied by the number of these watches.
const PAUSE_PER_FEED: Duration = Duration::from_micros(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// A timer that is this late shows a lack of CPU time, and doubles the next pause.
const LATE: Duration = Duration::from_millis(5);
/// Largest factor of that. Pauses stay well below the 4.5 s in which a node must confirm the removal of an endpoint.
const MAX_STRETCH: f64 = 3.0;

/// Interval between two bookmarks of a watch.
pub(super) const BOOKMARK_INTERVAL: Duration = Duration::from_secs(10);
/// For nodes, the interval is this time for each watch of the pod network on the server, up to the interval of Kubernetes.
const BOOKMARK_INTERVAL_PER_FEED: Duration = Duration::from_millis(50);
const LONGEST_BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);

/// Limits how often one watch of the pod network wakes.
pub(super) struct Pacer {
    /// Has a clone for each of these watches.
    feeds: Arc<()>,
    woken: Option<Instant>,
    /// Time by which the last pause has ended too late.
    lateness: Duration,
}

impl Pacer {
    pub(super) fn new(feeds: &Arc<()>) -> Self {
        Self { feeds: feeds.clone(), woken: None, lateness: Duration::ZERO }
    }

    /// Waits for the rest of the pause that began with the last [`Pacer::record_wake_up`].
    pub(super) async fn pause(&mut self) {
        let pause = pause(Arc::strong_count(&self.feeds), self.lateness);
        if let Some(end) = self.woken.map(|woken| woken + pause).filter(|end| *end > Instant::now()) {
            tokio::time::sleep_until(end).await;
            self.lateness = end.elapsed();
        }
    }

    pub(super) fn record_wake_up(&mut self) {
        self.woken = Some(Instant::now());
    }
}

fn pause(feeds: usize, lateness: Duration) -> Duration {
    let stretch = MAX_STRETCH.min(1.0 + lateness.div_duration_f64(LATE));
    LONGEST_PAUSE.min(PAUSE_PER_FEED * feeds as u32).mul_f64(stretch)
}

/// The times at which a watch of a node gets bookmarks.
pub(super) struct NodeBookmarks {
    feeds: Weak<()>,
    /// The same for all watches of a node.
    offset_ms: u64,
}

impl NodeBookmarks {
    pub(super) fn new(feeds: &Arc<()>, node: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        node.hash(&mut hasher);
        Self { feeds: Arc::downgrade(feeds), offset_ms: hasher.finish() }
    }

    /// Returns the time until the next bookmark. At the longest interval, all watches of a node get theirs at the same moment.
    pub(super) fn next(&self, now: jiff::Timestamp) -> Duration {
        let interval = BOOKMARK_INTERVAL_PER_FEED * self.feeds.strong_count() as u32;
        if interval < LONGEST_BOOKMARK_INTERVAL {
            return interval.max(BOOKMARK_INTERVAL);
        }
        let own_time = self.offset_ms.wrapping_add_signed(now.as_millisecond());
        LONGEST_BOOKMARK_INTERVAL
            - Duration::from_millis(own_time % LONGEST_BOOKMARK_INTERVAL.as_millis() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_with_the_watches_and_with_the_lack_of_cpu_time() {
        for (feeds, late_ms, expected_ms) in [
            (5, 0, 1),
            (5, 9000, 3),
            (2500, 0, 500),
            (2500, 5, 1000),
            (50_000, 0, 1000),
            (50_000, 9000, 3000),
        ] {
            assert_eq!(
                pause(feeds, Duration::from_millis(late_ms)).as_millis(),
                expected_ms,
                "{feeds} {late_ms}"
            );
        }
    }

    #[test]
    fn a_node_of_a_large_cluster_gets_its_bookmarks_together_and_at_a_time_of_its_own() {
        let feeds = Arc::new(());
        let due_ms = |node: &str, second: u32| {
            let now = jiff::Timestamp::from_second(second.into()).unwrap();
            let wait = NodeBookmarks::new(&feeds, node).next(now);
            assert!(wait <= LONGEST_BOOKMARK_INTERVAL);
            (u128::from(second) * 1000 + wait.as_millis()) % 60_000
        };
        assert_eq!([due_ms("a", 0), due_ms("a", 7)], [10_000, 17_000]);
        let _watches = vec![feeds.clone(); 1200];
        assert_eq!([due_ms("a", 7), due_ms("a", 100)], [due_ms("a", 0); 2]);
        assert_ne!(due_ms("a", 0), due_ms("b", 0));
    }
}
