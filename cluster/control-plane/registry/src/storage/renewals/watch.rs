//! Merges the writes of Leases and their renewals into one watch, in the order of revisions.
//!
//! A record causes a `MODIFIED` event for each renewed Lease, all with one revision. A watch that resumes from this revision gets them
//! again, except the first. So a list that would have this revision first advances the store by an empty write, for which it waits at
//! most 0.5 s.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::StreamExt;
use store::{EventKind, Revision, WatchEnd, WatchError, WatchRequest};
use tokio::task::JoinSet;

use super::marked::Marked;
use super::record::{RECORD_KEY, renew};
use super::recorder::{Renewals, Selects};
use crate::storage::item::{Event, WatchItem};
use crate::storage::object::Object;

/// Adds renewals to a watch of stored Leases, and causes records while it exists.
pub(crate) struct RenewalWatch {
    renewals: Arc<Renewals>,
    prefix: String,
    from: Revision,
    records: store::WatchStream,
    /// The next item of each of the two streams, if it was taken.
    next_record: Option<Revision>,
    next_stored: Option<store::WatchItem>,
    /// Leases of the current record that have yet to be delivered.
    renewed: VecDeque<Object>,
    /// Ends its task when it is dropped.
    _demand: JoinSet<()>,
}

impl RenewalWatch {
    pub(crate) fn start(
        renewals: Arc<Renewals>,
        request: &WatchRequest,
        selects: Box<Selects<'static>>,
    ) -> Result<Self, WatchError> {
        let from = request.from;
        let mut records =
            renewals.raw.watch(WatchRequest { prefix: RECORD_KEY.to_owned(), from, field: None })?;
        records.set_progress_interval(None);
        let mut demand = JoinSet::new();
        demand.spawn(renewals.clone().keep_fresh(request.prefix.clone(), selects));
        Ok(Self {
            renewals,
            prefix: request.prefix.clone(),
            from,
            records,
            next_record: None,
            next_stored: None,
            renewed: VecDeque::new(),
            _demand: demand,
        })
    }

    pub(crate) fn is_within_revision(&self) -> bool {
        !self.renewed.is_empty()
    }

    pub(crate) fn start_queueing(&mut self) {
        self.records.start_queueing();
    }

    /// See [`store::WatchStream::repeat_start_revision`].
    pub(crate) fn repeat_start_revision(&mut self) {
        // A revision that does not exist yet has no events, and the streams report one that is compacted.
        self.renewed = self.renewed_at(self.from).unwrap_or_default();
        self.renewed.pop_front();
    }

    /// Returns the next item. `stored` is the watch of the stored Leases.
    pub(crate) fn poll(
        &mut self,
        stored: &mut store::WatchStream,
        context: &mut Context<'_>,
    ) -> Poll<Result<WatchItem, WatchEnd>> {
        loop {
            if let Some(lease) = self.renewed.pop_front() {
                // Watches need the previous object only for its labels and fields, which a renewal keeps.
                return Poll::Ready(Ok(WatchItem::Event(Event::unshared(
                    EventKind::Put,
                    lease.clone(),
                    lease,
                ))));
            }
            if self.next_stored.is_none() {
                self.next_stored = take(stored, context)?;
            }
            while self.next_record.is_none()
                && let Some(item) = take(&mut self.records, context)?
            {
                self.next_record = matches!(item, store::WatchItem::Event(_)).then(|| revision_of(&item));
            }
            if let Some(item) = ready!(self.advance(stored.drained_revision(), context))? {
                return Poll::Ready(Ok(item));
            }
        }
    }

    /// Consumes the earlier one of the two next items, once the other stream cannot have one before it.
    fn advance(
        &mut self,
        drained: Revision,
        context: &Context<'_>,
    ) -> Poll<Result<Option<WatchItem>, WatchEnd>> {
        let stored_until = self.next_stored.as_ref().map_or(drained, revision_of);
        if let Some(revision) = self.next_record.take_if(|revision| *revision <= stored_until) {
            self.renewed = self.renewed_at(revision)?;
            return Poll::Ready(Ok(None));
        }
        let records_until = self.next_record.unwrap_or(self.records.drained_revision());
        if let Some(item) = self.next_stored.take_if(|item| revision_of(item) <= records_until) {
            return Poll::Ready(self.serve(item).map(Some));
        }
        if self.next_record.is_some() || self.next_stored.is_some() {
            // The store is delivering this revision. It does not wake a stream for which it has no event.
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Returns the Leases that were renewed at a revision.
    fn renewed_at(&self, revision: Revision) -> Result<VecDeque<Object>, WatchEnd> {
        let view = self.renewals.raw.view_at(revision).map_err(|_| WatchEnd::Compacted)?;
        let record = self.renewals.record(&view);
        if record.revision != revision {
            return Ok(VecDeque::new());
        }
        let served = self.renewals.leases(&view, &self.prefix).map(|lease| record.serve(lease));
        Ok(served.filter(|lease| lease.revision == revision).collect())
    }

    /// A Lease that is deleted, or that leaves a selection, is sent as it was served last.
    fn serve(&self, item: store::WatchItem) -> Result<WatchItem, WatchEnd> {
        let item = WatchItem::new(item, &self.renewals.vault);
        let WatchItem::Event(event) = &item else { return Ok(item) };
        let Some(previous) = event.previous.as_ref().filter(|lease| Marked::of(lease).is_some()) else {
            return Ok(item);
        };
        let view = self.renewals.raw.view_at(event.revision).map_err(|_| WatchEnd::Compacted)?;
        let renewal = self.renewals.record(&view).renewal(previous);
        let Some(last) = renewal.and_then(|(time, _)| renew(previous, time, event.revision)) else {
            return Ok(item);
        };
        let object = if event.kind == EventKind::Delete { last.clone() } else { event.object.clone() };
        Ok(WatchItem::Event(Event::unshared(event.kind, object, last)))
    }
}

/// Returns the next item of a stream, if it has one at once.
fn take(
    stream: &mut store::WatchStream,
    context: &mut Context<'_>,
) -> Result<Option<store::WatchItem>, WatchEnd> {
    match stream.poll_next_unpin(context) {
        Poll::Ready(item) => item.unwrap_or(Err(WatchEnd::Shutdown)).map(Some),
        Poll::Pending => Ok(None),
    }
}

fn revision_of(item: &store::WatchItem) -> Revision {
    match item {
        store::WatchItem::Event(event) => event.revision,
        store::WatchItem::Progress(revision) => *revision,
    }
}
