//! Tests of a priority level's queues.

use std::time::Duration;

use super::*;

const MS: Nanos = 1_000_000;

fn queuing(queues: u32, hand_size: u32, length: u32) -> LimitPolicy {
    LimitPolicy::Queue(Queuing { queues, hand_size, queue_length_limit: length })
}

/// A level whose requests are numbers. Records the dispatched ones.
struct TestLevel {
    set: QueueSet<u32>,
    now: Nanos,
    started: Vec<u32>,
}

impl TestLevel {
    fn new(limit_policy: LimitPolicy, limit: usize) -> Self {
        Self { set: QueueSet::new(limit_policy, limit, 0), now: 0, started: Vec::new() }
    }

    fn add(&mut self, id: u32, hash: u64, work: WorkEstimate) -> Result<Ticket, Rejection> {
        let started = &mut self.started;
        let (ticket, seated) = self.set.add_request(self.now, work, hash, id, |w| started.push(*w))?;
        if seated && !self.started.contains(&id) {
            self.started.push(id);
        }
        Ok(ticket)
    }

    fn finish(&mut self, ticket: Ticket) -> u32 {
        let started = &mut self.started;
        self.set.remove_request(self.now, ticket, |w| started.push(*w)).expect("a ticket of this set").data
    }

    fn take_started(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.started)
    }
}

#[test]
fn requests_without_free_seat_are_queued() {
    let mut level = TestLevel::new(queuing(4, 1, 10), 4);
    let first: Vec<Ticket> = (0..4).map(|id| level.add(id, 0, WorkEstimate::ONE).unwrap()).collect();
    assert_eq!(level.take_started(), [0, 1]);
    assert_eq!((level.set.waiting(), level.set.executing()), (2, 2));
    for ticket in first {
        level.finish(ticket);
    }
    assert_eq!(level.take_started(), [2, 3]);
    assert!(level.set.is_idle());
    assert_eq!(level.set.queues().count(), 0);
    assert_eq!(level.set.totals(), Totals { dispatched: 4, ..Totals::default() });
}

#[test]
fn small_flow_gets_seats_during_a_flood() {
    let mut level = TestLevel::new(queuing(4, 1, 10), 8);
    let flood: Vec<Ticket> = (0..10).map(|id| level.add(id, 0, WorkEstimate::ONE).unwrap()).collect();
    assert_eq!(level.take_started(), [0, 1, 2, 3], "half of the seats");
    // A flow gets seats as long as more stay free than it has requests.
    let others: Vec<Ticket> = (20..23).map(|id| level.add(id, 1, WorkEstimate::ONE).unwrap()).collect();
    assert_eq!(level.take_started(), [20, 21]);
    for ticket in others {
        level.finish(ticket);
    }
    assert_eq!(level.take_started(), [22]);
    for ticket in flood {
        level.finish(ticket);
    }
    assert!(level.set.is_idle());
}

#[test]
fn full_queue_rejects_requests_while_seats_are_free() {
    let mut level = TestLevel::new(queuing(1, 1, 10), 8);
    for flow in [0, 1] {
        let flood = (0..20).map(|id| level.add(id, flow, WorkEstimate::ONE));
        assert_eq!(flood.filter(Result::is_ok).count(), if flow == 0 { 4 + 10 } else { 0 });
    }
}

#[test]
fn flood_does_not_delay_other_flows_in_the_same_queue() {
    let mut level = TestLevel::new(queuing(1, 1, 10), 8);
    for id in 0..6 {
        level.add(id, 0, WorkEstimate::ONE).unwrap();
    }
    level.take_started();
    level.add(20, 1, WorkEstimate::ONE).unwrap();
    assert_eq!(level.take_started(), [20]);
}

#[test]
fn request_for_several_seats_is_dispatched_during_a_flood() {
    // Its user has one slow request; meanwhile another user reads continuously.
    let mut level = TestLevel::new(queuing(16, 2, 50), 16);
    level.add(0, 1, WorkEstimate::ONE).unwrap();
    let mut flood: std::collections::VecDeque<Ticket> =
        (100..130).map(|id| level.add(id, 2, WorkEstimate::ONE).unwrap()).collect();
    level.take_started();
    level.add(1, 1, WorkEstimate { initial_seats: 3, final_seats: 3, ..WorkEstimate::ONE }).unwrap();
    let mut started = level.take_started().contains(&1);
    for id in 200..240 {
        if started {
            break;
        }
        level.now += MS;
        let oldest = flood.pop_front().expect("the flood goes on");
        level.finish(oldest);
        flood.push_back(level.add(id, 2, WorkEstimate::ONE).unwrap());
        started = level.take_started().contains(&1);
    }
    assert!(started);
}

#[test]
fn lingering_seats_count_for_their_flow() {
    let mut level = TestLevel::new(queuing(4, 1, 10), 4);
    let write = WorkEstimate { linger: Duration::from_millis(1), ..WorkEstimate::ONE };
    let mut last = Vec::new();
    for id in 0..4 {
        // Each request leaves a lingering seat.
        last.push(level.add(id, 0, write).unwrap());
        if level.take_started().is_empty() {
            break;
        }
        level.finish(last.pop().unwrap());
    }
    assert_eq!(level.set.seats_in_use(), 2);
    level.add(20, 1, WorkEstimate::ONE).unwrap();
    assert_eq!(level.take_started(), [20]);
}

#[test]
fn queued_flows_are_served_fairly() {
    // One flow has ten requests queued before the other one arrives: the second does not wait for all of them.
    let mut level = TestLevel::new(queuing(4, 1, 50), 1);
    let mut tickets: Vec<(u32, Ticket)> =
        (0..10).map(|id| (id, level.add(id, 0, WorkEstimate::ONE).unwrap())).collect();
    tickets.extend((100..103).map(|id| (id, level.add(id, 1, WorkEstimate::ONE).unwrap())));
    let mut order = Vec::new();
    while let Some(id) = level.take_started().pop() {
        order.push(id);
        level.now += MS;
        let at = tickets.iter().position(|(w, _)| *w == id).unwrap();
        let (_, ticket) = tickets.remove(at);
        level.finish(ticket);
    }
    let positions: Vec<usize> = [100, 101, 102].map(|id| order.iter().position(|w| *w == id).unwrap()).into();
    assert!(positions[2] <= 6, "{order:?}");
    assert_eq!(order.len(), 13);
}

#[test]
fn flows_with_long_requests_get_fewer_dispatches() {
    // Both flows always have requests waiting; those of one flow take four times as long.
    let mut level = TestLevel::new(queuing(4, 1, 200), 1);
    let mut waiting: std::collections::BTreeMap<u32, Ticket> = std::collections::BTreeMap::new();
    for id in 0..100 {
        waiting.insert(id, level.add(id, 0, WorkEstimate::ONE).unwrap());
        waiting.insert(1000 + id, level.add(1000 + id, 1, WorkEstimate::ONE).unwrap());
    }
    let mut short = 0;
    let mut long = 0;
    for _ in 0..100 {
        let id = level.take_started().pop().unwrap();
        let is_long = id >= 1000;
        level.now += if is_long { 4 * MS } else { MS };
        if is_long {
            long += 1
        } else {
            short += 1
        }
        let ticket = waiting.remove(&id).unwrap();
        level.finish(ticket);
    }
    assert!((76..=84).contains(&short), "{short} short, {long} long");
}

#[test]
fn requests_are_rejected_when_full() {
    let mut full = TestLevel::new(queuing(1, 1, 2), 1);
    let kept: Vec<Ticket> = (0..3).map(|id| full.add(id, 0, WorkEstimate::ONE).unwrap()).collect();
    assert_eq!(full.add(3, 0, WorkEstimate::ONE), Err(Rejection::QueueFull));
    let mut reject = TestLevel::new(LimitPolicy::Reject, 1);
    let one = reject.add(0, 0, WorkEstimate::ONE).unwrap();
    assert_eq!(reject.add(1, 0, WorkEstimate::ONE), Err(Rejection::NoSeat));
    reject.finish(one);
    assert!(reject.add(2, 0, WorkEstimate::ONE).is_ok());
    assert_eq!(kept.len() as u64 + 1, full.set.totals().rejected + 3);
}

#[test]
fn exempt_requests_are_never_queued() {
    let mut level = TestLevel::new(LimitPolicy::Exempt, 0);
    let tickets: Vec<Ticket> = (0..100).map(|id| level.add(id, 0, WorkEstimate::ONE).unwrap()).collect();
    assert_eq!(level.take_started().len(), 100);
    assert_eq!(level.set.executing(), tickets.len());
}

#[test]
fn cancelled_request_leaves_the_queue() {
    let mut level = TestLevel::new(queuing(1, 1, 10), 1);
    let running = level.add(0, 0, WorkEstimate::ONE).unwrap();
    let gone = level.add(1, 0, WorkEstimate::ONE).unwrap();
    let stays = level.add(2, 0, WorkEstimate::ONE).unwrap();
    level.finish(gone);
    level.finish(running);
    assert_eq!(level.take_started(), [0, 2]);
    assert_eq!(level.set.totals(), Totals { dispatched: 2, rejected: 1, timed_out: 0, cancelled: 1 });
    level.finish(stays);
    assert!(level.set.is_idle());
}

#[test]
fn request_for_several_seats_is_not_overtaken() {
    let mut level = TestLevel::new(queuing(4, 1, 10), 4);
    let wide = WorkEstimate { initial_seats: 3, ..WorkEstimate::ONE };
    let small: Vec<Ticket> = (0..2).map(|id| level.add(id, 0, WorkEstimate::ONE).unwrap()).collect();
    let big = level.add(10, 1, wide).unwrap();
    let later = level.add(11, 0, WorkEstimate::ONE).unwrap();
    // One of the four seats is free for the small request, but the big one is ahead of it.
    assert!(!level.started.contains(&10));
    for ticket in small {
        level.finish(ticket);
    }
    assert!(level.started.contains(&10));
    level.finish(big);
    level.finish(later);
    // A request for more seats than the level has runs alone.
    let huge = level.add(12, 1, WorkEstimate { initial_seats: 100, ..WorkEstimate::ONE }).unwrap();
    assert!(level.started.contains(&12));
    let next = level.add(13, 2, WorkEstimate::ONE).unwrap();
    assert!(!level.started.contains(&13));
    level.finish(huge);
    assert!(level.started.contains(&13));
    level.finish(next);
    assert!(level.set.is_idle());
}

#[test]
fn seats_linger_after_a_write_with_many_watchers() {
    let mut level = TestLevel::new(queuing(4, 1, 10), 1);
    let watched = WorkEstimate { final_seats: 1, linger: Duration::from_millis(5), ..WorkEstimate::ONE };
    let write = level.add(0, 0, watched).unwrap();
    let next = level.add(1, 1, WorkEstimate::ONE).unwrap();
    level.finish(write);
    assert_eq!(level.take_started(), [0]);
    assert_eq!(level.set.next_release(), Some(5 * MS));
    let started = &mut level.started;
    level.set.release(4 * MS, |w| started.push(*w));
    assert_eq!(level.take_started(), [0; 0]);
    let started = &mut level.started;
    level.set.release(5 * MS, |w| started.push(*w));
    assert_eq!(level.take_started(), [1]);
    level.finish(next);
    // Without waiting requests no release is scheduled.
    let write = level.add(2, 0, watched).unwrap();
    level.finish(write);
    assert_eq!(level.set.next_release(), None);
}

#[test]
fn reconfiguration_keeps_all_requests() {
    let mut level = TestLevel::new(queuing(8, 2, 10), 1);
    let tickets: Vec<Ticket> =
        (0..9).map(|id| level.add(id, u64::from(id), WorkEstimate::ONE).unwrap()).collect();
    let started = &mut level.started;
    level.set.configure(0, queuing(2, 1, 10), 3, |w| started.push(*w));
    assert_eq!(level.started.len(), 3);
    let started = &mut level.started;
    level.set.configure(0, LimitPolicy::Reject, 3, |w| started.push(*w));
    assert_eq!(level.add(20, 0, WorkEstimate::ONE), Err(Rejection::NoSeat));
    // Requests leave until none are left.
    let mut tickets: Vec<(u32, Ticket)> = (0..9).zip(tickets).collect();
    while let Some(at) = tickets.iter().position(|(id, _)| level.started.contains(id)) {
        let (_, ticket) = tickets.swap_remove(at);
        level.finish(ticket);
    }
    assert!(tickets.is_empty(), "{tickets:?}");
    assert!(level.set.is_idle());
}

/// The counters agree with the places and queues after any sequence of operations.
#[test]
fn counters_match_state_after_random_operations() {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    for seed in 0..50 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut level = TestLevel::new(queuing(16, 3, 5), 6);
        let mut tickets: Vec<(u32, Ticket)> = Vec::new();
        for id in 0..400 {
            level.now += rng.random_range(0..2 * MS);
            let work = match rng.random_range(0..4) {
                0 => WorkEstimate { initial_seats: rng.random_range(1..9), ..WorkEstimate::ONE },
                1 => WorkEstimate { final_seats: 2, linger: Duration::from_millis(3), ..WorkEstimate::ONE },
                _ => WorkEstimate::ONE,
            };
            if rng.random_bool(0.6)
                && let Ok(ticket) = level.add(id, rng.random_range(0..20), work)
            {
                tickets.push((id, ticket));
            } else if !tickets.is_empty() {
                let (id, ticket) = tickets.swap_remove(rng.random_range(0..tickets.len()));
                assert_eq!(level.finish(ticket), id);
            }
            let executing = level.set.requests().filter(|(_, p)| p.started.is_some()).count();
            assert_eq!(level.set.executing(), executing);
            assert_eq!(level.set.waiting(), tickets.len() - executing);
            let in_queues: usize = level.set.queues().map(|q| q.waiting.len()).sum();
            assert_eq!(level.set.waiting(), in_queues);
            // A seat may stay free while a request waits only if its flow has seats, or a request needs several
            // seats.
            let waiting = || level.set.requests().filter(|(_, p)| p.started.is_none()).map(|(_, p)| p);
            let wide = waiting().any(|p| p.work.seats() > 1);
            let seated = waiting().all(|p| level.set.seated_by_flow.contains_key(&p.flow));
            assert!(seated || wide || level.set.seats_in_use() >= 6);
        }
        while let Some((_, ticket)) = tickets.pop() {
            level.finish(ticket);
        }
        let started = &mut level.started;
        level.set.release(level.now + 1000 * MS, |w| started.push(*w));
        assert!(level.set.is_idle());
        assert_eq!((level.set.seats_in_use(), level.set.queues().count()), (0, 0));
    }
}

#[test]
fn heavy_requests_are_limited_and_do_not_delay_others() {
    let mut level = TestLevel::new(queuing(4, 1, 50), 32);
    let list = WorkEstimate { initial_seats: 3, heavy: true, ..WorkEstimate::ONE };
    let mut lists: Vec<Ticket> = (0..5).map(|id| level.add(id, 0, list).unwrap()).collect();
    assert_eq!(level.take_started(), [0, 1], "one for each sixteen seats");
    // Another flow: its plain requests get the free seats, its list waits for the limit of heavy requests.
    let plain: Vec<Ticket> = (100..110).map(|id| level.add(id, 1, WorkEstimate::ONE).unwrap()).collect();
    assert_eq!(level.take_started(), (100..110).collect::<Vec<_>>());
    let theirs = level.add(200, 2, list).unwrap();
    assert!(level.take_started().is_empty());
    for ticket in plain {
        level.finish(ticket);
    }
    assert!(level.take_started().is_empty());
    let mut order = Vec::new();
    for _ in 0..2 {
        level.now += MS;
        level.finish(lists.remove(0));
        order.extend(level.take_started());
    }
    assert!(order.len() == 2 && order.contains(&200), "{order:?}");
    level.finish(theirs);
    for ticket in lists {
        level.finish(ticket);
    }
    assert!(level.set.is_idle() && level.set.seats_in_use() == 0);
}
