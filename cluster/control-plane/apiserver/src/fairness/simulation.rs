//! Seeded simulation of clients, a machine with a few cores and the queues of one level: measures how a flood from
//! one user affects the others.
//!
//! The machine divides its cores evenly among executing requests, like a runtime with many short tasks. Times are
//! of the order of those of the benchmark `api`: a read takes 60 us of CPU, a write 150 us and then the time of the quorum's disks,
//! which write everything that is waiting in 1 ms and then start again. A list of 1 MB takes 1.3 ms. The network
//! round trip takes 0.3 ms.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::demand::Demand;
use super::objects::{LevelSpec, Queuing};
use super::queues::{LimitPolicy, QueueSet, Ticket};
use super::share::{self, AllocationInput};
use super::time::Nanos;
use super::work::{self, WorkEstimate};
use super::{MIN_SEATS, classify};

const CORES: f64 = 2.0;
const MICROSECOND: Nanos = 1_000;
const MILLISECOND: Nanos = 1_000_000;
const ROUND_TRIP: Nanos = 300 * MICROSECOND;
/// Duration of a disk write, whatever its size.
const DISK_WRITE_TIME: Nanos = MILLISECOND;
/// Simulated time.
const SIMULATED_TIME: Nanos = 2_000 * MILLISECOND;

#[derive(Clone, Copy, Debug)]
enum RequestKind {
    Read,
    Write,
    List,
}

impl RequestKind {
    /// CPU time in nanoseconds.
    fn cost(self) -> f64 {
        match self {
            RequestKind::Read => 60e3,
            RequestKind::Write => 150e3,
            RequestKind::List => 1.3e6,
        }
    }

    fn work(self, max_seats: u32) -> WorkEstimate {
        match self {
            RequestKind::Read | RequestKind::Write => WorkEstimate::ONE,
            RequestKind::List => work::list(1_000_000, max_seats),
        }
    }
}

/// One connection with one request at a time.
struct Client {
    user: String,
    /// Kinds of its requests, in rotation.
    mix: &'static [RequestKind],
    sent_requests: usize,
    /// Maximum pause between a response and the next request.
    pause: Nanos,
    sent: Nanos,
    kind: RequestKind,
    ticket: Option<Ticket>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// The client's request reaches the server.
    Arrives(usize),
    /// The disk has finished its current write.
    Written,
    /// Lingering seats may be released.
    Release,
}

/// An executing request.
struct Job {
    client: usize,
    left: f64,
}

struct Simulation {
    rng: StdRng,
    now: Nanos,
    clients: Vec<Client>,
    queues: QueueSet<usize>,
    max_seats: u32,
    events: BinaryHeap<Reverse<(Nanos, Event)>>,
    running: Vec<Job>,
    /// Clients whose writes are being written, and those whose writes wait for the disk.
    writing: Vec<usize>,
    pending_writes: Vec<usize>,
    /// Response times of reads and of writes, except those of the flood, in nanoseconds.
    response_times: [Vec<Nanos>; 2],
    flood_responses: usize,
    rejected: usize,
}

impl Simulation {
    fn new(seed: u64, limit_policy: LimitPolicy, limit: usize, max_seats: u32) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            now: 0,
            clients: Vec::new(),
            queues: QueueSet::new(limit_policy, limit, 0),
            max_seats,
            events: BinaryHeap::new(),
            running: Vec::new(),
            writing: Vec::new(),
            pending_writes: Vec::new(),
            response_times: Default::default(),
            flood_responses: 0,
            rejected: 0,
        }
    }

    fn add(&mut self, user: &str, mix: &'static [RequestKind], pause: Nanos) {
        let client = self.clients.len();
        let user = user.to_owned();
        self.clients.push(Client { user, mix, sent_requests: 0, pause, sent: 0, kind: mix[0], ticket: None });
        let first = self.rng.random_range(0..MILLISECOND);
        self.send_after(client, first);
    }

    fn send_after(&mut self, client: usize, pause: Nanos) {
        let sender = &mut self.clients[client];
        sender.kind = sender.mix[sender.sent_requests % sender.mix.len()];
        sender.sent_requests += 1;
        sender.sent = self.now + pause;
        self.events.push(Reverse((sender.sent + ROUND_TRIP / 2, Event::Arrives(client))));
    }

    fn run(&mut self) {
        while self.now < SIMULATED_TIME {
            let next = self.events.peek().map(|Reverse((at, _))| *at);
            match self.next_done() {
                Some((done, job)) if next.is_none_or(|at| done <= at) => {
                    self.advance_to(done);
                    let client = self.running.swap_remove(job).client;
                    self.finish_cpu_work(client);
                }
                _ => {
                    let Reverse((at, event)) = self.events.pop().expect("clients never stop");
                    self.advance_to(at);
                    self.handle_event(event);
                }
            }
        }
    }

    /// Fraction of a core for each job.
    fn rate(&self) -> f64 {
        (CORES / self.running.len() as f64).min(1.0)
    }

    fn next_done(&self) -> Option<(Nanos, usize)> {
        let jobs = self.running.iter().enumerate();
        let (index, job) = jobs.min_by(|(_, a), (_, b)| a.left.total_cmp(&b.left))?;
        Some((self.now + (job.left / self.rate()).ceil() as Nanos, index))
    }

    fn advance_to(&mut self, until: Nanos) {
        let done = (until - self.now) as f64 * self.rate();
        for job in &mut self.running {
            job.left -= done;
        }
        self.now = until;
    }

    fn handle_event(&mut self, event: Event) {
        let mut begun = Vec::new();
        match event {
            Event::Arrives(client) => {
                let user = &self.clients[client].user;
                let work = self.clients[client].kind.work(self.max_seats);
                // Fixed keys, so that the simulation is reproducible.
                let keys = std::hash::BuildHasherDefault::<std::hash::DefaultHasher>::default();
                let hash = classify::flow_hash(&keys, "global-default", user);
                match self.queues.add_request(self.now, work, hash, client, |c| begun.push(*c)) {
                    Ok((ticket, seated)) => {
                        self.clients[client].ticket = Some(ticket);
                        if seated && !begun.contains(&client) {
                            begun.push(client);
                        }
                    }
                    Err(_) => {
                        self.rejected += 1;
                        self.send_after(client, 1_000 * MILLISECOND);
                    }
                }
            }
            Event::Written => {
                let written = std::mem::take(&mut self.writing);
                written.into_iter().for_each(|client| self.respond(client, &mut begun));
                self.begin_writing();
            }
            Event::Release => self.queues.release(self.now, |c| begun.push(*c)),
        }
        self.begin(begun);
    }

    fn begin(&mut self, begun: Vec<usize>) {
        for client in begun {
            self.running.push(Job { client, left: self.clients[client].kind.cost() });
        }
        if let Some(at) = self.queues.next_release() {
            self.events.push(Reverse((at, Event::Release)));
        }
    }

    fn finish_cpu_work(&mut self, client: usize) {
        if let RequestKind::Write = self.clients[client].kind {
            self.pending_writes.push(client);
            return self.begin_writing();
        }
        let mut begun = Vec::new();
        self.respond(client, &mut begun);
        self.begin(begun);
    }

    /// Starts writing everything that waits for the disk.
    fn begin_writing(&mut self) {
        if self.writing.is_empty() && !self.pending_writes.is_empty() {
            self.writing = std::mem::take(&mut self.pending_writes);
            self.events.push(Reverse((self.now + DISK_WRITE_TIME, Event::Written)));
        }
    }

    fn respond(&mut self, client: usize, begun: &mut Vec<usize>) {
        let ticket = self.clients[client].ticket.take().expect("a client with a response had a seat");
        self.queues.remove_request(self.now, ticket, |c| begun.push(*c));
        let sender = &self.clients[client];
        let took = self.now + ROUND_TRIP / 2 - sender.sent;
        let pause =
            ROUND_TRIP / 2 + if sender.pause > 0 { self.rng.random_range(0..sender.pause) } else { 0 };
        match sender.user.as_str() {
            "flood" => self.flood_responses += 1,
            _ => self.response_times[usize::from(matches!(sender.kind, RequestKind::Write))].push(took),
        }
        self.send_after(client, pause);
    }

    /// Of reads and of writes, in milliseconds.
    fn p99(&mut self) -> [f64; 2] {
        self.response_times.each_mut().map(|times| {
            times.sort_unstable();
            times[times.len() * 99 / 100] as f64 / MILLISECOND as f64
        })
    }
}

const QUEUING: Queuing = Queuing { queues: 128, hand_size: 6, queue_length_limit: 50 };
/// Mix of users and controllers: reads, and half as many writes.
const MIXED_REQUESTS: &[RequestKind] = &[
    RequestKind::Read,
    RequestKind::Write,
    RequestKind::Read,
    RequestKind::Read,
    RequestKind::Write,
    RequestKind::Read,
];
const OTHER_USERS: usize = 8;
const FLOOD_CLIENTS: usize = 250;

/// Returns the other users' p99 of reads and of writes in milliseconds, the number of responses to the flood, and the
/// number of rejections.
fn simulate(
    seed: u64,
    flood: Option<&'static [RequestKind]>,
    limit_policy: LimitPolicy,
    limit: usize,
    max_seats: u32,
) -> ([f64; 2], usize, usize) {
    let mut simulation = Simulation::new(seed, limit_policy, limit, max_seats);
    for peer in 0..OTHER_USERS {
        simulation.add(&format!("user-{peer}"), MIXED_REQUESTS, 10 * MILLISECOND);
    }
    for _ in 0..flood.map_or(0, |_| FLOOD_CLIENTS) {
        simulation.add("flood", flood.unwrap_or(MIXED_REQUESTS), 0);
    }
    simulation.run();
    (simulation.p99(), simulation.flood_responses, simulation.rejected)
}

/// Seats of the level `global-default`: initially, and when it has borrowed the maximum.
fn seats(total: usize) -> [usize; 2] {
    use kinds::api_objects::flow_control::bootstrap::{mandatory, suggested};
    let objects = mandatory().into_iter().chain(suggested());
    let levels: Vec<(String, LevelSpec)> = objects
        .filter(|(plural, _)| *plural == "prioritylevelconfigurations")
        .map(|(_, o)| {
            let name = o["metadata"]["name"].as_str().unwrap().to_owned();
            (name, api::json::from_value(o["spec"].clone()).unwrap())
        })
        .collect();
    let limits = share::nominal(total, levels.iter().map(|(_, spec)| spec));
    let own = levels.iter().position(|(name, _)| name == "global-default").unwrap();
    let input = |i: usize| {
        let busy = Demand {
            highest: FLOOD_CLIENTS,
            average: FLOOD_CLIENTS as f64,
            deviation: 0.0,
            smoothed: FLOOD_CLIENTS as f64,
        };
        let demand = if i == own { busy } else { Demand::default() };
        AllocationInput {
            exempt: levels[i].1.is_exempt(),
            limits: limits[i],
            current: limits[i].nominal,
            demand,
        }
    };
    let inputs: Vec<AllocationInput> = (0..levels.len()).map(input).collect();
    let (allocated, _) = share::adjust(&inputs);
    [limits[own].initial(), allocated[own]]
}

#[test]
fn flood_at_most_doubles_p99_of_other_users() {
    // A list of a megabyte keeps a core busy for more than a millisecond.
    let floods: [(&str, &[RequestKind]); 3] =
        [("reads", &[RequestKind::Read]), ("writes", &[RequestKind::Write]), ("lists", &[RequestKind::List])];
    for seed in 1..=2 {
        for limit in seats(MIN_SEATS) {
            let limit_policy = LimitPolicy::Queue(QUEUING);
            let max_seats = work::max_seats_per_request(limit);
            let (without_flood, ..) = simulate(seed, None, limit_policy, limit, max_seats);
            for (what, mix) in floods {
                let (during_flood, flood, rejected) =
                    simulate(seed, Some(mix), limit_policy, limit, max_seats);
                println!(
                    "seed {seed}, {limit} seats, a flood of {what}: p99 {without_flood:.2?} -> {during_flood:.2?} ms; \
                     the flood got {flood} responses, {rejected} rejections"
                );
                let within = without_flood
                    .iter()
                    .zip(during_flood)
                    .all(|(without_flood, during_flood)| during_flood <= 2.0 * without_flood);
                assert!(within, "{what}: {without_flood:?} -> {during_flood:?} ms");
                // The flood uses the seats that the others leave.
                assert!(flood > 1000, "{what}: {flood}");
            }
        }
    }
}

/// Control: without fair queuing the flood delays the others, so the test above can fail.
#[test]
fn without_fair_queuing_a_flood_delays_other_users() {
    let (without_flood, ..) = simulate(1, None, LimitPolicy::Exempt, 0, 1);
    let (during_flood, ..) = simulate(1, Some(&[RequestKind::Read]), LimitPolicy::Exempt, 0, 1);
    assert!(during_flood[0] > 3.0 * without_flood[0], "{without_flood:?} -> {during_flood:?} ms");
}

#[test]
fn simulation_is_deterministic() {
    let run = || simulate(7, Some(MIXED_REQUESTS), LimitPolicy::Queue(QUEUING), 8, 1);
    assert_eq!(run(), run());
}
