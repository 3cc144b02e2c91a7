//! Delivery of the changes of one collection to its watchers.
//!
//! A collection is the set of keys with the same first two segments: in Kubernetes, the objects of one kind. Each has
//! its own lock and position, so that one with many watchers delays only itself.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::event::Event;
use super::index::{Index, ListId};
use super::memory::EventMemory;
use super::watcher::{PushResult, QueueLimits, Watcher};
use crate::common::locks::Mutex;
use crate::common::metrics::Metrics;
use crate::object::Revision;
use crate::sabotage::{self, Sabotage};
use crate::state::Root;

/// Deliveries after which a step ends and other tasks have their turn. Each wakes the task of a watcher. The number is
/// lower than that of the tasks that a runtime's worker runs between two steps (61 in tokio): otherwise the woken tasks
/// would accumulate in the queue, and others, such as Raft's heartbeats, would wait behind all of them.
pub(super) const STEP_DELIVERIES: usize = 32;

/// Value of [`Collection::next`] if all changes are delivered.
const NONE: Revision = Revision::MAX;

/// Returns the collection of all keys that begin with `prefix`; the empty name if they can be in several ones.
pub(super) fn collection_of(prefix: &str) -> &str {
    prefix.match_indices('/').nth(2).map_or("", |(at, _)| &prefix[..=at])
}

/// Limits and metrics of deliveries.
pub(super) struct DeliveryContext {
    pub limits: QueueLimits,
    pub memory: Arc<EventMemory>,
    pub metrics: Arc<Metrics>,
}

/// Watchers of one collection, and the changes that they have yet to receive.
pub(super) struct Collection {
    inner: Mutex<Inner>,
    /// First revision whose events are not yet in all queues.
    next: AtomicU64,
}

#[derive(Default)]
struct Inner {
    index: Index,
    /// Revisions with changes of this collection that are not yet delivered.
    pending: VecDeque<Revision>,
    /// Newest revision that was added. It may be delivered before the next change of the same transaction adds it again.
    last_added: Revision,
    /// The first pending revision, if it is partly delivered.
    started: Option<Delivery>,
    /// A task delivers the pending revisions.
    is_delivering: bool,
}

/// Delivery of one revision.
struct Delivery {
    /// Events for each list of watchers that has yet to receive them.
    lists: BTreeMap<ListId, Vec<Arc<Event>>>,
    /// ID of the last watcher of the first list that has received them.
    last_watcher: u64,
}

/// One step of a delivery.
struct Step {
    /// Deliveries until its end.
    budget: usize,
    /// Events put into queues.
    delivered: u64,
    to_wake: Vec<Arc<Watcher>>,
}

impl Collection {
    pub(super) fn new() -> Arc<Collection> {
        Arc::new(Collection { inner: Mutex::default(), next: AtomicU64::new(NONE) })
    }

    /// Adds a watcher. It receives the events after the revision of the state that `root` returns.
    pub(super) fn join(&self, watcher: &Arc<Watcher>, root: impl FnOnce() -> Arc<Root>) -> Arc<Root> {
        let mut inner = self.inner.lock();
        let root = root();
        watcher.accept_after(root.revision.max(watcher.request.from));
        inner.index.insert(watcher);
        root
    }

    /// Removes a watcher, if it is here; returns whether none is left.
    pub(super) fn leave(&self, watcher: &Watcher) -> bool {
        let mut inner = self.inner.lock();
        inner.index.remove(watcher);
        inner.index.is_empty()
    }

    /// Adds a revision with changes of this collection. Returns true if the caller has to call
    /// [`Collection::deliver`].
    pub(super) fn add(&self, revision: Revision) -> bool {
        let mut inner = self.inner.lock();
        if std::mem::replace(&mut inner.last_added, revision) == revision || inner.index.is_empty() {
            return false;
        }
        if inner.pending.is_empty() {
            self.next.store(revision, Ordering::Release);
        }
        inner.pending.push_back(revision);
        !std::mem::replace(&mut inner.is_delivering, true)
    }

    /// Returns the revision up to which every event is in the queues, if changes up to `routed` were added.
    pub(super) fn delivered(&self, routed: Revision) -> Revision {
        routed.min(self.next.load(Ordering::Acquire) - 1)
    }

    /// Delivers some of the pending changes, which are in the history of the state that `root` returns. Returns true if
    /// more are pending: the caller then has to call this again, after other tasks had their turn.
    pub(super) fn deliver(&self, root: impl FnOnce() -> Arc<Root>, context: &DeliveryContext) -> bool {
        let mut step = Step { budget: STEP_DELIVERIES, delivered: 0, to_wake: Vec::new() };
        let mut inner = self.inner.lock();
        // Read under the lock: a state read before it may lack changes that became pending since.
        let root = root();
        while step.budget > 0
            && let Some(revision) = inner.pending.front().copied()
        {
            step.budget -= 1;
            if revision <= root.oldest_revision {
                inner.lose_after(revision - 1, &mut step.to_wake);
                break;
            }
            let mut delivery = match inner.started.take() {
                Some(delivery) => delivery,
                None => Delivery::prepare(&root, revision, &inner.index, &context.memory),
            };
            if !inner.push(revision, &mut delivery, &mut step, context) {
                inner.started = Some(delivery);
                break;
            }
            inner.pending.pop_front();
        }
        self.next.store(inner.pending.front().copied().unwrap_or(NONE), Ordering::Release);
        let is_delivering = !inner.pending.is_empty();
        inner.is_delivering = is_delivering;
        drop(inner);
        context.metrics.watches.events.inc_by(step.delivered);
        step.to_wake.iter().for_each(|watcher| watcher.wake());
        is_delivering
    }

    /// The changes after this revision are lost for all watchers: they have to look for them in the history.
    pub(super) fn lose_after(&self, revision: Revision) {
        let mut to_wake = Vec::new();
        let mut inner = self.inner.lock();
        inner.lose_after(revision, &mut to_wake);
        self.next.store(NONE, Ordering::Release);
        drop(inner);
        to_wake.iter().for_each(|watcher| watcher.wake());
    }
}

impl Inner {
    /// Adds the events of one revision to the queues. Returns false if the budget was used up before.
    fn push(
        &mut self,
        revision: Revision,
        delivery: &mut Delivery,
        step: &mut Step,
        context: &DeliveryContext,
    ) -> bool {
        while let Some(entry) = delivery.lists.first_entry() {
            let events = entry.get();
            let mut closed = Vec::new();
            let after = (Bound::Excluded(delivery.last_watcher), Bound::Unbounded);
            for (id, watcher) in self.index.list(*entry.key()).into_iter().flat_map(|list| list.range(after))
            {
                if step.budget == 0 {
                    break;
                }
                if watcher.filter.get().is_some_and(|is_wanted| !events.iter().any(is_wanted)) {
                    continue;
                }
                step.budget -= 1;
                delivery.last_watcher = *id;
                step.delivered += events.len() as u64;
                let mut events = events.as_slice();
                while sabotage::is(Sabotage::EventsQueuedSingly) && events.len() > 1 {
                    watcher.push(revision, &events[..1], &context.limits);
                    events = &events[1..];
                }
                match watcher.push(revision, events, &context.limits) {
                    PushResult::Queued => {}
                    PushResult::First => step.to_wake.push(watcher.clone()),
                    PushResult::FellBehind => {
                        context.metrics.watches.queues_dropped.with_label_values(&["watcher"]).inc();
                        closed.push(watcher.clone());
                    }
                    PushResult::Closed => closed.push(watcher.clone()),
                }
            }
            closed.iter().for_each(|watcher| self.index.remove(watcher));
            if step.budget == 0 {
                return false;
            }
            delivery.last_watcher = 0;
            entry.remove();
        }
        true
    }

    fn lose_after(&mut self, revision: Revision, to_wake: &mut Vec<Arc<Watcher>>) {
        let lost = std::mem::take(&mut self.index);
        for watcher in lost.into_watchers() {
            watcher.fall_behind(revision);
            to_wake.push(watcher);
        }
        self.pending.clear();
        self.started = None;
    }
}

impl Delivery {
    fn prepare(root: &Root, revision: Revision, index: &Index, memory: &Arc<EventMemory>) -> Delivery {
        let mut lists: BTreeMap<ListId, Vec<Arc<Event>>> = BTreeMap::new();
        let first = root.position_after(revision - 1);
        let changes = (first..).map_while(|index| root.history.get(index));
        for change in changes.take_while(|change| change.revision == revision) {
            let mut event = None;
            index.find(change, |list| {
                let event = event.get_or_insert_with(|| Event::from_change(change, memory));
                lists.entry(list).or_default().push(event.clone());
            });
        }
        Delivery { lists, last_watcher: 0 }
    }
}
