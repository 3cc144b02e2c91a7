//! Stream of events and progress notices that the client of a watch polls.
//!
//! A watch first reads the history. When it has caught up, it joins its collection and reads its queue. If the queue is
//! dropped because the client is slow, the watch continues from the history, which it does not keep alive.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep};

use super::collection::Collection;
use super::event::{Event, WatchEnd, WatchItem, WatchRequest};
use super::hub::Hub;
use super::watcher::{Taken, Watcher};
use crate::error::{Compacted, WatchError};
use crate::object::Revision;
use crate::sabotage::{self, Sabotage, invariant};
use crate::state::Root;

/// Changes of the history examined before the task yields.
const HISTORY_BUDGET: usize = 1024;

/// The events of one watch. Ends after the first error.
pub struct WatchStream {
    hub: Arc<Hub>,
    watcher: Arc<Watcher>,
    /// Events that are next. Contains all events of a revision, or none.
    ready: VecDeque<Arc<Event>>,
    /// Revision up to which the history was read.
    position: Revision,
    /// Source of the events after that; `None` while there is more history to read.
    live: Option<Live>,
    /// Revision of the last event delivered.
    delivered: Revision,
    /// Revision of the last progress notice.
    announced: Revision,
    /// See [`WatchStream::drained_revision`].
    drained: Revision,
    progress: ProgressNotices,
    done: bool,
}

/// Collection that adds new events to the watcher's queue.
struct Live {
    collection: Arc<Collection>,
    /// Events up to this revision were read from the history.
    since: Revision,
}

impl WatchStream {
    /// Starts a watch that ends when this member is isolated.
    pub(crate) fn start(
        hub: &Arc<Hub>,
        request: WatchRequest,
        progress: Duration,
    ) -> Result<WatchStream, WatchError> {
        Ok(WatchStream::new(hub, hub.register(request)?, progress))
    }

    /// Starts a watch of the local state, which stays open without a quorum.
    pub(crate) fn start_local(
        hub: &Arc<Hub>,
        request: WatchRequest,
        progress: Duration,
    ) -> Result<WatchStream, Compacted> {
        Ok(WatchStream::new(hub, hub.register_local(request)?, progress))
    }

    fn new(hub: &Arc<Hub>, watcher: Arc<Watcher>, progress: Duration) -> Self {
        WatchStream {
            hub: hub.clone(),
            position: watcher.request.from,
            watcher,
            ready: VecDeque::new(),
            live: None,
            delivered: 0,
            announced: 0,
            drained: 0,
            progress: ProgressNotices { interval: Some(progress), timer: None, caught_up: false },
            done: false,
        }
    }

    /// Sets the interval of progress notices while there are no events; `None`: only the first one is delivered.
    pub fn set_progress_interval(&mut self, interval: Option<Duration>) {
        self.progress.interval = interval;
        self.progress.timer = None;
    }

    /// Spares the watch the wake-ups for new revisions of which it wants no event. It may still get unwanted events, as from the
    /// history. `is_wanted` runs during the delivery to all watchers, and must be quick. Only the first call has an effect.
    pub fn wake_only_for(&self, is_wanted: impl Fn(&Arc<Event>) -> bool + Send + Sync + 'static) {
        self.watcher.filter.get_or_init(|| Box::new(is_wanted));
    }

    /// Returns whether the next event has the same revision as the last one delivered. It is available at once. A
    /// client that resumes from this revision would miss it.
    #[must_use]
    pub fn is_within_revision(&self) -> bool {
        self.ready.front().is_some_and(|next| next.revision == self.delivered)
    }

    /// Returns the revision up to which every event had been delivered when a poll last found none. A reader of two watches
    /// orders their events by it.
    #[must_use]
    pub fn drained_revision(&self) -> Revision {
        self.drained
    }

    /// Delivers the events of the start revision again, except the first: for a client that may have received only
    /// some of them before its connection broke. Does nothing if that revision has only one matching event.
    pub fn repeat_start_revision(&mut self) {
        let root = self.hub.root();
        let from = self.watcher.request.from;
        if from <= root.oldest_revision || !self.ready.is_empty() {
            return;
        }
        let first = root.position_after(from - 1);
        let changes = (first..).map_while(|index| root.history.get(index));
        let matching = changes
            .take_while(|change| change.revision == from)
            .filter(|change| self.watcher.request.matches(change));
        self.ready.extend(matching.skip(1).map(|change| Event::from_change(change, self.hub.memory())));
    }

    /// Reads the history up to the next matching event, or joins the collection at its end.
    fn poll_history(&mut self, context: &Context<'_>) -> Poll<Result<(), WatchEnd>> {
        if !self.read(&self.hub.root(), Some(HISTORY_BUDGET))? {
            if !self.ready.is_empty() {
                return Poll::Ready(Ok(()));
            }
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(self.join())
    }

    fn join(&mut self) -> Result<(), WatchEnd> {
        let (collection, root) = self.hub.join(&self.watcher);
        // These changes were made since: few.
        self.read(&root, None)?;
        self.live = Some(Live { collection, since: root.revision });
        Ok(())
    }

    /// Queues new events from now on, for a watch from a recent revision that will not be polled for long. It then
    /// survives the end of the history, as long as its own events fit into its queue.
    pub fn start_queueing(&mut self) {
        if self.live.is_none() {
            // The next poll finds the same error.
            let _ = self.join();
        }
    }

    /// Reads the history of a state, up to the next matching event or the end of the budget, if there is one. Returns
    /// whether the end of the history was reached.
    fn read(&mut self, root: &Root, budget: Option<usize>) -> Result<bool, WatchEnd> {
        if self.position < root.oldest_revision {
            return Err(WatchEnd::Compacted);
        }
        let mut work = 0;
        while self.position < root.revision {
            if budget.is_some_and(|budget| work >= budget || !self.ready.is_empty()) {
                return Ok(false);
            }
            work += self.hub.read_history(root, &self.watcher.request, &mut self.position, |change| {
                self.ready.push_back(Event::from_change(change, self.hub.memory()));
            });
        }
        Ok(true)
    }

    /// Moves the next events to `ready`; returns a progress notice if there are none and one is due.
    fn poll_next_revision(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Revision>, WatchEnd>> {
        let Some(live) = &self.live else {
            return self.poll_history(context).map_ok(|()| None);
        };
        // Read before the queue: if the queue is empty afterwards, everything up to this revision was delivered.
        let revision = self.hub.delivered(&live.collection).max(live.since).max(self.delivered);
        match self.watcher.take(&mut self.ready, context) {
            Poll::Ready(Taken::Events) => Poll::Ready(Ok(None)),
            Poll::Ready(Taken::End(end)) => Poll::Ready(Err(end)),
            Poll::Ready(Taken::Behind(position)) => {
                self.position = position + u64::from(sabotage::is(Sabotage::SlowWatchSkipsOne));
                self.live = None;
                Poll::Ready(Ok(None))
            }
            Poll::Pending => {
                self.drained = self.drained.max(revision);
                ready!(self.progress.poll(revision >= self.watcher.request.from, context));
                Poll::Ready(Ok(Some(revision)))
            }
        }
    }

    fn end(&mut self, end: WatchEnd) -> Poll<Option<Result<WatchItem, WatchEnd>>> {
        self.done = true;
        let reason = match end {
            WatchEnd::Compacted => {
                self.hub.metrics().lagged.inc();
                "compacted"
            }
            WatchEnd::NoQuorum => "no_quorum",
            WatchEnd::Shutdown => "shutdown",
        };
        self.hub.metrics().ended.with_label_values(&[reason]).inc();
        Poll::Ready(Some(Err(end)))
    }
}

impl futures::Stream for WatchStream {
    type Item = Result<WatchItem, WatchEnd>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.done {
            return Poll::Ready(None);
        }
        loop {
            if sabotage::is(Sabotage::WatchTransactionSplit) && this.is_within_revision() {
                let revision = std::mem::take(&mut this.delivered);
                return Poll::Ready(Some(Ok(WatchItem::Progress(revision))));
            }
            if let Some(event) = this.ready.pop_front() {
                let from = this.watcher.request.from;
                let delivered = this.delivered;
                let announced = this.announced;
                invariant!(
                    event.revision >= from.max(delivered) && event.revision > announced,
                    "event {} of a watch from {from} follows event {delivered} and progress {announced}",
                    event.revision
                );
                this.delivered = event.revision;
                return Poll::Ready(Some(Ok(WatchItem::Event(event))));
            }
            match ready!(this.poll_next_revision(context)) {
                Ok(None) => {}
                Ok(Some(revision)) => {
                    this.announced = this.announced.max(revision);
                    return Poll::Ready(Some(Ok(WatchItem::Progress(revision))));
                }
                Err(end) => return this.end(end),
            }
        }
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.hub.unregister(&self.watcher);
    }
}

/// Decides when a progress notice is due: at once after catching up, then at each interval.
struct ProgressNotices {
    interval: Option<Duration>,
    /// Created when it is first needed.
    timer: Option<Pin<Box<Sleep>>>,
    caught_up: bool,
}

impl ProgressNotices {
    /// Returns when a notice is due. `reached`: the start revision of the watch exists.
    fn poll(&mut self, reached: bool, context: &mut Context<'_>) -> Poll<()> {
        if reached && !self.caught_up {
            self.caught_up = true;
            self.timer = None;
            return Poll::Ready(());
        }
        let Some(interval) = self.interval else { return Poll::Pending };
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(interval)));
        while timer.as_mut().poll(context).is_ready() {
            timer.as_mut().reset(Instant::now() + interval);
            if reached {
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }
}
