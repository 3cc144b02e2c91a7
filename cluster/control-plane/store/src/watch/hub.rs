//! Passes each change to the collection that it belongs to, and keeps the list of all watchers.
//!
//! The hub follows the published states and never blocks the state machine. Deliveries are made in small steps, between
//! which the other tasks of the runtime have their turn. A collection with more deliveries than one step gets a task
//! of its own until it has caught up.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;

use super::collection::{Collection, DeliveryContext, STEP_DELIVERIES, collection_of};
use super::event::{WatchEnd, WatchRequest};
use super::history_index::HistoryIndex;
use super::memory::EventMemory;
use super::shards::Shards;
use super::watcher::{QueueLimits, Watcher};
use crate::common::locks::MutexGuard;
use crate::common::metrics::{Metrics, WatchMetrics};
use crate::config::Limits;
use crate::error::{Compacted, WatchError};
use crate::object::Revision;
use crate::sabotage::{self, Sabotage};
use crate::state::{Change, Root};

/// Changes that are passed on before other tasks have their turn.
const CHUNK_CHANGES: usize = 256;

/// All watchers of one replica.
pub(crate) struct Hub {
    /// State whose history is being delivered.
    root: ArcSwap<Root>,
    history_index: HistoryIndex,
    /// Every change up to this revision was passed to its collection.
    routed: AtomicU64,
    /// By the hash of their name.
    collections: Shards<Collections>,
    /// By their ID.
    watchers: Shards<Watchers>,
    last_id: AtomicU64,
    /// Set while there is a reason in [`Watchers::isolated`]. Every read request checks it, without a lock.
    is_isolated: AtomicBool,
    delivery: DeliveryContext,
    /// Maximum size of the events of all queues together, in bytes.
    max_bytes: u64,
    /// Size of the events that were left when queues were last dropped.
    bytes_left: AtomicU64,
}

type Collections = HashMap<String, Arc<Collection>>;

#[derive(Default)]
struct Watchers {
    by_id: HashMap<u64, Arc<Watcher>>,
    closed: bool,
    /// Reason for the isolation of this member; `None` if it is not isolated.
    isolated: Option<&'static str>,
}

impl Hub {
    pub(crate) fn new(limits: &Limits, metrics: Arc<Metrics>) -> Arc<Hub> {
        let queue = QueueLimits { events: limits.watch_backlog, bytes: limits.watcher_bytes };
        let memory = EventMemory::new(metrics.watches.bytes.clone());
        Arc::new(Hub {
            root: ArcSwap::default(),
            history_index: HistoryIndex::default(),
            routed: AtomicU64::new(0),
            collections: Shards::default(),
            watchers: Shards::default(),
            last_id: AtomicU64::new(0),
            is_isolated: AtomicBool::new(false),
            delivery: DeliveryContext { limits: queue, memory, metrics },
            max_bytes: limits.watchers_bytes,
            bytes_left: AtomicU64::new(0),
        })
    }

    pub(super) fn metrics(&self) -> &WatchMetrics {
        &self.delivery.metrics.watches
    }

    pub(super) fn memory(&self) -> &Arc<EventMemory> {
        &self.delivery.memory
    }

    /// Returns the newest state whose changes are being delivered.
    pub(super) fn root(&self) -> Arc<Root> {
        self.root.load_full()
    }

    /// Advances `position` in the history of `root`, by at most one revision with matching changes, and passes those to `found`.
    /// Returns the number of changes read, at least one. `position` must be retained, and older than the state.
    pub(crate) fn read_history(
        &self,
        root: &Root,
        request: &WatchRequest,
        position: &mut Revision,
        mut found: impl FnMut(&Change),
    ) -> usize {
        let mut work = 0;
        let skipped = self.history_index.skip(root, request, *position, &mut work);
        if std::mem::replace(position, skipped) < skipped {
            return work.max(1);
        }
        let mut has_found = false;
        for change in (root.position_after(skipped)..).map_while(|index| root.history.get(index)) {
            if change.revision > *position && (has_found || (*position > skipped && work >= CHUNK_CHANGES)) {
                break;
            }
            *position = change.revision;
            work += 1;
            if request.matches(change) {
                found(change);
                has_found = true;
            }
        }
        if *position == skipped {
            *position = root.revision;
        }
        work.max(1)
    }

    /// Registers a watcher that ends when this member is isolated.
    pub(super) fn register(&self, request: WatchRequest) -> Result<Arc<Watcher>, WatchError> {
        let (id, watchers) = self.next_id();
        if let Some(reason) = watchers.isolated {
            return Err(WatchError::NoQuorum { reason: reason.to_owned() });
        }
        Ok(self.add(id, watchers, request, false)?)
    }

    /// Registers a watcher of the local state, which stays open without a quorum.
    pub(super) fn register_local(&self, request: WatchRequest) -> Result<Arc<Watcher>, Compacted> {
        let (id, watchers) = self.next_id();
        self.add(id, watchers, request, true)
    }

    /// Returns the ID of a new watcher, and its shard.
    fn next_id(&self) -> (u64, MutexGuard<'_, Watchers>) {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        (id, self.watchers.lock(id))
    }

    /// Returns the shard of the collection with this name.
    fn collections(&self, name: &str) -> MutexGuard<'_, Collections> {
        self.collections.lock(crc32fast::hash(name.as_bytes()).into())
    }

    fn add(
        &self,
        id: u64,
        mut watchers: MutexGuard<'_, Watchers>,
        mut request: WatchRequest,
        is_local: bool,
    ) -> Result<Arc<Watcher>, Compacted> {
        if sabotage::is(Sabotage::ResumeSkipsOne) && request.from > 0 {
            request.from += 1;
        }
        let root = self.root.load();
        if request.from < root.oldest_revision {
            return Err(root.compacted(request.from));
        }
        let watcher = Arc::new(Watcher::new(id, request, is_local));
        if watchers.closed {
            watcher.end(WatchEnd::Shutdown);
        }
        watchers.by_id.insert(watcher.id, watcher.clone());
        self.metrics().open.inc();
        Ok(watcher)
    }

    /// Starts the delivery of new events to a watcher. It has to read those up to the revision of the returned state
    /// from the history.
    pub(super) fn join(&self, watcher: &Arc<Watcher>) -> (Arc<Collection>, Arc<Root>) {
        let name = collection_of(&watcher.request.prefix);
        // Held until the watcher is in the collection, which is otherwise removed with its last watcher.
        let mut collections = self.collections(name);
        let collection = match collections.get(name) {
            Some(collection) => collection.clone(),
            None => collections.entry(name.to_owned()).or_insert(Collection::new()).clone(),
        };
        let root = collection.join(watcher, || self.root());
        (collection, root)
    }

    /// Removes a watcher, in logarithmic time.
    pub(super) fn unregister(&self, watcher: &Watcher) {
        self.watchers.lock(watcher.id).by_id.remove(&watcher.id);
        self.metrics().open.dec();
        let name = collection_of(&watcher.request.prefix);
        let mut collections = self.collections(name);
        if collections.get(name).is_some_and(|collection| collection.leave(watcher)) {
            collections.remove(name);
        }
    }

    /// Returns the revision up to which every event of the collection is in the queues.
    pub(super) fn delivered(&self, collection: &Collection) -> Revision {
        let routed = self.routed.load(Ordering::Acquire);
        collection.delivered(routed) + u64::from(sabotage::is(Sabotage::BookmarkTooEarly))
    }

    /// Starts with this state: its history is not delivered to queues.
    pub(crate) fn skip_to(&self, root: &Arc<Root>) {
        self.root.store(root.clone());
        self.routed.store(root.revision, Ordering::Release);
    }

    /// Delivers the changes that are new in `root`, or starts tasks that do.
    pub(crate) async fn dispatch(self: &Arc<Self>, root: &Arc<Root>) {
        let Some(mut next) = self.set_root(root) else { return };
        let mut collections = Vec::new();
        loop {
            next = self.route(root, next, &mut collections);
            if next >= root.history.len() {
                break;
            }
            tokio::task::yield_now().await;
        }
        for collection in collections {
            if self.deliver(&collection) {
                let hub = self.clone();
                tokio::spawn(async move {
                    tokio::task::yield_now().await;
                    while hub.deliver(&collection) {
                        tokio::task::yield_now().await;
                    }
                });
            }
        }
    }

    /// Sets the state to deliver; returns the index of the first new change in its history, or `None` if the state is
    /// older than the current one.
    pub(super) fn set_root(&self, root: &Arc<Root>) -> Option<usize> {
        let routed = self.routed.load(Ordering::Acquire);
        if root.revision < routed {
            return None;
        }
        self.root.store(root.clone());
        if root.oldest_revision > routed {
            // The history does not reach back to the last change that was passed on.
            let mut collections = Vec::new();
            self.collections.each().for_each(|shard| collections.extend(shard.values().cloned()));
            collections.iter().for_each(|collection| collection.lose_after(routed));
            self.routed.store(root.oldest_revision, Ordering::Release);
        }
        Some(root.position_after(self.routed.load(Ordering::Acquire)))
    }

    /// Passes some changes to their collections, from index `first` of the history on. Adds the collections that have
    /// to be delivered now; returns the index of the next change.
    pub(super) fn route(&self, root: &Root, first: usize, to_deliver: &mut Vec<Arc<Collection>>) -> usize {
        let mut next = first;
        let mut revision = self.routed.load(Ordering::Acquire);
        // A watcher that joins after a lookup reads these changes from the history: the state is set already.
        let all = self.collections("").get("").cloned();
        while let Some(change) = root.history.get(next) {
            if next - first >= CHUNK_CHANGES && change.revision > revision {
                break;
            }
            revision = change.revision;
            next += 1;
            let name = collection_of(&change.object.key);
            let own = self.collections(name).get(name).filter(|_| !name.is_empty()).cloned();
            for collection in own.iter().chain(&all) {
                if collection.add(revision) {
                    to_deliver.push(collection.clone());
                }
            }
        }
        if next >= root.history.len() {
            revision = root.revision;
        }
        self.routed.store(revision, Ordering::Release);
        next
    }

    /// Makes one step of a delivery; returns whether there are more.
    pub(super) fn deliver(&self, collection: &Collection) -> bool {
        let has_more = collection.deliver(|| self.root(), &self.delivery);
        let bytes = self.memory().bytes();
        if bytes <= self.max_bytes {
            self.bytes_left.store(0, Ordering::Relaxed);
        } else if bytes > self.bytes_left.load(Ordering::Relaxed) + self.max_bytes / 8 {
            self.drop_longest_queues();
        }
        has_more
    }

    /// Drops the largest queues until the remaining events take half of the allowed memory.
    fn drop_longest_queues(&self) {
        let mut watchers = Vec::new();
        self.watchers.each().for_each(|shard| watchers.extend(shard.by_id.values().cloned()));
        let mut queues: Vec<(u64, Arc<Watcher>)> =
            watchers.into_iter().map(|watcher| (watcher.queued_bytes(), watcher)).collect();
        queues.sort_by_key(|(bytes, watcher)| (std::cmp::Reverse(*bytes), watcher.id));
        for (_, watcher) in queues.iter().take_while(|(bytes, _)| *bytes > 0) {
            if self.memory().bytes() <= self.max_bytes / 2 {
                break;
            }
            watcher.drop_queue();
            self.metrics().queues_dropped.with_label_values(&["server"]).inc();
        }
        self.bytes_left.store(self.memory().bytes(), Ordering::Relaxed);
    }

    /// Skips the next change without delivering it; returns false if there is none yet.
    #[cfg(debug_assertions)]
    pub(crate) fn skip_change(&self, root: &Root) -> bool {
        let skipped = root.history.get(root.position_after(self.routed.load(Ordering::Acquire)));
        if let Some(change) = skipped {
            self.routed.store(change.revision, Ordering::Release);
        }
        skipped.is_some()
    }

    /// While there is a `reason`: ends all watches except those of the local state, and refuses new ones.
    pub(crate) async fn isolate(&self, reason: Option<&'static str>) {
        for watchers in self.set_isolated(reason).chunks(STEP_DELIVERIES) {
            watchers.iter().for_each(|watcher| watcher.end(WatchEnd::NoQuorum));
            tokio::task::yield_now().await;
        }
    }

    /// Returns the watchers that have to end.
    fn set_isolated(&self, reason: Option<&'static str>) -> Vec<Arc<Watcher>> {
        let mut to_end = Vec::new();
        if self.isolated() == reason || sabotage::is(Sabotage::WatchSilent) {
            return to_end;
        }
        for mut shard in self.watchers.each() {
            shard.isolated = reason;
            to_end.extend(
                shard.by_id.values().filter(|watcher| reason.is_some() && !watcher.is_local).cloned(),
            );
        }
        self.is_isolated.store(reason.is_some(), Ordering::Release);
        to_end
    }

    /// Returns why this member is isolated; `None` if it is not.
    pub(crate) fn isolated(&self) -> Option<&'static str> {
        if !self.is_isolated.load(Ordering::Acquire) {
            return None;
        }
        self.watchers.lock(0).isolated
    }

    /// Ends every watch.
    pub(crate) fn close(&self) {
        for mut shard in self.watchers.each() {
            shard.closed = true;
            shard.by_id.values().for_each(|watcher| watcher.end(WatchEnd::Shutdown));
        }
    }
}
