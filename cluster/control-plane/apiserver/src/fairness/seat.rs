//! Seats of a request, and their metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::flow::{ActiveRequest, Flow};
use super::queues::Ticket;
use super::time::{Clock, Nanos};
use super::work::WorkEstimate;
use crate::request::RequestInfo;

/// Maximum time for which a list that is sent to a slow client keeps its seats: waiting for the client costs nothing,
/// and only few lists run concurrently.
const MAX_LIST_SEAT_TIME: Duration = Duration::from_secs(1);

/// Number of executing and queued requests.
pub(super) struct Counts {
    pub clock: Clock,
    pub executing: Count,
    pub queued: Count,
}

/// Number of requests by kind.
#[derive(Default)]
pub(super) struct Count {
    reads: AtomicUsize,
    writes: AtomicUsize,
}

impl Counts {
    pub(super) fn new() -> Self {
        Self { clock: Clock::start(), executing: Count::default(), queued: Count::default() }
    }
}

impl Count {
    /// Returns the number of (reads, writes).
    pub(super) fn current(&self) -> (usize, usize) {
        (self.reads.load(Ordering::Relaxed), self.writes.load(Ordering::Relaxed))
    }

    fn add(&self, write: bool) {
        self.of(write).fetch_add(1, Ordering::Relaxed);
    }

    fn remove(&self, write: bool) {
        self.of(write).fetch_sub(1, Ordering::Relaxed);
    }

    fn of(&self, write: bool) -> &AtomicUsize {
        if write { &self.writes } else { &self.reads }
    }
}

/// A request's seats, or its position in a queue. Released when dropped.
pub(crate) struct Seat {
    counts: Arc<Counts>,
    flow: Arc<Flow>,
    ticket: Option<Ticket>,
    seats: i64,
    write: bool,
    watch: bool,
    arrived: Nanos,
    state: State,
}

#[derive(Clone, Copy)]
enum State {
    /// Counted neither as waiting nor as executing yet.
    New,
    Waiting,
    /// With the start time.
    Running(Nanos),
}

impl Seat {
    pub(super) fn new(
        counts: Arc<Counts>,
        flow: Arc<Flow>,
        info: &RequestInfo,
        ticket: Ticket,
        work: WorkEstimate,
        arrived: Nanos,
    ) -> Self {
        let write = info.is_write();
        let watch = info.verb == "watch";
        flow.metrics.estimated_seats.observe(f64::from(work.seats()));
        let seats = i64::from(work.seats());
        Self { counts, flow, ticket: Some(ticket), seats, write, watch, arrived, state: State::New }
    }

    pub(super) fn queued(&mut self, length: usize) {
        let metrics = &self.flow.metrics;
        metrics.inqueue.inc();
        metrics.inqueue_seats.add(self.seats);
        metrics.queue_length.observe(length as f64);
        self.counts.queued.add(self.write);
        self.state = State::Waiting;
    }

    pub(super) fn begin(&mut self, now: Nanos) {
        self.leave_queue_metrics();
        let metrics = &self.flow.metrics;
        metrics.wait_dispatched.observe(seconds(now.saturating_sub(self.arrived)));
        metrics.dispatched.inc();
        metrics.executing.inc();
        metrics.executing_seats.add(self.seats);
        self.counts.executing.add(self.write);
        self.state = State::Running(now);
    }

    fn leave_queue_metrics(&self) {
        if let State::Waiting = self.state {
            self.flow.metrics.inqueue.dec();
            self.flow.metrics.inqueue_seats.sub(self.seats);
            self.counts.queued.remove(self.write);
        }
    }

    /// Keeps the seats until a response that is generated while it is sent has been sent, but no longer than
    /// `MAX_LIST_SEAT_TIME`.
    pub(crate) fn hold_until_sent(self, body: crate::ApiBody) -> crate::ApiBody {
        if !body.is_stream() {
            return body;
        }
        let sent = tokio_util::sync::CancellationToken::new();
        let body = body.keep(sent.clone().drop_guard());
        tokio::spawn(async move {
            // Sent or timed out: the seats are released in both cases.
            let _ = tokio::time::timeout(MAX_LIST_SEAT_TIME, sent.cancelled()).await;
            drop(self);
        });
        body
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let now = self.counts.clock.now();
        let metrics = &self.flow.metrics;
        match self.state {
            State::New => {}
            State::Waiting => {
                self.leave_queue_metrics();
                metrics.wait_rejected.observe(seconds(now.saturating_sub(self.arrived)));
            }
            State::Running(since) => {
                metrics.executing.dec();
                metrics.executing_seats.sub(self.seats);
                let histogram = if self.watch { &metrics.watch } else { &metrics.regular };
                histogram.observe(seconds(now.saturating_sub(since)));
                self.counts.executing.remove(self.write);
            }
        }
        let Some(ticket) = self.ticket.take() else { return };
        let mut set = self.flow.level.set.lock();
        set.remove_request(now, ticket, ActiveRequest::begin);
        let next = set.next_release();
        drop(set);
        self.flow.level.schedule_release(next);
    }
}

fn seconds(time: Nanos) -> f64 {
    time as f64 / 1e9
}
