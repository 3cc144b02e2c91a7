//! API Priority and Fairness (flowcontrol.apiserver.k8s.io/v1). Every request belongs to a flow of a flow schema, and
//! occupies seats of the schema's priority level while it executes. When a level has no free seats, its flows are
//! queued fairly, so that a client that floods the server only delays itself.
//!
//! Invariants:
//! - A request holds its seats exactly as long as its [`Seat`] lives; a request that stops waiting leaves its queue.
//!   There is no polling: a released seat wakes the next request.
//! - A request waits for at most a quarter of its timeout.
//! - An exempt level (`system:masters`, health probes) and a catch-all always exist.
//! - Decisions are pure and take the time as an argument. The lock of a level is held for one step.
//!
//! Map, in the order in which a request passes the modules: `objects` (configuration), `classify` (matching flow
//! schema and flow), `work` and `estimate` (estimated seats and duration), `watch_tracker` (number of watches that
//! match a write), `queues` with `shuffle_sharding` (fair queuing), `flow` (schema and level at run time), `seat`,
//! `retry` (`Retry-After`), `share` with `demand` (borrowing of seats between levels), `dump`, `metrics`. Before these,
//! `turns` paces the handshakes and watches of nodes.

mod classify;
mod demand;
pub(crate) mod dump;
mod estimate;
mod flow;
mod metrics;
mod objects;
mod queues;
mod retry;
mod seat;
mod share;
mod shuffle_sharding;
#[cfg(test)]
mod simulation;
mod time;
mod turns;
mod watch_tracker;
mod work;

pub(crate) use dump::dump;
pub(crate) use turns::Turns;
pub(crate) use watch_tracker::{WatchGuard, WatchTracker};

use std::collections::BTreeMap;
use std::hash::RandomState;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::{Status, User};
use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use store::EventKind;
use tokio::time::{Instant, MissedTickBehavior};

use self::demand::Demand;
use self::flow::{ActiveRequest, Flow, Level};
use self::metrics::Metrics;
use self::objects::{CATCH_ALL, LevelSpec, LimitResponse, Meta, Objects};
use self::queues::{LimitPolicy, Rejection};
use self::seat::{Counts, Seat};
use self::share::{AllocationInput, Limits};
pub(crate) use self::work::WorkEstimate;
use crate::request::{Request, RequestInfo};
use registry::served::ServedCell;
use registry::storage::{Event, Object, Store, View};

/// Watches that resume together. Those of one agent then share their packets.
const RESUMES_PER_CORE: usize = 16;
/// Key prefix of the configuration.
const PREFIX: &str = "/flowcontrol.apiserver.k8s.io/";
const SCHEMAS: &str = "/flowcontrol.apiserver.k8s.io/flowschemas/";
const LEVELS: &str = "/flowcontrol.apiserver.k8s.io/prioritylevelconfigurations/";

/// Interval at which borrowed seats are adjusted (Kubernetes' borrowingAdjustmentPeriod).
const ADJUSTMENT_PERIOD: Duration = Duration::from_secs(10);

/// Concurrently executing requests per core of the machine.
///
/// Kubernetes has 600 (400 reads and 200 writes) on any machine. Requests take little CPU time here
/// (`docs/reference/performance.md`), so more seats would not increase the throughput. A few requests
/// keep a core busy while the others wait for a disk; any beyond that wait in the runtime's own queue, which is not
/// fair. The cost of a flood for other users was simulated (`simulation`) for many values: above 8 executing requests
/// per core they are delayed, below 2 the cores idle while writes wait for the disk. A level has between a fiftieth
/// and two fifths of these seats, and can borrow until it has a quarter of all (see [`share::MAX_BORROWING_DIVISOR`]).
const SEATS_PER_CORE: usize = 32;
/// Minimum on small machines, so that each of Kubernetes' levels has more than one seat.
const MIN_SEATS: usize = 64;

/// Maximum time in a queue (Kubernetes' hard limit).
const MAX_QUEUE_WAIT: Duration = Duration::from_secs(60);

/// Returns the number of seats for this machine.
pub(crate) fn default_seats() -> usize {
    (cores() * SEATS_PER_CORE).max(MIN_SEATS)
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Priority and fairness of this server.
pub(crate) struct Fairness {
    store: Arc<Store>,
    served: Arc<ServedCell>,
    seats: usize,
    keys: RandomState,
    /// In the order of evaluation.
    flows: ArcSwap<Vec<Arc<Flow>>>,
    levels: Mutex<BTreeMap<String, LevelState>>,
    metrics: Metrics,
    pub(crate) watchers: WatchTracker,
    counts: Arc<Counts>,
    resumes: Turns,
}

/// A priority level with its configuration and limits.
struct LevelState {
    level: Arc<Level>,
    spec: LevelSpec,
    limits: Limits,
    demand: Demand,
    /// Its object was deleted. The level is removed when no requests are left in it.
    quiescing: bool,
}

impl Fairness {
    /// Starts with the mandatory configuration, until the stored one has been read.
    pub(crate) fn new(
        store: Arc<Store>,
        served: Arc<ServedCell>,
        seats: usize,
        registry: &prometheus::Registry,
    ) -> Result<Arc<Self>, prometheus::Error> {
        let fairness = Self {
            store,
            served,
            seats,
            keys: RandomState::new(),
            counts: Arc::new(Counts::new()),
            resumes: Turns::new(RESUMES_PER_CORE * cores()),
            flows: ArcSwap::default(),
            levels: Mutex::default(),
            metrics: Metrics::new(registry)?,
            watchers: WatchTracker::default(),
        };
        fairness.configure(&BTreeMap::new());
        Ok(Arc::new(fairness))
    }

    /// Applies the stored configuration and its changes. Calls `on_load` after each complete read.
    pub(crate) async fn follow(&self, on_load: impl Fn()) {
        let stored: Mutex<BTreeMap<String, Bytes>> = Mutex::default();
        let reset = |view: &View| {
            let all = view.range(PREFIX, None).filter_map(|o| Some((o.key.to_string(), bytes_of(&o)?)));
            let all = all.collect();
            self.configure(&all);
            *stored.lock() = all;
            on_load();
        };
        let change = |event: &Event| {
            let mut stored = stored.lock();
            match event.kind {
                EventKind::Put => {
                    if let Some(bytes) = bytes_of(&event.object) {
                        stored.insert(event.object.key.to_string(), bytes);
                    }
                }
                EventKind::Delete => {
                    stored.remove(&*event.object.key);
                }
            }
            self.configure(&stored);
        };
        self.store.follow_prefix(PREFIX, reset, change).await;
    }

    /// Waits for the turn of a node's resumed watch, or of a batch of them.
    pub(crate) async fn pace_resume(&self, is_urgent: bool) {
        self.resumes.wait(is_urgent).await;
    }

    /// Lends and reclaims seats periodically.
    pub(crate) async fn adjust_periodically(&self) {
        let mut ticks = tokio::time::interval(ADJUSTMENT_PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.tick().await;
        loop {
            ticks.tick().await;
            self.adjust();
        }
    }

    /// Applies stored objects. Requests keep their seats.
    pub(crate) fn configure(&self, stored: &BTreeMap<String, Bytes>) {
        let below = |prefix: &'static str| {
            stored.iter().filter(move |(key, _)| key.starts_with(prefix)).map(|(_, bytes)| &bytes[..])
        };
        let Objects { mut schemas, levels } = Objects::read(below(SCHEMAS), below(LEVELS)).completed();
        let uids: BTreeMap<String, Meta> =
            levels.iter().map(|l| (l.metadata.name.clone(), l.metadata.clone())).collect();
        let mut states = self.levels.lock();
        for level in states.values_mut() {
            level.quiescing = true;
        }
        for object in levels {
            let name = object.metadata.name;
            let limit_policy = limit_policy_of(&object.spec);
            let entry = states.entry(name).or_insert_with_key(|name| LevelState {
                level: Arc::new(Level::new(name, limit_policy, 0, self.counts.clock)),
                spec: object.spec.clone(),
                limits: Limits::default(),
                demand: Demand::default(),
                quiescing: false,
            });
            entry.quiescing = false;
            entry.spec = object.spec;
        }
        self.divide_seats(&mut states);
        classify::sort(&mut schemas);
        let has_schema = |level: &str, name: &str| {
            schemas.iter().any(|schema| {
                schema.metadata.name == name && schema.spec.priority_level_configuration.name == level
            })
        };
        self.metrics.retain(|level, schema| {
            states.contains_key(level) && (schema.is_empty() || has_schema(level, schema))
        });
        let flow = |schema: objects::FlowSchema| {
            let name = &schema.spec.priority_level_configuration.name;
            let level = states.get(name).filter(|k| !k.quiescing)?.level.clone();
            let uid = uids.get(name).map_or("", |meta| &meta.uid);
            let metrics = self.metrics.flow(name, &schema.metadata.name);
            Some(Arc::new(Flow::new(schema, level, uid, metrics)))
        };
        self.flows.store(Arc::new(schemas.into_iter().filter_map(flow).collect()));
    }

    /// Divides the seats by shares. New levels start halfway between their lower limit and their nominal seats.
    fn divide_seats(&self, states: &mut BTreeMap<String, LevelState>) {
        states.retain(|_, k| !k.quiescing || !k.level.set.lock().is_idle());
        let limits = share::nominal(self.seats, states.values().map(|k| &k.spec));
        for ((name, k), limits) in states.iter_mut().zip(limits) {
            self.metrics.limits(name, limits);
            let mut set = k.level.set.lock();
            // Borrowed seats are reset when the limits change.
            let current = if k.limits == limits { set.limit() } else { limits.initial() };
            k.limits = limits;
            self.metrics.current(name, current);
            k.level.configure(&mut set, limit_policy_of(&k.spec), current);
        }
    }

    /// Adjusts borrowed seats to the demand since the last adjustment.
    fn adjust(&self) {
        let mut states = self.levels.lock();
        let now = self.counts.clock.now();
        let mut inputs = Vec::with_capacity(states.len());
        for k in states.values_mut() {
            let mut set = k.level.set.lock();
            k.demand.update(set.take_demand(now));
            let exempt = k.spec.is_exempt();
            inputs.push(AllocationInput { exempt, limits: k.limits, current: set.limit(), demand: k.demand });
        }
        let (seats, fraction) = share::adjust(&inputs);
        self.metrics.fair_fraction(fraction);
        for (((name, k), input), seats) in states.iter().zip(&inputs).zip(seats) {
            let mut set = k.level.set.lock();
            k.level.configure(&mut set, limit_policy_of(&k.spec), seats);
            self.metrics.adjusted(name, input, seats, set.progress());
        }
        if states.values().any(|k| k.quiescing && k.level.set.lock().is_idle()) {
            self.divide_seats(&mut states);
        }
    }

    /// Returns the flow schema and level of a request.
    pub(crate) fn classify(&self, info: &RequestInfo, user: &User) -> Result<Arc<Flow>, Status> {
        let flows = self.flows.load();
        let found = flows.iter().find(|f| classify::matches(&f.rules, info, user));
        // Every user is either authenticated or not, and the catch-all schema matches both.
        let found = found.or_else(|| flows.iter().rfind(|f| f.name == CATCH_ALL));
        found.cloned().ok_or_else(|| Status::internal("no flow schema matches this request"))
    }

    /// Takes seats, and waits for them until `deadline` at most. Returns 429 if there are none.
    pub(crate) async fn acquire_seats(
        self: &Arc<Self>,
        flow: &Arc<Flow>,
        info: &Arc<RequestInfo>,
        user: &User,
        work: WorkEstimate,
        deadline: Instant,
    ) -> Result<Seat, Status> {
        let now = self.counts.clock.now();
        let hash =
            classify::flow_hash(&self.keys, &flow.name, classify::distinguisher(flow.method, info, user));
        let queued =
            ActiveRequest { flow: flow.clone(), info: info.clone(), user: user.name.clone(), wake: None };
        let (mut seat, wakeup) = {
            let mut set = flow.level.set.lock();
            let (ticket, seated) = match set.add_request(now, work, hash, queued, ActiveRequest::begin) {
                Ok(added) => added,
                Err(rejection) => {
                    drop(set);
                    match rejection {
                        Rejection::NoSeat => flow.metrics.no_seat.inc(),
                        Rejection::QueueFull => flow.metrics.queue_full.inc(),
                    }
                    flow.metrics.wait_rejected.observe(0.0);
                    return Err(self.rejection_status(flow));
                }
            };
            let wakeup = (!seated).then(|| {
                let (wake, wakeup) = tokio::sync::oneshot::channel();
                if let Some(queued) = set.data_mut(&ticket) {
                    queued.wake = Some(wake);
                }
                let length = set.length_of(&ticket);
                (wakeup, length, set.next_release())
            });
            (Seat::new(self.counts.clone(), flow.clone(), info, ticket, work, now), wakeup)
        };
        let Some((wakeup, length, next)) = wakeup else {
            seat.begin(now);
            return Ok(seat);
        };
        seat.queued(length);
        flow.level.schedule_release(next);
        let in_time = tokio::time::timeout_at(deadline, wakeup).await;
        if !matches!(in_time, Ok(Ok(()))) {
            flow.metrics.timed_out.inc();
            flow.level.set.lock().count_timeout();
            return Err(self.rejection_status(flow));
        }
        seat.begin(self.counts.clock.now());
        Ok(seat)
    }

    fn rejection_status(&self, flow: &Flow) -> Status {
        let second = self.counts.clock.now() / 1_000_000_000;
        let after = flow.level.dropped_requests.lock().add(second);
        let after = u32::try_from(after).unwrap_or(u32::MAX);
        Status::too_many_requests("Too many requests, please try again later.", after)
    }

    /// Returns the number of executing (reads, writes).
    pub(crate) fn executing(&self) -> (usize, usize) {
        self.counts.executing.current()
    }

    /// Returns the number of queued (reads, writes).
    pub(crate) fn queued(&self) -> (usize, usize) {
        self.counts.queued.current()
    }
}

/// Returns the object's bytes. One that cannot be read is ignored.
fn bytes_of(object: &Object) -> Option<Bytes> {
    object.bytes().inspect_err(|why| tracing::error!("flow control object ignored: {why}")).ok()
}

fn limit_policy_of(spec: &LevelSpec) -> LimitPolicy {
    match spec {
        LevelSpec::Exempt { .. } => LimitPolicy::Exempt,
        LevelSpec::Limited { limited } => match limited.limit_response {
            LimitResponse::Reject => LimitPolicy::Reject,
            LimitResponse::Queue { queuing } => LimitPolicy::Queue(queuing),
        },
    }
}

/// Waits for the request's seats, which it keeps while it executes. Returns `None` for requests without seats:
/// long-running ones, whose duration depends on the client (but the start of a watch is work like a list). The
/// classification of all others is recorded in the request's trail, also if they are rejected. `limit` is the request's
/// timeout.
pub(crate) async fn admit(
    fairness: &Arc<Fairness>,
    request: &Request,
    user: &User,
    limit: Duration,
) -> Result<Option<Seat>, Status> {
    let info = &request.info;
    // A storage migration waits for work or for its own pace.
    if (info.is_long_running() && info.verb != "watch") || info.path == "/trireme/v1/storage/migrate" {
        return Ok(None);
    }
    if user.node().is_some()
        && !request.stage_results.is_batched
        && estimate::is_resumed_watch(info, &request.query)
    {
        let wants_bookmark = request.headers.contains_key(api::well_known::EARLY_BOOKMARK_HEADER);
        fairness.pace_resume(api::responses::watch_batch::is_urgent(&info.resource, wants_bookmark)).await;
    }
    let flow = &fairness.classify(info, user)?;
    // Each request is classified once.
    let _ = request.stage_results.headers.set(flow.headers());
    let max_seats = flow.level.max_seats_per_request.load(Ordering::Relaxed);
    let work = match info.verb {
        "list" | "watch" if info.is_resource => {
            estimate::estimate_list((&fairness.store, &fairness.served), info, &request.query, max_seats)
                .await
        }
        "create" | "update" | "patch" | "delete" if info.is_resource => {
            let watchers = fairness.watchers.count(info);
            flow.metrics.watch_count.observe(watchers as f64);
            work::write(watchers, max_seats)
        }
        _ => WorkEstimate::ONE,
    };
    let start = Instant::now();
    let deadline = start + (limit / 4).min(MAX_QUEUE_WAIT);
    let acquired = fairness.acquire_seats(flow, info, user, work, deadline).await;
    request.stage_results.context.waited.add_queued(start.elapsed());
    request.stage_results.terminated.store(acquired.is_err(), Ordering::Relaxed);
    acquired.map(Some)
}
