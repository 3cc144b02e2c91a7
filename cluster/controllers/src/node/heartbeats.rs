//! Time of each node's last heartbeat, by this server's monotonic clock, so that a change of the system time makes
//! no node unreachable. Tracked while another server leads, too.

use crate::{caches::Caches, objects::name};
use bytes::Bytes;
use client::Change;
use futures::{StreamExt, future::OptionFuture};
use jiff::Timestamp;
use k8s_openapi::api::{coordination::v1::Lease, core::v1::Node};
use parking_lot::Mutex;
use rules::{
    fencing::UNREACHABLE,
    nodes::{LEASE_INTERVAL, has_agent},
    placement::taints,
};
use std::{
    collections::{HashMap, VecDeque},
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

/// Time within which connected agents receive a change of a Node.
const NODE_DELIVERY: Duration = Duration::from_secs(10);

/// Number of nodes that are remembered as the latest senders of a heartbeat.
const LATEST: usize = 4;

/// Number of deleted nodes whose last heartbeats are kept.
const MAX_DELETED: usize = 100;

/// Last heartbeats of all nodes. Clones share them.
#[derive(Clone)]
pub(crate) struct Heartbeats(Arc<Mutex<State>>);

struct State {
    last: HashMap<String, Instant>,
    /// Last renewals of the Leases.
    renewed: HashMap<String, Instant>,
    /// Last heartbeats of nodes that were unreachable when they were deleted. Their agents may still run.
    deleted: Vec<(String, Instant)>,
    /// Nodes that sent the latest heartbeats, the newest first.
    latest: VecDeque<String>,
    /// Last heartbeat of any node.
    newest: Option<Instant>,
    /// Missing heartbeats before this time do not count, as none could be written then.
    fresh_start: Option<Instant>,
    /// Last time when an agent sent a heartbeat again after its grace period.
    returned: Option<Instant>,
    /// Last time when each node lost the taint of unreachable nodes.
    untainted: HashMap<String, Instant>,
    /// Time without a heartbeat after which a node is unreachable.
    grace: Duration,
}

/// Last heartbeats of one node and of the others.
pub(super) struct LastHeartbeats {
    pub own: Instant,
    pub others: Vec<Instant>,
    pub returned: Option<Instant>,
}

impl Heartbeats {
    /// Starts to track heartbeats, until `stop`: the renewals of Leases, and those in between, which are `relayed`.
    pub fn start(
        caches: &Caches,
        mut relayed: Option<broadcast::Receiver<Bytes>>,
        grace: Duration,
        stop: CancellationToken,
    ) -> Self {
        let heartbeats = Self::new(grace);
        let recorder = heartbeats.clone();
        let mut leases = caches.node_leases.changes();
        let mut nodes = caches.nodes.changes();
        let known = caches.nodes.clone();
        let listen = async move {
            loop {
                tokio::select! {
                    Some(change) = leases.next() => {
                        let renewal = change.new.as_deref().and_then(renewed);
                        if renewal.is_some() && renewal != change.old.as_deref().and_then(renewed) {
                            let is_agent = known.get("", &change.key.name).is_some_and(|node| has_agent(&node));
                            recorder.record_renewal(&change.key.name, is_agent, Instant::now());
                        }
                    }
                    Some(names) = OptionFuture::from(relayed.as_mut().map(broadcast::Receiver::recv)) => match names {
                        // Other messages between the servers are JSON objects.
                        Ok(message) if message.starts_with(b"{") => {}
                        Ok(names) => recorder.record_relayed(String::from_utf8_lossy(&names).lines(), Instant::now()),
                        // Any node may have been among the missed ones.
                        Err(RecvError::Lagged(_)) => {
                            let all = known.list();
                            recorder.record_relayed(all.iter().map(|node| name(&node.metadata)), Instant::now());
                        }
                        Err(RecvError::Closed) => relayed = None,
                    },
                    Some(change) = nodes.next() => recorder.record_change(&change, Instant::now()),
                    else => break,
                }
            }
        };
        tokio::spawn(async move { stop.run_until_cancelled(listen).await });
        heartbeats
    }

    fn new(grace: Duration) -> Self {
        let state = State {
            last: HashMap::new(),
            renewed: HashMap::new(),
            deleted: Vec::new(),
            latest: VecDeque::new(),
            newest: None,
            fresh_start: None,
            returned: None,
            untainted: HashMap::new(),
            grace,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    fn record_renewal(&self, node: &str, is_agent: bool, now: Instant) {
        self.record(node, is_agent, now);
        self.0.lock().renewed.insert(node.to_owned(), now);
    }

    fn record_relayed<'n>(&self, nodes: impl Iterator<Item = &'n str>, now: Instant) {
        nodes.for_each(|node| self.record(node, true, now));
    }

    /// Returns the time by which the node's last heartbeat is newer than its Lease.
    pub(super) fn time_after_renewal(&self, node: &str) -> Duration {
        let state = self.0.lock();
        let times = state.last.get(node).zip(state.renewed.get(node));
        times.map_or(Duration::ZERO, |(last, renewed)| {
            last.saturating_duration_since(*renewed).min(LEASE_INTERVAL)
        })
    }

    fn record(&self, node: &str, is_agent: bool, now: Instant) {
        let mut state = self.0.lock();
        let mut before = state.last.insert(node.to_owned(), now);
        // A deleted node has registered again.
        state.deleted.retain(|(name, last)| {
            if name == node {
                before = Some(*last);
            }
            name != node
        });
        if is_agent && before.is_some_and(|before| now.saturating_duration_since(before) >= state.grace) {
            state.returned = Some(now);
        }
        state.newest = Some(now);
        state.latest.retain(|name| name != node);
        state.latest.push_front(node.to_owned());
        state.latest.truncate(LATEST);
    }

    fn record_change(&self, change: &Change<Node>, now: Instant) {
        let name = &change.key.name;
        let old = change.old.as_deref();
        let Some(node) = &change.new else { return self.remove_node(name, has_agent(change.latest()), now) };
        // The grace period of a new node begins now.
        if old.map(posted) != Some(posted(node)) {
            self.record(name, has_agent(node), now);
        }
        let is_tainted = |node: &Node| taints(node).iter().any(|taint| taint.key == UNREACHABLE);
        if old.is_some_and(is_tainted) && !is_tainted(node) {
            self.0.lock().untainted.insert(name.to_string(), now);
        }
    }

    /// Returns whether an agent that lost contact at `last` may still consider `node` unreachable.
    pub(super) fn may_seem_unreachable(&self, node: &str, last: Instant) -> bool {
        self.0.lock().untainted.get(node).is_some_and(|at| *at + NODE_DELIVERY > last)
    }

    /// Removes a deleted node.
    fn remove_node(&self, node: &str, is_agent: bool, now: Instant) {
        let mut state = self.0.lock();
        let last =
            state.last.remove(node).filter(|last| is_agent && now.saturating_duration_since(*last) >= LATE);
        state.latest.retain(|name| name != node);
        state.untainted.remove(node);
        state.renewed.remove(node);
        state.deleted.extend(last.map(|last| (node.to_owned(), last)));
        let excess = state.deleted.len().saturating_sub(MAX_DELETED);
        state.deleted.drain(..excess);
    }

    /// Returns the nodes other than `node` that sent the latest heartbeats.
    pub(super) fn latest_except(&self, node: &str) -> Vec<String> {
        self.0.lock().latest.iter().filter(|name| *name != node).take(LATEST - 1).cloned().collect()
    }

    /// Returns whether the node has just sent a heartbeat, in this term.
    pub fn is_connected(&self, node: &str, now: Instant) -> bool {
        let state = self.0.lock();
        state.last.get(node).is_some_and(|last| {
            now.saturating_duration_since(*last) < LATE && state.fresh_start.is_none_or(|start| *last > start)
        })
    }

    /// Restarts the grace period of every node. Leadership is lost within seconds if the store accepts no writes,
    /// so each new term may follow a time in which no node could write a heartbeat.
    pub fn begin_term(&self, now: Instant) {
        self.0.lock().fresh_start = Some(now);
    }

    /// Returns the time since the node's last heartbeat or the start of the term; if there was no heartbeat,
    /// starts to count now.
    pub fn time_since_heartbeat(&self, node: &str, now: Instant) -> Duration {
        let mut state = self.0.lock();
        let last = *state.last.entry(node.to_owned()).or_insert(now);
        now.saturating_duration_since(state.fresh_start.map_or(last, |start| start.max(last)))
    }

    /// Returns the time since the last heartbeat of any node or the start of the term.
    pub fn time_since_any_heartbeat(&self, now: Instant) -> Duration {
        let state = self.0.lock();
        let last = state.newest.into_iter().chain(state.fresh_start).max();
        last.map_or(Duration::ZERO, |last| now.saturating_duration_since(last))
    }

    /// Returns the last heartbeats of the node, of the other agents, and of agents that were unreachable when their
    /// Nodes were deleted, including those in earlier terms. A Lease may outlive its Node.
    pub(super) fn last_heartbeats(
        &self,
        node: &str,
        is_agent: impl Fn(&str) -> bool,
        now: Instant,
    ) -> LastHeartbeats {
        let state = self.0.lock();
        let others =
            state.last.iter().filter(|(name, _)| *name != node && is_agent(name)).map(|(_, last)| *last);
        LastHeartbeats {
            own: state.last.get(node).copied().unwrap_or(now),
            others: others.chain(state.deleted.iter().map(|(_, last)| *last)).collect(),
            returned: state.returned,
        }
    }
}

pub(super) fn renewed(lease: &Lease) -> Option<Timestamp> {
    lease.spec.as_ref()?.renew_time.as_ref().map(|t| t.0)
}

/// Returns when the node itself last updated its status.
fn posted(node: &Node) -> Option<Timestamp> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|c| c.type_ == "Ready")?.last_heartbeat_time.as_ref().map(|t| t.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_restarts_with_each_heartbeat() {
        let heartbeats = Heartbeats::new(Duration::from_secs(5));
        let start = Instant::now();
        let second = |second| start + Duration::from_secs(second);
        let since_heartbeat = |at| heartbeats.time_since_heartbeat("n", second(at)).as_secs();
        assert_eq!([since_heartbeat(1), since_heartbeat(4)], [0, 3], "counted from the first call on");
        heartbeats.record("n", true, second(5));
        assert_eq!([since_heartbeat(5), since_heartbeat(7), since_heartbeat(4)], [0, 2, 0]);
        heartbeats.begin_term(second(9));
        assert_eq!([since_heartbeat(9), since_heartbeat(12)], [0, 3], "an election gives a fresh start");
        heartbeats.record("other", true, second(10));
        assert_eq!([since_heartbeat(12), heartbeats.time_since_any_heartbeat(second(12)).as_secs()], [3, 2]);
        assert_eq!(
            heartbeats.last_heartbeats("n", |_| true, second(12)).own,
            second(5),
            "the agent does not see an election"
        );
    }

    #[test]
    fn relayed_heartbeats_count_and_date_the_lease() {
        let heartbeats = Heartbeats::new(Duration::from_secs(5));
        let start = Instant::now();
        let second = |second| start + Duration::from_secs(second);
        heartbeats.record_renewal("a", true, second(0));
        for (at, after_renewal) in [(1, 1), (4, 4), (30, 10)] {
            heartbeats.record_relayed("a\nb".lines(), second(at));
            assert_eq!(heartbeats.time_since_heartbeat("b", second(at + 1)).as_secs(), 1);
            assert_eq!(
                ["a", "b"].map(|node| heartbeats.time_after_renewal(node).as_secs()),
                [after_renewal, 0]
            );
        }
    }

    #[test]
    fn a_deleted_node_may_have_been_isolated_together_with_others() {
        let heartbeats = Heartbeats::new(Duration::from_secs(5));
        let start = Instant::now();
        let second = |second| start + Duration::from_secs(second);
        for node in ["unreachable", "alive"] {
            heartbeats.record(node, true, second(0));
        }
        heartbeats.record("alive", true, second(9));
        for node in ["unreachable", "alive"] {
            heartbeats.remove_node(node, true, second(10));
        }
        assert_eq!(heartbeats.last_heartbeats("n", |_| true, second(10)).others, [second(0)]);
        heartbeats.record("unreachable", true, second(20));
        let last_heartbeats = heartbeats.last_heartbeats("n", |_| true, second(20));
        assert_eq!(
            (last_heartbeats.others, last_heartbeats.returned),
            (vec![second(20)], Some(second(20))),
            "the node has returned"
        );
    }

    #[test]
    fn the_return_of_a_node_takes_time_to_reach_the_agents() {
        let heartbeats = Heartbeats::new(Duration::from_secs(5));
        let start = Instant::now();
        let second = |second| start + Duration::from_secs(second);
        let tainted =
            serde_json::json!({ "spec": { "taints": [{ "key": UNREACHABLE, "effect": "NoSchedule" }] } });
        let old = Some(Arc::new(crate::testing::object(tainted)));
        let new = Some(Arc::default());
        heartbeats.record_change(
            &Change { key: client::ObjectKey::new("", "n"), old, new, stored: None },
            second(20),
        );
        let seems_unreachable =
            [5, 20, 29, 30].map(|last| heartbeats.may_seem_unreachable("n", second(last)));
        assert_eq!(seems_unreachable, [true, true, true, false]);
        assert!(!heartbeats.may_seem_unreachable("other", second(20)));
    }

    #[test]
    fn the_pauses_of_a_kubelet_are_no_returns() {
        let heartbeats = Heartbeats::new(Duration::from_secs(5));
        let start = Instant::now();
        let later = start + Duration::from_secs(10);
        heartbeats.record("kubelet", false, start);
        heartbeats.record("kubelet", false, later);
        assert_eq!(heartbeats.last_heartbeats("n", |_| false, later).returned, None);
        assert_eq!(heartbeats.latest_except("n"), ["kubelet"]);
    }

    #[test]
    fn a_node_returns_after_its_grace_period() {
        let heartbeats = Heartbeats::new(Duration::from_secs(5));
        let start = Instant::now();
        let second = |second| start + Duration::from_secs(second);
        for (at, returned) in [(0, None), (4, None), (9, Some(9)), (10, Some(9))] {
            heartbeats.record("a", true, second(at));
            let last_heartbeats = heartbeats.last_heartbeats("b", |_| true, second(at));
            assert_eq!(last_heartbeats.returned, returned.map(second), "{at}");
            assert_eq!(last_heartbeats.others, [second(at)]);
            assert!(
                heartbeats.last_heartbeats("b", |name| name != "a", second(at)).others.is_empty(),
                "a is deleted"
            );
        }
    }
}
