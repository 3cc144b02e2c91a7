//! State transitions of a priority level.

use std::cmp::Reverse;
use std::ops::Bound;
use std::time::Duration;

use super::super::time::Nanos;
use super::{HeldSeats, LimitPolicy, QueueSet, Rejection, SeatTime, TrackedRequest};
use crate::fairness::objects::Queuing;
use crate::fairness::shuffle_sharding::deal;
use crate::fairness::work::{WorkEstimate, max_heavy_requests};

/// Assumed duration of a request until it has finished. Kubernetes assumes 3 ms. Here a read takes 0.06 ms of CPU,
/// and a write about 1 ms until a quorum has it on disk.
const EXPECTED_DURATION: Nanos = 1_000_000;

/// Number of requests considered at the head of each queue: other flows may be waiting behind a long flood.
const MAX_CONSIDERED_PER_QUEUE: usize = 8;

fn seat_time(seats: u32, time: Nanos) -> SeatTime {
    SeatTime::from(seats) * SeatTime::from(time)
}

fn nanos(time: Duration) -> Nanos {
    Nanos::try_from(time.as_nanos()).unwrap_or(Nanos::MAX)
}

/// Expected total work of a request.
fn total_work(work: WorkEstimate) -> SeatTime {
    seat_time(work.initial_seats, EXPECTED_DURATION) + seat_time(work.final_seats, nanos(work.linger))
}

impl<T> QueueSet<T> {
    /// Advances the time: virtual time by the work done per busy queue. Releases lingering seats whose time has
    /// expired.
    pub(super) fn advance_to(&mut self, now: Nanos) {
        let passed = now.saturating_sub(self.now);
        self.now = self.now.max(now);
        if self.busy > 0 {
            self.r += SeatTime::from(passed) * self.seats_in_use as SeatTime / self.busy as SeatTime;
        }
        let mut freed = false;
        while let Some(Reverse((_, held))) = self.lingering.peek().copied().filter(|l| l.0.0 <= now) {
            self.lingering.pop();
            self.release_seats(held);
            freed = true;
        }
        if freed {
            self.record_demand();
        }
    }

    pub(super) fn request(&self, index: usize) -> Option<&TrackedRequest<T>> {
        self.requests.get(index)?.as_ref()
    }

    pub(super) fn insert(&mut self, request: TrackedRequest<T>) -> usize {
        match self.free.pop() {
            Some(index) => {
                self.requests[index] = Some(request);
                index
            }
            None => {
                self.requests.push(Some(request));
                self.requests.len() - 1
            }
        }
    }

    /// Selects the queue with the least waiting work from the flow's hand. Among equal ones the first choice rotates,
    /// so that flows with overlapping hands do not all select the same queue.
    pub(super) fn choose_queue(&mut self, queuing: Queuing, flow: u64) -> Result<u32, Rejection> {
        let hand = queuing.hand_size.max(1) as usize;
        let first = self.selections % hand;
        self.selections = self.selections.wrapping_add(1);
        let work = |number: &u32| self.queues.get(number).map_or(0, |q| q.waiting_work);
        let cards = || deal(flow, queuing.queues, queuing.hand_size);
        // `min_by_key` returns the first of equal elements.
        let best = cards().skip(first).chain(cards().take(first)).min_by_key(work).unwrap_or(0);
        let length = self.queues.get(&best).map_or(0, |q| q.waiting.len());
        let waits = length > 0 || self.seats_in_use >= self.limit || !self.leaves_free_seats(flow);
        if waits && length >= queuing.queue_length_limit as usize {
            self.totals.rejected += 1;
            return Err(Rejection::QueueFull);
        }
        Ok(best)
    }

    pub(super) fn has_room(&self, seats: u32) -> bool {
        let seats = seats as usize;
        match self.limit_policy {
            LimitPolicy::Exempt => true,
            // A request for more seats than the level has runs alone.
            _ if seats > self.limit => self.executing == 0,
            _ => self.seats_in_use + seats <= self.limit,
        }
    }

    /// Returns whether this is the flow's first request, or more seats stay free than the flow has requests. All seats
    /// of a flood of writes become free at the same moment, when the disk has finished: without free seats the other
    /// flows would also have to wait for that moment.
    pub(super) fn leaves_free_seats(&self, flow: u64) -> bool {
        let own = self.seated_by_flow.get(&flow).copied().unwrap_or_default();
        own == 0 || self.seats_in_use + own + 1 < self.limit
    }

    /// Returns whether the request is not heavy, or the limit of heavy requests is not reached.
    pub(super) fn may_start(&self, work: WorkEstimate) -> bool {
        !work.heavy || self.heavy < max_heavy_requests(self.limit)
    }

    /// Marks a queue as busy. An idle queue starts at the current virtual time.
    pub(super) fn wake_queue(&mut self, number: u32) {
        let queue = self.queues.entry(number).or_default();
        if !queue.is_busy() {
            queue.next_r = self.r;
            self.busy += 1;
        }
    }

    pub(super) fn enqueue(&mut self, number: u32, index: usize) {
        self.wake_queue(number);
        let Some(work) = self.request(index).map(|p| p.work) else { return };
        let Some(queue) = self.queues.get_mut(&number) else { return };
        queue.waiting.push_back(index);
        queue.waiting_work += total_work(work);
        queue.waiting_seats += work.seats();
        self.waiting += 1;
        self.seats_waiting += work.seats() as usize;
        self.bound_next_r(number);
    }

    /// Removes a waiting request from its queue.
    fn dequeue(&mut self, number: u32, index: usize, work: WorkEstimate) {
        let Some(queue) = self.queues.get_mut(&number) else { return };
        let Some(at) = queue.waiting.iter().position(|i| *i == index) else { return };
        queue.waiting.remove(at);
        queue.waiting_work -= total_work(work);
        queue.waiting_seats -= work.seats();
        self.waiting -= 1;
        self.seats_waiting -= work.seats() as usize;
    }

    pub(super) fn cancel(&mut self, request: &TrackedRequest<T>, index: usize) {
        self.totals.rejected += 1;
        self.totals.cancelled += 1;
        let Some(number) = request.queue else { return };
        self.dequeue(number, index, request.work);
        self.update_idle_queue(number);
        self.bound_next_r(number);
    }

    /// Assigns seats to a request that is not or no longer queued.
    pub(super) fn start(&mut self, index: usize) {
        let limit = self.limit;
        let now = self.now;
        let Some(request) = self.requests.get_mut(index).and_then(Option::as_mut) else { return };
        request.started = Some(now);
        if request.work.final_seats as usize > limit.max(1) && request.queue.is_some() {
            narrow(&mut request.work, limit);
        }
        let work = request.work;
        let queue = request.queue;
        let flow = request.flow;
        *self.seated_by_flow.entry(flow).or_default() += 1;
        self.executing += 1;
        self.heavy += usize::from(work.heavy);
        self.seats_in_use += work.seats() as usize;
        self.totals.dispatched += 1;
        if let Some(queue) = queue.and_then(|number| self.queues.get_mut(&number)) {
            queue.executing += 1;
            queue.seats += work.seats();
            queue.next_r += total_work(work);
        }
    }

    pub(super) fn finish(&mut self, request: &TrackedRequest<T>, started: Nanos) {
        self.executing -= 1;
        self.heavy -= usize::from(request.work.heavy);
        let took = self.now.saturating_sub(started);
        if let Some(queue) = request.queue.and_then(|number| self.queues.get_mut(&number)) {
            queue.executing -= 1;
            queue.next_r += seat_time(request.work.initial_seats, took)
                - seat_time(request.work.initial_seats, EXPECTED_DURATION);
        }
        if let Some(number) = request.queue {
            self.update_idle_queue(number);
            self.bound_next_r(number);
        }
        let held = HeldSeats { queue: request.queue, seats: request.work.seats(), flow: request.flow };
        match request.work.linger {
            Duration::ZERO => self.release_seats(held),
            linger => self.lingering.push(Reverse((self.now.saturating_add(nanos(linger)), held))),
        }
    }

    fn release_seats(&mut self, held: HeldSeats) {
        let HeldSeats { queue, seats, flow } = held;
        self.seats_in_use -= seats as usize;
        if let Some(requests) = self.seated_by_flow.get_mut(&flow) {
            *requests -= 1;
            if *requests == 0 {
                self.seated_by_flow.remove(&flow);
            }
        }
        let Some(number) = queue else { return };
        if let Some(queue) = self.queues.get_mut(&number) {
            queue.seats -= seats;
            if queue.seats == 0 && !queue.is_busy() {
                self.queues.remove(&number);
            }
        }
    }

    /// Updates the counters after a busy queue may have become idle.
    fn update_idle_queue(&mut self, number: u32) {
        let Some(queue) = self.queues.get(&number).filter(|q| !q.is_busy()) else { return };
        self.busy -= 1;
        if queue.seats == 0 {
            self.queues.remove(&number);
        }
    }

    /// Prevents a queue from accumulating unused service: `next_r` is not earlier than the arrival of its oldest
    /// request.
    fn bound_next_r(&mut self, number: u32) {
        let oldest = self.queues.get(&number).and_then(|q| q.waiting.front().copied());
        let Some(arrived) = oldest.and_then(|index| self.request(index)).map(|p| p.arrived_r) else { return };
        if let Some(queue) = self.queues.get_mut(&number) {
            queue.next_r = queue.next_r.max(arrived);
        }
    }

    pub(super) fn dispatch(&mut self, mut begin: impl FnMut(&mut T)) {
        while self.waiting > 0 && self.seats_in_use < self.limit {
            let Some((number, index)) = self.next_request() else { return };
            let Some(work) = self.request(index).map(|p| p.work) else { return };
            // The next request waits until enough seats are free for it; no other request overtakes it.
            if !self.has_room(work.seats()) {
                return;
            }
            self.last_served = number;
            self.dequeue(number, index, work);
            self.start(index);
            self.bound_next_r(number);
            if let Some(request) = self.requests.get_mut(index).and_then(Option::as_mut) {
                begin(&mut request.data);
            }
            self.record_demand();
        }
    }

    /// Returns the queue and index of the next request: of the first in each queue that may execute, the one that
    /// would finish first.
    fn next_request(&self) -> Option<(u32, usize)> {
        let behind = self.queues.range((Bound::Excluded(self.last_served), Bound::Unbounded));
        let all = behind.chain(self.queues.range(..=self.last_served));
        let finishes = all.filter_map(|(number, queue)| {
            let waiting = queue
                .waiting
                .iter()
                .take(MAX_CONSIDERED_PER_QUEUE)
                .filter_map(|index| Some((*index, self.request(*index)?)));
            let mut may_start =
                waiting.filter(|(_, p)| self.may_start(p.work) && self.leaves_free_seats(p.flow));
            let (index, request) = may_start.next()?;
            Some((queue.next_r + total_work(request.work), *number, index))
        });
        // Of equal ones the first.
        finishes.min_by_key(|(finish, ..)| *finish).map(|(_, number, index)| (number, index))
    }

    pub(super) fn record_demand(&mut self) {
        self.demand.set(self.now, self.seats_in_use + self.seats_waiting);
    }
}

/// Narrows the work to fewer seats for a longer time.
fn narrow(work: &mut WorkEstimate, limit: usize) {
    let seats = u32::try_from(limit.max(1)).unwrap_or(u32::MAX);
    work.linger = work.linger * work.final_seats / seats;
    work.final_seats = seats;
}
