//! One watcher: its request, and its bounded queue.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};

use super::event::{Event, WatchEnd, WatchRequest};
use crate::common::locks::Mutex;
use crate::object::Revision;
use crate::sabotage::{self, Sabotage};

/// Maximum size of one watcher's queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueueLimits {
    pub events: usize,
    pub bytes: u64,
}

type Filter = Box<dyn Fn(&Arc<Event>) -> bool + Send + Sync>;

/// The hub's view of a watcher.
pub(super) struct Watcher {
    pub id: u64,
    pub request: WatchRequest,
    /// The watcher follows the local state and stays open without a quorum.
    pub is_local: bool,
    /// A revision is queued only if this accepts one of its events.
    pub filter: OnceLock<Filter>,
    queue: Mutex<Queue>,
}

/// Events for the client, one revision after the other: all events of a revision are added at once.
#[derive(Default)]
struct Queue {
    events: VecDeque<Arc<Event>>,
    bytes: u64,
    /// Events up to this revision are read from the history and not queued.
    after: Revision,
    /// Set when the queue was dropped: events after this revision have to be read from the history.
    behind: Option<Revision>,
    end: Option<WatchEnd>,
    waker: Option<Waker>,
}

/// Result of adding events to a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PushResult {
    /// The watcher does not need to be woken: it has other events to read, or has read these from the history.
    Queued,
    /// The queue was empty: the watcher must be woken.
    First,
    /// The queue was full and is dropped: the watcher must be removed from the index. It was woken for the first event.
    FellBehind,
    /// The watcher accepts no events: it must be removed from the index.
    Closed,
}

/// Items taken from a queue.
pub(super) enum Taken {
    /// All events of the next revision.
    Events,
    /// The queue was dropped: events after this revision have to be read from the history.
    Behind(Revision),
    End(WatchEnd),
}

impl Watcher {
    pub(super) fn new(id: u64, request: WatchRequest, is_local: bool) -> Self {
        Watcher { id, request, is_local, filter: OnceLock::new(), queue: Mutex::default() }
    }

    /// Accepts events after this revision.
    pub(super) fn accept_after(&self, revision: Revision) {
        let mut queue = self.queue.lock();
        queue.after = revision;
        queue.behind = None;
    }

    /// Adds all events of a revision. An empty queue accepts them whatever their size.
    pub(super) fn push(&self, revision: Revision, events: &[Arc<Event>], limits: &QueueLimits) -> PushResult {
        let mut queue = self.queue.lock();
        if queue.end.is_some() || queue.behind.is_some() {
            return PushResult::Closed;
        }
        if revision <= queue.after {
            return PushResult::Queued;
        }
        let was_empty = queue.events.is_empty();
        let bytes: u64 = events.iter().map(|event| event.bytes()).sum();
        let is_full = queue.events.len() + events.len() > limits.events || queue.bytes + bytes > limits.bytes;
        if is_full && !was_empty {
            queue.drop_events(revision - 1);
            return PushResult::FellBehind;
        }
        queue.bytes += bytes;
        if sabotage::is(Sabotage::WatchDuplicate) && revision.is_multiple_of(32) {
            queue.events.extend(events.first().cloned());
        }
        queue.events.extend(events.iter().cloned());
        let last = queue.events.len() - 1;
        if sabotage::is(Sabotage::WatchOutOfOrder) && last > 0 {
            queue.events.swap(last - 1, last);
        }
        if was_empty { PushResult::First } else { PushResult::Queued }
    }

    /// Returns the size of the queued events in bytes.
    pub(super) fn queued_bytes(&self) -> u64 {
        self.queue.lock().bytes
    }

    /// Drops a queue that is not empty, to free memory. The watcher continues from the history.
    pub(super) fn drop_queue(&self) {
        let mut queue = self.queue.lock();
        if !queue.events.is_empty() {
            queue.drop_events(Revision::MAX);
        }
    }

    /// Makes the watcher continue from the history, after this revision or that of the last event it has read.
    pub(super) fn fall_behind(&self, revision: Revision) {
        self.queue.lock().drop_events(revision);
    }

    pub(super) fn wake(&self) {
        let waker = self.queue.lock().waker.take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Ends the watch after the queued events.
    pub(super) fn end(&self, end: WatchEnd) {
        self.queue.lock().end.get_or_insert(end);
        self.wake();
    }

    /// Moves the events of the next revision to `events`.
    pub(super) fn take(&self, events: &mut VecDeque<Arc<Event>>, context: &Context<'_>) -> Poll<Taken> {
        let mut queue = self.queue.lock();
        if let Some(revision) = queue.behind {
            return Poll::Ready(Taken::Behind(revision));
        }
        let Some(revision) = queue.events.front().map(|event| event.revision) else {
            if let Some(end) = queue.end {
                return Poll::Ready(Taken::End(end));
            }
            match &mut queue.waker {
                Some(waker) => waker.clone_from(context.waker()),
                none => *none = Some(context.waker().clone()),
            }
            return Poll::Pending;
        };
        while let Some(event) = queue.events.pop_front_if(|event| event.revision == revision) {
            queue.bytes = queue.bytes.saturating_sub(event.bytes());
            events.push_back(event);
        }
        if queue.events.is_empty() {
            // A long queue is rare: do not keep its memory.
            queue.events.shrink_to(QUEUE_CAPACITY);
        }
        Poll::Ready(Taken::Events)
    }
}

/// Capacity that an empty queue keeps, in events.
const QUEUE_CAPACITY: usize = 16;

impl Queue {
    /// Drops all events; those and the ones after `revision` have to be read from the history.
    fn drop_events(&mut self, revision: Revision) {
        let read = self.events.front().map_or(revision, |event| event.revision - 1);
        self.behind.get_or_insert(read.min(revision).max(self.after));
        self.events = VecDeque::new();
        self.bytes = 0;
    }
}
