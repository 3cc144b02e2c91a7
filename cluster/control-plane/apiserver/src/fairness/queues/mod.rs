//! Seats and queues of one priority level: executing requests, waiting requests, dispatch. Pure: time is an argument,
//! and dispatched requests are reported to the caller.
//!
//! Fair queuing by virtual time (Kubernetes' "fair queuing for server requests"): `r` is the work done since the
//! start per busy queue, in seats x nanoseconds. `next_r` of a queue is the value of `r` at which its next request
//! would start if all queues were served evenly. A free seat goes to the queue whose oldest request would finish
//! first. The real duration of a request is only known at its end; `next_r` is corrected then.
//!
//! A flow that already has seats gets another one only while more seats stay free than it has requests. So a flow
//! with few requests finds a free seat at once, even during a flood.
//!
//! Heavy requests (lists of many bytes) are queued fairly among themselves, too. Their concurrency is limited, and
//! one that waits for this limit does not delay other requests.
//!
//! A queue exists only while it has waiting or executing requests: an idle one has no state to keep.

mod steps;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use super::demand::{Integrator, Period};
use super::objects::Queuing;
use super::time::Nanos;
use super::work::WorkEstimate;

/// Seats x nanoseconds.
type SeatTime = i128;

/// Behavior of a level when no seat is free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LimitPolicy {
    /// Requests always execute.
    Exempt,
    /// Requests are rejected.
    Reject,
    /// Requests are queued.
    Queue(Queuing),
}

/// Reason for an immediate rejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    NoSeat,
    QueueFull,
}

/// Identifies a request in its level; passed to [`QueueSet::remove_request`] at its end.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Ticket(usize);

/// A waiting or executing request. `T` is the caller's data about it.
#[derive(Debug)]
pub(super) struct TrackedRequest<T> {
    pub data: T,
    pub work: WorkEstimate,
    pub arrived: Nanos,
    /// `None` while the request waits.
    pub started: Option<Nanos>,
    pub queue: Option<u32>,
    flow: u64,
    arrived_r: SeatTime,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    waiting: VecDeque<usize>,
    waiting_work: SeatTime,
    waiting_seats: u32,
    executing: usize,
    /// Seats of executing requests, lingering ones included.
    seats: u32,
    next_r: SeatTime,
}

impl Queue {
    fn is_busy(&self) -> bool {
        !self.waiting.is_empty() || self.executing > 0
    }
}

/// Seats of one request, with its queue and flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct HeldSeats {
    queue: Option<u32>,
    seats: u32,
    flow: u64,
}

/// Counters since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub dispatched: u64,
    pub rejected: u64,
    /// Rejected because of the maximum waiting time.
    pub timed_out: u64,
    /// Rejected requests that left their queue, timeouts included.
    pub cancelled: u64,
}

/// Seats and queues of one priority level.
#[derive(Debug)]
pub(super) struct QueueSet<T> {
    limit_policy: LimitPolicy,
    limit: usize,
    requests: Vec<Option<TrackedRequest<T>>>,
    free: Vec<usize>,
    queues: BTreeMap<u32, Queue>,
    /// Number of requests with seats, by flow.
    seated_by_flow: BTreeMap<u64, usize>,
    /// Queue that was served last. If several queues are equal, those after it come first.
    last_served: u32,
    /// Number of queue selections: varies which queue of a hand is considered first.
    selections: usize,
    r: SeatTime,
    now: Nanos,
    busy: usize,
    waiting: usize,
    executing: usize,
    seats_waiting: usize,
    seats_in_use: usize,
    /// Number of executing heavy requests.
    heavy: usize,
    /// Lingering seats of finished requests, by release time.
    lingering: BinaryHeap<Reverse<(Nanos, HeldSeats)>>,
    demand: Integrator,
    totals: Totals,
}

impl<T> QueueSet<T> {
    pub(super) fn new(limit_policy: LimitPolicy, limit: usize, now: Nanos) -> Self {
        Self {
            limit_policy,
            limit,
            requests: Vec::new(),
            free: Vec::new(),
            queues: BTreeMap::new(),
            seated_by_flow: BTreeMap::new(),
            last_served: 0,
            selections: 0,
            r: 0,
            now,
            busy: 0,
            waiting: 0,
            executing: 0,
            seats_waiting: 0,
            seats_in_use: 0,
            heavy: 0,
            lingering: BinaryHeap::new(),
            demand: Integrator::new(now),
            totals: Totals::default(),
        }
    }

    /// Changes queues or seats. Requests in queues that no longer exist stay there.
    pub(super) fn configure(
        &mut self,
        now: Nanos,
        limit_policy: LimitPolicy,
        limit: usize,
        begin: impl FnMut(&mut T),
    ) {
        self.advance_to(now);
        self.limit_policy = limit_policy;
        self.limit = limit;
        self.dispatch(begin);
    }

    /// Adds a request; `flow` is the hash of its flow. Returns its ticket, and true if it may execute now. Otherwise
    /// it waits until it is passed to `begin`, or leaves. Other requests may be dispatched, too.
    pub(super) fn add_request(
        &mut self,
        now: Nanos,
        work: WorkEstimate,
        flow: u64,
        data: T,
        begin: impl FnMut(&mut T),
    ) -> Result<(Ticket, bool), Rejection> {
        self.advance_to(now);
        let queue = match self.limit_policy {
            LimitPolicy::Queue(queuing) => Some(self.choose_queue(queuing, flow)?),
            LimitPolicy::Exempt | LimitPolicy::Reject if self.has_room(work.seats()) => None,
            LimitPolicy::Exempt | LimitPolicy::Reject => {
                self.totals.rejected += 1;
                return Err(Rejection::NoSeat);
            }
        };
        let request =
            TrackedRequest { data, work, arrived: now, started: None, queue, flow, arrived_r: self.r };
        let index = self.insert(request);
        match queue {
            None => self.start(index),
            // No request is ahead of it.
            Some(queue)
                if self.waiting == 0
                    && self.limit > self.seats_in_use
                    && self.has_room(work.seats())
                    && self.may_start(work)
                    && self.leaves_free_seats(flow) =>
            {
                self.wake_queue(queue);
                self.start(index);
            }
            Some(queue) => {
                self.enqueue(queue, index);
                self.dispatch(begin);
            }
        }
        self.record_demand();
        let seated = self.request(index).is_some_and(|p| p.started.is_some());
        Ok((Ticket(index), seated))
    }

    /// Ends a request, or its waiting. Returns the request, or `None` if the ticket does not belong to this set.
    pub(super) fn remove_request(
        &mut self,
        now: Nanos,
        ticket: Ticket,
        begin: impl FnMut(&mut T),
    ) -> Option<TrackedRequest<T>> {
        self.advance_to(now);
        let request = self.requests.get_mut(ticket.0)?.take()?;
        self.free.push(ticket.0);
        match request.started {
            Some(started) => self.finish(&request, started),
            None => self.cancel(&request, ticket.0),
        }
        self.record_demand();
        self.dispatch(begin);
        Some(request)
    }

    /// Releases lingering seats whose time has expired.
    pub(super) fn release(&mut self, now: Nanos, begin: impl FnMut(&mut T)) {
        self.advance_to(now);
        self.dispatch(begin);
    }

    /// Time of the next release of lingering seats, if requests are waiting.
    pub(super) fn next_release(&self) -> Option<Nanos> {
        let Reverse((at, ..)) = self.lingering.peek().filter(|_| self.waiting > 0)?;
        Some(*at)
    }

    pub(super) fn data_mut(&mut self, ticket: &Ticket) -> Option<&mut T> {
        self.requests.get_mut(ticket.0)?.as_mut().map(|p| &mut p.data)
    }

    /// Counts a request that left its queue because of a timeout.
    pub(super) fn count_timeout(&mut self) {
        self.totals.timed_out += 1;
    }

    /// Number of requests in the queue of a request, itself included.
    pub(super) fn length_of(&self, ticket: &Ticket) -> usize {
        let queue = self.request(ticket.0).and_then(|p| p.queue).and_then(|number| self.queues.get(&number));
        queue.map_or(0, |q| q.waiting.len())
    }

    /// Ends a period of demand measurement.
    pub(super) fn take_demand(&mut self, now: Nanos) -> Period {
        self.advance_to(now);
        self.demand.reset(now)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting == 0 && self.executing == 0
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }

    pub(super) fn executing(&self) -> usize {
        self.executing
    }

    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    #[cfg(test)]
    pub(super) fn seats_in_use(&self) -> usize {
        self.seats_in_use
    }

    pub(super) fn totals(&self) -> Totals {
        self.totals
    }

    /// Virtual time: work done per busy queue, in seat-seconds.
    pub(super) fn progress(&self) -> f64 {
        self.r as f64 / 1e9
    }

    pub(super) fn requests(&self) -> impl Iterator<Item = (usize, &TrackedRequest<T>)> {
        self.requests.iter().enumerate().filter_map(|(i, p)| p.as_ref().map(|p| (i, p)))
    }

    /// Queues with waiting or executing requests, by number.
    pub(super) fn queues(&self) -> impl Iterator<Item = QueueState<'_>> {
        self.queues.iter().map(|(number, q)| QueueState {
            number: *number,
            waiting: &q.waiting,
            executing: q.executing,
            seats: q.seats,
            next: q.next_r as f64 / 1e9,
            waiting_seats: q.waiting_seats,
            waiting_work: q.waiting_work as f64 / 1e9,
        })
    }
}

/// State of a queue for the dumps; work in seat-seconds.
#[derive(Debug)]
pub(super) struct QueueState<'q> {
    pub number: u32,
    /// Indexes of places, the oldest first.
    pub waiting: &'q VecDeque<usize>,
    pub executing: usize,
    pub seats: u32,
    pub next: f64,
    pub waiting_seats: u32,
    pub waiting_work: f64,
}
