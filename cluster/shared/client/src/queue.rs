//! Work queues: sets of keys to process, each given to one worker at a time.

use base::Backoff;
use parking_lot::Mutex;
use prometheus::{HistogramOpts, HistogramVec, IntCounterVec, IntGaugeVec, Opts, Registry, core::Collector};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    hash::Hash,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{sync::Notify, time::Instant};

/// Delays before a key that has failed is processed again.
const BACKOFF: Backoff = Backoff::exact(Duration::from_millis(5), Duration::from_secs(30));

/// Number of due keys from which [`Queue::add_to_backlog`] lets later keys go first.
const SHORT_QUEUE: usize = 32;

/// The queues with metrics, which are those of the controllers.
static NAMED: Mutex<Vec<Weak<dyn AnyQueue>>> = Mutex::new(Vec::new());

/// A queue with any type of keys.
trait AnyQueue: Send + Sync {
    fn has_work(&self) -> bool;
    fn end_delays(self: Arc<Self>);
}

impl<K: Clone + Eq + Hash + Ord + Send + 'static> AnyQueue for Shared<K> {
    fn has_work(&self) -> bool {
        let state = self.state.lock();
        !state.closed && (state.len() > 0 || !state.working.is_empty())
    }

    fn end_delays(self: Arc<Self>) {
        Queue { shared: self }.add_delayed();
    }
}

fn named_queues() -> Vec<Arc<dyn AnyQueue>> {
    NAMED.lock().iter().filter_map(Weak::upgrade).collect()
}

/// Returns whether any controller of this process has a key that is due or being processed.
pub fn controllers_have_work() -> bool {
    named_queues().iter().any(|queue| queue.has_work())
}

/// Makes all retries and other delayed keys of this process's controllers due.
pub fn end_delays_of_controllers() {
    named_queues().into_iter().for_each(AnyQueue::end_delays);
}

/// The `workqueue_*` metrics of Kubernetes, shared by all queues of a process.
#[derive(Clone)]
pub struct QueueMetrics {
    depth: IntGaugeVec,
    adds: IntCounterVec,
    retries: IntCounterVec,
    waited: HistogramVec,
    worked: HistogramVec,
}

impl QueueMetrics {
    /// Creates the metrics and registers them in `registry`. If it has them already, the new ones are counted but
    /// not exported, so create them once per process.
    pub fn new(registry: &Registry) -> Self {
        let label = &["name"];
        let buckets = || prometheus::exponential_buckets(1e-5, 10.0, 7).expect("valid buckets");
        let histogram = |name: &str, help: &str| {
            HistogramVec::new(HistogramOpts::new(name, help).buckets(buckets()), label).expect("valid metric")
        };
        let counter =
            |name: &str, help: &str| IntCounterVec::new(Opts::new(name, help), label).expect("valid metric");
        let metrics = Self {
            depth: IntGaugeVec::new(Opts::new("workqueue_depth", "Keys that are due."), label)
                .expect("valid metric"),
            adds: counter("workqueue_adds_total", "Keys added."),
            retries: counter("workqueue_retries_total", "Keys added again after a failure."),
            waited: histogram(
                "workqueue_queue_duration_seconds",
                "How long a key was due before a worker took it.",
            ),
            worked: histogram("workqueue_work_duration_seconds", "How long a worker took for a key."),
        };
        let collectors: [Box<dyn Collector>; 5] = [
            Box::new(metrics.depth.clone()),
            Box::new(metrics.adds.clone()),
            Box::new(metrics.retries.clone()),
            Box::new(metrics.waited.clone()),
            Box::new(metrics.worked.clone()),
        ];
        for collector in collectors {
            if let Err(error) = registry.register(collector) {
                tracing::debug!(%error, "work queue metrics are registered already");
            }
        }
        metrics
    }
}

/// Deduplicating queue with exponential backoff per key. Clones share it.
pub struct Queue<K> {
    shared: Arc<Shared<K>>,
}

struct Shared<K> {
    state: Mutex<State<K>>,
    wake: Notify,
    metrics: Option<(&'static str, QueueMetrics)>,
}

struct State<K> {
    due: VecDeque<K>,
    /// Since when each key waits: keys in `due`, and those that become due again after `done`.
    dirty: HashMap<K, Instant>,
    working: HashMap<K, Instant>,
    /// Keys that take turns with those in `due`, and since when they wait. None of them is in `dirty` or `working`.
    backlog: BTreeMap<K, Instant>,
    is_turn_of_backlog: bool,
    delayed: BTreeSet<(Instant, K)>,
    delays: HashMap<K, Instant>,
    failures: HashMap<K, u32>,
    closed: bool,
}

impl<K> Clone for Queue<K> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

impl<K: Clone + Eq + Hash + Ord> State<K> {
    fn add(&mut self, key: K, now: Instant) -> bool {
        if self.dirty.contains_key(&key) {
            return false;
        }
        let since = self.backlog.remove(&key).unwrap_or(now);
        self.dirty.insert(key.clone(), since);
        if !self.working.contains_key(&key) {
            self.due.push_back(key);
        }
        true
    }

    fn add_to_backlog(&mut self, key: K, now: Instant) -> bool {
        if self.len() < SHORT_QUEUE || self.dirty.contains_key(&key) || self.working.contains_key(&key) {
            return self.add(key, now);
        }
        self.backlog.insert(key, now).is_none()
    }

    /// Removes the next key; returns it with the time since which it has waited.
    fn pop(&mut self, now: Instant) -> Option<(K, Instant)> {
        self.is_turn_of_backlog = !self.is_turn_of_backlog;
        if !self.backlog.is_empty() && (self.is_turn_of_backlog || self.due.is_empty()) {
            return self.backlog.pop_first();
        }
        let key = self.due.pop_front()?;
        let since = self.dirty.remove(&key).unwrap_or(now);
        Some((key, since))
    }

    fn len(&self) -> usize {
        self.due.len() + self.backlog.len()
    }

    /// Adds the delayed keys that are due; returns the time of the next delayed key.
    fn add_due_keys(&mut self, now: Instant) -> Option<Instant> {
        while let Some((at, key)) = self.delayed.first().cloned() {
            if at > now {
                return Some(at);
            }
            self.delayed.pop_first();
            self.delays.remove(&key);
            self.add(key, now);
        }
        None
    }
}

impl<K: Clone + Eq + Hash + Ord + Send + 'static> Queue<K> {
    /// Returns a queue without metrics.
    pub fn new() -> Self {
        Self::build(None)
    }

    /// Returns a queue whose depth, latency and retries are reported under `name`.
    pub fn named(name: &'static str, metrics: &QueueMetrics) -> Self {
        let queue = Self::build(Some((name, metrics.clone())));
        let mut named = NAMED.lock();
        named.retain(|other| other.strong_count() > 0);
        named.push(Arc::downgrade(&queue.shared) as _);
        queue
    }

    fn build(metrics: Option<(&'static str, QueueMetrics)>) -> Self {
        let state = State {
            due: VecDeque::new(),
            dirty: HashMap::new(),
            working: HashMap::new(),
            backlog: BTreeMap::new(),
            is_turn_of_backlog: false,
            delayed: BTreeSet::new(),
            delays: HashMap::new(),
            failures: HashMap::new(),
            closed: false,
        };
        Self { shared: Arc::new(Shared { state: Mutex::new(state), wake: Notify::new(), metrics }) }
    }

    /// Adds `key`, to be processed as soon as a worker is free.
    pub fn add(&self, key: K) {
        let added = self.shared.state.lock().add(key, Instant::now());
        self.after_add(added);
    }

    /// Adds one of many keys that probably need no work. Keys of [`Queue::add`] do not wait for all of them.
    pub fn add_to_backlog(&self, key: K) {
        let added = self.shared.state.lock().add_to_backlog(key, Instant::now());
        self.after_add(added);
    }

    /// Returns whether keys wait in the backlog.
    pub fn has_backlog(&self) -> bool {
        !self.shared.state.lock().backlog.is_empty()
    }

    fn after_add(&self, added: bool) {
        if added {
            self.shared.wake.notify_one();
            if let Some((name, metrics)) = &self.shared.metrics {
                metrics.adds.with_label_values(&[name]).inc();
            }
        }
        self.report_depth();
    }

    /// Adds `key` after `delay`, unless it is already due to be added earlier. Delays are limited to a hundred
    /// years.
    pub fn add_after(&self, key: K, delay: Duration) {
        if delay.is_zero() {
            return self.add(key);
        }
        let at = Instant::now() + delay.min(api::formats::duration::LONGEST);
        let mut state = self.shared.state.lock();
        match state.delays.get(&key).copied() {
            Some(earlier) if earlier <= at => return,
            Some(later) => {
                state.delayed.remove(&(later, key.clone()));
            }
            None => {}
        }
        state.delays.insert(key.clone(), at);
        state.delayed.insert((at, key));
        drop(state);
        self.shared.wake.notify_one();
    }

    /// Cancels the delay set by [`Queue::add_after`].
    pub fn cancel_delay(&self, key: &K) {
        let mut state = self.shared.state.lock();
        if let Some((key, at)) = state.delays.remove_entry(key) {
            state.delayed.remove(&(at, key));
        }
    }

    /// Adds all keys that wait for a delay.
    pub fn add_delayed(&self) {
        let keys: Vec<K> = self.shared.state.lock().delays.keys().cloned().collect();
        for key in keys {
            self.add(key);
        }
    }

    /// Adds `key` again after a failure, with backoff: 5 ms, doubled each time up to 30 s.
    pub fn retry(&self, key: K) {
        let delay = {
            let mut state = self.shared.state.lock();
            let failures = state.failures.entry(key.clone()).or_insert(0);
            *failures += 1;
            BACKOFF.delay_after(*failures)
        };
        if let Some((name, metrics)) = &self.shared.metrics {
            metrics.retries.with_label_values(&[name]).inc();
        }
        self.add_after(key, delay);
    }

    /// Resets the backoff of `key` after a success.
    pub fn forget(&self, key: &K) {
        self.shared.state.lock().failures.remove(key);
    }

    /// Returns how often in a row `key` was retried.
    pub fn retries(&self, key: &K) -> u32 {
        self.shared.state.lock().failures.get(key).copied().unwrap_or(0)
    }

    /// Waits for the next key; no other worker gets it before [`Queue::done`]. Returns `None` after
    /// [`Queue::close`].
    pub async fn next(&self) -> Option<K> {
        loop {
            let notified = self.shared.wake.notified();
            let next_at = {
                let mut state = self.shared.state.lock();
                if state.closed {
                    return None;
                }
                let now = Instant::now();
                let next_at = state.add_due_keys(now);
                if let Some((key, since)) = state.pop(now) {
                    state.working.insert(key.clone(), now);
                    let more = state.len() > 0;
                    drop(state);
                    self.key_taken(now - since, more);
                    return Some(key);
                }
                next_at
            };
            match next_at {
                None => notified.await,
                Some(at) => tokio::select! {
                    () = notified => {}
                    () = tokio::time::sleep_until(at) => {}
                },
            }
        }
    }

    fn key_taken(&self, waited: Duration, more: bool) {
        if more {
            // A burst may have left only one stored permit: wake the next worker.
            self.shared.wake.notify_one();
        }
        if let Some((name, metrics)) = &self.shared.metrics {
            metrics.waited.with_label_values(&[name]).observe(waited.as_secs_f64());
        }
        self.report_depth();
    }

    /// Marks `key` as processed; if it was added again meanwhile, it becomes due again.
    pub fn done(&self, key: &K) {
        let mut state = self.shared.state.lock();
        let began = state.working.remove(key);
        let again = state.dirty.contains_key(key);
        if again {
            state.due.push_back(key.clone());
        }
        drop(state);
        if again {
            self.shared.wake.notify_one();
        }
        if let (Some((name, metrics)), Some(began)) = (&self.shared.metrics, began) {
            metrics.worked.with_label_values(&[name]).observe(began.elapsed().as_secs_f64());
        }
        self.report_depth();
    }

    fn report_depth(&self) {
        if let Some((name, metrics)) = &self.shared.metrics {
            metrics.depth.with_label_values(&[name]).set(self.len() as i64);
        }
    }

    /// Returns the number of keys that are due.
    pub fn len(&self) -> usize {
        self.shared.state.lock().len()
    }

    /// Returns whether no key is due.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Ends all calls of [`Queue::next`].
    pub fn close(&self) {
        self.shared.state.lock().closed = true;
        self.shared.wake.notify_waiters();
        self.shared.wake.notify_one();
    }
}

impl<K: Clone + Eq + Hash + Ord + Send + 'static> Default for Queue<K> {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::collections::HashSet;

    #[tokio::test]
    async fn a_key_has_one_worker_and_no_add_is_lost() {
        let queue = Queue::new();
        queue.add("a");
        queue.add("a");
        assert_eq!(queue.next().await, Some("a"));
        queue.add("a");
        assert!(queue.next().now_or_never().is_none(), "the first worker still has it");
        queue.done(&"a");
        assert_eq!(queue.next().await, Some("a"));
        queue.done(&"a");
        assert!(queue.next().now_or_never().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn delays_and_failures() {
        let queue = Queue::new();
        let start = Instant::now();
        queue.add_after("never", Duration::MAX);
        queue.add_after("late", Duration::from_secs(9));
        queue.add_after("late", Duration::from_millis(80));
        queue.add_after("late", Duration::from_secs(5));
        queue.retry("bad");
        queue.retry("bad");
        assert_eq!(queue.next().await, Some("bad"));
        queue.done(&"bad");
        assert_eq!(queue.retries(&"bad"), 2);
        queue.forget(&"bad");
        assert_eq!(queue.retries(&"bad"), 0);
        assert_eq!(queue.next().await, Some("late"));
        assert_eq!(start.elapsed().as_millis(), 80);
        queue.done(&"late");
        queue.close();
        assert_eq!(queue.next().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn changed_keys_take_turns_with_the_backlog() {
        let queue = Queue::new();
        (0..1000_usize).chain(0..1000).for_each(|key| queue.add_to_backlog(key));
        (900..1100).for_each(|key| queue.add(key));
        let mut order = Vec::new();
        while !queue.is_empty() {
            order.push(queue.next().await.unwrap());
        }
        let first = &order[..2 * (SHORT_QUEUE + 1)];
        assert!(first.contains(&900) && first.contains(&SHORT_QUEUE), "{first:?}");
        order.sort_unstable();
        assert_eq!(order, Vec::from_iter(0..1100_usize));

        (0..1000).chain(2000..2100).chain([1000]).for_each(|key| queue.add_to_backlog(key));
        assert_eq!(queue.len(), 100, "workers still have the other keys");
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_is_spread_over_the_workers() {
        let queue = Queue::new();
        let workers: Vec<_> = (0..4)
            .map(|_| {
                tokio::spawn({
                    let queue = queue.clone();
                    async move { queue.next().await }
                })
            })
            .collect();
        tokio::task::yield_now().await;
        (0..4).for_each(|n| queue.add(n));
        let mut got = HashSet::new();
        for worker in workers {
            got.insert(tokio::time::timeout(Duration::from_secs(5), worker).await.unwrap().unwrap().unwrap());
        }
        assert_eq!(got.len(), 4);
    }
}
