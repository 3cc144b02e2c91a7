//! Time of each node's last heartbeat, by this server's monotonic clock, so that a change of the system time makes
//! no node unreachable. Tracked while another server leads, too.

use super::options::KUBERNETES_GRACE;
use crate::caches::Caches;
use api::accessors::Conditions;
use bytes::Bytes;
use client::Change;
use fencing::Silence;
use futures::{StreamExt, future::OptionFuture};
use jiff::Timestamp;
use k8s_openapi::api::{coordination::v1::Lease, core::v1::Node};
use parking_lot::Mutex;
use std::{
    collections::{HashMap, VecDeque},
    ops::Range,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::broadcast::{self, error::RecvError},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

/// A node without a heartbeat for this long may be isolated: heartbeats are sent every second.
const LATE: Duration = Duration::from_secs(2);

/// A stall of the store has lasted about this long when it is noticed.
const STALL_DETECTION: Duration = Duration::from_secs(2);

/// Number of nodes that are remembered as the latest senders of a heartbeat.
const LATEST: usize = 4;

/// Returns the time on a clock that no time daemon can slew. It measures the age of the servers' promises to nodes.
pub type PromiseClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// Last heartbeats of all nodes. Clones share them.
#[derive(Clone)]
pub(crate) struct Heartbeats {
    state: Arc<Mutex<State>>,
    promise_clock: PromiseClock,
}

#[derive(Default)]
struct State {
    nodes: HashMap<String, NodeHeartbeats>,
    /// Version of each Lease, and the time by the [`PromiseClock`] at which it was first seen.
    leases: HashMap<String, (u64, Duration)>,
    /// Nodes that sent the latest heartbeats, the newest first.
    latest: VecDeque<String>,
    /// Like [`NodeHeartbeats::counted_from`], for the last heartbeat of any node.
    newest: Option<Instant>,
    /// Start of the term, or end of its last stall.
    resumed: Option<Instant>,
    /// Time without a heartbeat after which a node is unreachable.
    grace: Duration,
}

/// The heartbeats of one node.
#[derive(Clone, Debug)]
pub(super) struct NodeHeartbeats {
    pub last: Instant,
    /// The last gap between two heartbeats that was longer than the grace period.
    pub absence: Option<Range<Instant>>,
    /// The last heartbeat, moved forward by the time for which none could be written.
    counted_from: Instant,
    /// The last heartbeat that has arrived, and was not just assumed after lost messages.
    heard: Option<Instant>,
    /// See [`Heartbeats::report_when_late`].
    is_watched: bool,
}

impl NodeHeartbeats {
    fn new(now: Instant) -> NodeHeartbeats {
        NodeHeartbeats { last: now, absence: None, counted_from: now, heard: None, is_watched: false }
    }

    fn advance(&mut self, grace: Duration, now: Instant) {
        if now - self.last >= grace {
            self.absence = Some(self.last..now);
        }
        self.last = now;
        self.counted_from = now;
    }
}

impl Heartbeats {
    /// Starts to track heartbeats, until `stop`: the writes of Leases, and the others, which are `relayed`.
    pub fn start(
        caches: &Caches,
        mut relayed: Option<broadcast::Receiver<Bytes>>,
        grace: Duration,
        promise_clock: PromiseClock,
        stop: CancellationToken,
    ) -> Self {
        let heartbeats = Self::new(grace, promise_clock);
        let recorder = heartbeats.clone();
        let mut leases = caches.node_leases.changes();
        let mut nodes = caches.nodes.changes();
        let existing = caches.nodes.clone();
        let listen = async move {
            loop {
                tokio::select! {
                    Some(change) = leases.next() => recorder.record_lease(&change, Instant::now()),
                    Some(names) = OptionFuture::from(relayed.as_mut().map(broadcast::Receiver::recv)) => match names {
                        // Other messages between the servers are JSON objects.
                        Ok(message) if message.starts_with(b"{") => {}
                        Ok(names) => recorder.record(&String::from_utf8_lossy(&names), Instant::now()),
                        Err(RecvError::Lagged(_)) => recorder.record_missed(Instant::now()),
                        Err(RecvError::Closed) => relayed = None,
                    },
                    Some(change) = nodes.next() => {
                        recorder.record_change(&change, Instant::now());
                        if change.new.is_none() {
                            recorder.forget_silent(|node| existing.get("", node).is_none(), Instant::now());
                        }
                    }
                    else => break,
                }
            }
        };
        tokio::spawn(async move { stop.run_until_cancelled(listen).await });
        heartbeats
    }

    fn new(grace: Duration, promise_clock: PromiseClock) -> Self {
        Self { state: Arc::new(Mutex::new(State { grace, ..State::default() })), promise_clock }
    }

    fn record_lease(&self, change: &Change<Lease>, now: Instant) {
        let node = &*change.key.name;
        let renewal = change.new.as_deref().and_then(renewed);
        if renewal.is_some() && renewal != change.old.as_deref().and_then(renewed) {
            self.record(node, now);
        }
        let leases = &mut self.state.lock().leases;
        match change.new.as_deref().and_then(lease_version) {
            Some(version) if leases.get(node).is_some_and(|(known, _)| *known == version) => {}
            Some(version) => drop(leases.insert(node.to_owned(), (version, (self.promise_clock)()))),
            None => drop(leases.remove(node)),
        }
    }

    /// Handles lost messages, which may have named any node. A node that no other message has named for long was not among them.
    fn record_missed(&self, now: Instant) {
        let state = &mut *self.state.lock();
        for known in state.nodes.values_mut() {
            if known.heard.is_some_and(|heard| now - heard < KUBERNETES_GRACE / 2) {
                known.advance(state.grace, now);
                state.newest = Some(now);
            }
        }
    }

    /// Records a heartbeat of the nodes in `names`, one on each line.
    fn record(&self, names: &str, now: Instant) {
        let state = &mut *self.state.lock();
        let names: Vec<&str> = names.lines().filter(|name| !name.is_empty()).collect();
        for &node in &names {
            let known = match state.nodes.get_mut(node) {
                Some(known) => known,
                None => state.nodes.entry(node.to_owned()).or_insert(NodeHeartbeats::new(now)),
            };
            known.advance(state.grace, now);
            known.heard = Some(now);
            state.newest = Some(now);
        }
        for &node in &names[names.len().saturating_sub(LATEST)..] {
            state.latest.retain(|name| name != node);
            state.latest.push_front(node.to_owned());
        }
        state.latest.truncate(LATEST);
    }

    /// Makes [`Self::take_late`] return the node once, when its heartbeats stop.
    pub(super) fn report_when_late(&self, node: &str, now: Instant) {
        self.state.lock().nodes.entry(node.to_owned()).or_insert(NodeHeartbeats::new(now)).is_watched = true;
    }

    /// Returns the watched nodes that have sent no heartbeat for `limit`, in the order of their names.
    pub(super) fn take_late(&self, limit: Duration, now: Instant) -> Vec<String> {
        let mut late = Vec::new();
        for (node, known) in &mut self.state.lock().nodes {
            if known.is_watched && now - known.counted_from >= limit {
                known.is_watched = false;
                late.push(node.clone());
            }
        }
        late.sort_unstable();
        late
    }

    fn record_change(&self, change: &Change<Node>, now: Instant) {
        let name = &*change.key.name;
        let Some(node) = &change.new else {
            let mut state = self.state.lock();
            state.nodes.remove(name);
            return state.latest.retain(|latest| latest != name);
        };
        // The grace period of a new node begins now.
        if change.old.as_deref().map(posted) != Some(posted(node)) {
            self.record(name, now);
        }
    }

    /// Removes the records of machines that went on to send heartbeats after their Node was deleted.
    fn forget_silent(&self, is_deleted: impl Fn(&str) -> bool, now: Instant) {
        self.state
            .lock()
            .nodes
            .retain(|node, known| now - known.last < KUBERNETES_GRACE || !is_deleted(node));
    }

    /// Returns the nodes other than `node` that sent the latest heartbeats.
    pub(super) fn latest_except(&self, node: &str) -> Vec<String> {
        self.state.lock().latest.iter().filter(|name| *name != node).take(LATEST - 1).cloned().collect()
    }

    /// Restarts the grace period of every node, as Kubernetes does. A new term may follow an outage of unknown length.
    pub fn begin_term(&self, now: Instant) {
        let mut state = self.state.lock();
        state.nodes.values_mut().for_each(|known| known.counted_from = now);
        state.newest = Some(now);
        state.resumed = Some(now);
    }

    /// Takes a stall of the store out of the grace period of every node. The time between stalls still adds up.
    pub fn subtract_stall(&self, noticed: Instant, now: Instant) {
        let mut state = self.state.lock();
        let healthy = state.resumed.map_or(Duration::ZERO, |resumed| noticed - resumed);
        let stall = now - noticed + STALL_DETECTION.min(healthy / 2);
        let moved = |from: Instant| (from + stall).min(now);
        state.nodes.values_mut().for_each(|known| known.counted_from = moved(known.counted_from));
        state.newest = state.newest.map(moved);
        state.resumed = Some(now);
    }

    /// Runs `work`, and treats each pause of this process as a stall. Returns the time of the end, or of a pause just before it.
    pub async fn subtract_pauses_during(&self, work: impl Future<Output = ()>) -> Instant {
        let mut work = std::pin::pin!(work);
        loop {
            let due = Instant::now() + LATE / 2;
            if tokio::time::timeout_at(due, &mut work).await.is_ok() {
                return due.min(Instant::now());
            }
            if due.elapsed() >= LATE {
                self.subtract_stall(due, Instant::now());
            }
        }
    }

    /// Returns the time without a heartbeat that counts against the node; if there was none, starts to count now.
    pub fn time_since_heartbeat(&self, node: &str, now: Instant) -> Duration {
        now - self.state.lock().nodes.entry(node.to_owned()).or_insert(NodeHeartbeats::new(now)).counted_from
    }

    /// Like [`Self::time_since_heartbeat`], for the last heartbeat of any node.
    pub fn time_since_any_heartbeat(&self, now: Instant) -> Duration {
        self.state.lock().newest.map_or(Duration::ZERO, |last| now - last)
    }

    /// Returns the heartbeats of a node, including those in earlier terms.
    pub(super) fn of_node(&self, node: &str) -> Option<NodeHeartbeats> {
        self.state.lock().nodes.get(node).cloned()
    }

    /// Returns the version of the node's Lease, and a time for which that has certainly existed; `None` without a Lease.
    /// The cache may lack a newer version.
    pub(super) fn silence(&self, node: &str, now: Instant) -> Option<Silence> {
        let state = self.state.lock();
        let (version, seen) = *state.leases.get(node)?;
        // Heartbeats that are not stored are no promises, but they show that it is not worth asking the witnesses.
        let since_heartbeat = state.nodes.get(node).map_or(Duration::MAX, |known| now - known.last);
        Some(Silence { version, duration: (self.promise_clock)().saturating_sub(seen).min(since_heartbeat) })
    }
}

pub(super) fn lease_version(lease: &Lease) -> Option<u64> {
    lease.metadata.resource_version.as_ref()?.parse().ok()
}

fn renewed(lease: &Lease) -> Option<Timestamp> {
    lease.spec.as_ref()?.renew_time.as_ref().map(|t| t.0)
}

/// Returns when the node itself last updated its status.
fn posted(node: &Node) -> Option<Timestamp> {
    node.condition("Ready")?.last_heartbeat_time.as_ref().map(|t| t.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start() -> (Heartbeats, impl Fn(u64) -> Instant) {
        let start = Instant::now();
        (Heartbeats::new(Duration::from_secs(5), Arc::new(Duration::default)), move |second| {
            start + Duration::from_secs(second)
        })
    }

    fn lease(version: Option<&str>) -> Change<Lease> {
        let new = version.map(|version| {
            crate::testing::object(serde_json::json!({ "metadata": { "resourceVersion": version } }))
        });
        Change { key: client::ObjectKey::new("", "n"), old: None, new: new.map(Arc::new), stored: None }
    }

    #[test]
    fn the_time_restarts_with_each_heartbeat() {
        let (heartbeats, second) = start();
        let since_heartbeat = |at| heartbeats.time_since_heartbeat("n", second(at)).as_secs();
        assert_eq!([since_heartbeat(1), since_heartbeat(4)], [0, 3], "counted from the first call on");
        heartbeats.record("n", second(5));
        assert_eq!([since_heartbeat(5), since_heartbeat(7), since_heartbeat(4)], [0, 2, 0]);
        heartbeats.begin_term(second(9));
        assert_eq!([since_heartbeat(9), since_heartbeat(12)], [0, 3], "an election gives a fresh start");
        heartbeats.record("other", second(10));
        assert_eq!([since_heartbeat(12), heartbeats.time_since_any_heartbeat(second(12)).as_secs()], [3, 2]);
        assert_eq!(heartbeats.of_node("n").unwrap().last, second(5));
        assert_eq!(heartbeats.latest_except("n"), ["other"]);
    }

    #[test]
    fn the_time_between_stalls_adds_up() {
        for (period, stall, expected) in [(20, 1, 170), (4, 2, 10), (1000, 990, 80)] {
            let (heartbeats, second) = start();
            heartbeats.record("dead", second(0));
            heartbeats.begin_term(second(0));
            for end in (1..=10).map(|round| round * period) {
                heartbeats.record("alive", second(end - stall - 1));
                heartbeats.subtract_stall(second(end - stall), second(end));
            }
            let found = ["dead", "alive"]
                .map(|node| heartbeats.time_since_heartbeat(node, second(10 * period)).as_secs());
            assert_eq!(found, [expected, 0], "{stall} s of {period} s");
        }
    }

    #[test]
    fn lost_messages_that_recur_do_not_hide_a_dead_node() {
        let (heartbeats, second) = start();
        heartbeats.record("n", second(0));
        for at in (10..=100).step_by(10) {
            heartbeats.record("alive", second(at - 9));
            heartbeats.record_missed(second(at));
        }
        assert_eq!(heartbeats.time_since_heartbeat("n", second(100)).as_secs(), 80);
        assert_eq!(heartbeats.time_since_heartbeat("alive", second(100)).as_secs(), 0);
    }

    #[test]
    fn only_watched_nodes_without_heartbeats_are_reported_and_only_once() {
        let (heartbeats, second) = start();
        heartbeats.record("alive\ndead\nkubelet", second(0));
        heartbeats.report_when_late("alive", second(0));
        heartbeats.report_when_late("dead", second(0));
        for (at, expected) in [(1, ""), (2, "dead"), (3, "")] {
            heartbeats.record("alive", second(at));
            assert_eq!(heartbeats.take_late(LATE, second(at)).join(" "), expected);
        }
    }

    #[test]
    fn a_promise_of_the_servers_ages_with_the_version_of_the_lease() {
        let (mut heartbeats, second) = start();
        let promise_time = Arc::new(Mutex::new(Duration::ZERO));
        let set_promise_time = |second| *promise_time.lock() = Duration::from_secs(second);
        let read = promise_time.clone();
        heartbeats.promise_clock = Arc::new(move || *read.lock());
        for (at, version, expected) in [
            (0, Some("7"), Some((7, 50))),
            (10, Some("7"), Some((7, 50))),
            (20, Some("9"), Some((9, 30))),
            (30, None, None),
        ] {
            set_promise_time(at);
            heartbeats.record_lease(&lease(version), second(at));
            heartbeats.begin_term(second(at + 1));
            set_promise_time(50);
            // A time daemon has sped up the monotonic clock.
            let silence = heartbeats.silence("n", second(54));
            assert_eq!(
                silence.map(|silence| (silence.version, silence.duration.as_secs())),
                expected,
                "{at}"
            );
        }
    }

    #[test]
    fn a_node_returns_after_its_grace_period() {
        let (heartbeats, second) = start();
        for (at, absence) in [(0, None), (4, None), (9, Some((4, 9))), (10, Some((4, 9)))] {
            heartbeats.record("a", second(at));
            assert_eq!(
                heartbeats.of_node("a").unwrap().absence,
                absence.map(|(from, to)| second(from)..second(to)),
                "{at}"
            );
        }
    }
}
