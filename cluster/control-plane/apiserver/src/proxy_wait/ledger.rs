//! Revisions through which service proxies have applied the EndpointSlices. Pure.
//!
//! A server records the nodes whose watches it serves, and one revision for all nodes of each other server. A wait asks for a
//! revision. After [`PATIENCE`] that revision is overdue: a node or server below it is ignored until it has caught up.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use registry::storage::Revision;
use rules::nodes::LARGE_CLUSTER_NODES;
use serde::{Deserialize, Serialize};
use store::MemberId;
use tokio::time::Instant;

/// Time in which a server or a gateway pod must confirm.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);
/// The same for a node. Its server must report the result before its own time is over.
const NODE_PATIENCE: Duration = Duration::from_millis(4500);
/// A node counts for this long after the end of its watch: it renews the watch, or moves to another server.
const RECONNECT_TIME: Duration = Duration::from_secs(1);
/// Most names in a report or a log line.
const MAX_NAMES: usize = 10;

/// Message to the other servers.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    pub server: MemberId,
    /// Revision for which a request to that server waits.
    asked: Option<Revision>,
    /// Revision that all its nodes have applied, except for the ignored ones.
    applied: Revision,
    /// Its nodes that are ignored from now on.
    late: Vec<String>,
}

#[derive(Default)]
pub(super) struct Ledger {
    nodes: HashMap<String, NodeProxy>,
    servers: BTreeMap<MemberId, Revision>,
    /// Asked revisions in ascending order, each with the time of its ask.
    asks: VecDeque<(Revision, Instant)>,
    asked: Revision,
    overdue_for_nodes: Revision,
    overdue_for_servers: Revision,
    /// The last nodes and servers that became late, with the time of that.
    last_late: VecDeque<(Instant, String)>,
    unreported: Unreported,
    /// Highest asked revision that the other servers have got as applied.
    reported: Revision,
}

struct NodeProxy {
    applied: Revision,
    watches: usize,
    /// End of the [`RECONNECT_TIME`], while it has no watch.
    expires: Option<Instant>,
}

#[derive(Default, PartialEq)]
struct Unreported {
    asked: Option<Revision>,
    late: Vec<String>,
    /// The others may ignore this server, because it was down.
    has_first_node: bool,
}

impl Ledger {
    /// Records a node's watch, which sends the changes after `from`.
    pub(super) fn open_watch(&mut self, node: &str, from: Revision) {
        self.unreported.has_first_node |= self.nodes.is_empty();
        let new = NodeProxy { applied: from, watches: 0, expires: None };
        let known = self.nodes.entry(node.to_owned()).or_insert(new);
        *known = NodeProxy { applied: known.applied.max(from), watches: known.watches + 1, expires: None };
    }

    pub(super) fn close_watch(&mut self, node: &str, now: Instant) {
        // The nodes of a large cluster wait for up to 3.4 s before they resume this watch on a new connection.
        let time = if self.nodes.len() < LARGE_CLUSTER_NODES { RECONNECT_TIME } else { NODE_PATIENCE };
        let known = self.nodes.get_mut(node).expect("a node with a watch is not removed");
        known.watches -= 1;
        known.expires = (known.watches == 0).then_some(now + time);
    }

    /// Records a confirmation. Returns whether a wait may depend on it.
    pub(super) fn confirm(&mut self, node: &str, revision: Revision) -> bool {
        let Some(known) = self.nodes.get_mut(node) else { return false };
        let was_behind = known.applied < self.asked;
        known.applied = known.applied.max(revision);
        was_behind
    }

    /// Begins a wait on this server. `others`: the other members of the store.
    pub(super) fn ask(&mut self, revision: Revision, others: &[MemberId], now: Instant) {
        let applied = |id: &MemberId| (*id, self.servers.get(id).copied().unwrap_or(0));
        self.servers = others.iter().map(applied).collect();
        if self.add_ask(revision, now) {
            self.unreported.asked = Some(revision);
        }
    }

    /// Returns whether the revision is higher than all that were asked for.
    fn add_ask(&mut self, revision: Revision, now: Instant) -> bool {
        let is_new = revision > self.asked;
        if is_new {
            self.asked = revision;
            self.asks.push_back((revision, now));
        }
        is_new
    }

    /// Records the report of another server.
    pub(super) fn receive(&mut self, report: Report, now: Instant) {
        let applied = self.servers.entry(report.server).or_default();
        *applied = report.applied.max(*applied);
        if let Some(revision) = report.asked {
            self.add_ask(revision, now);
            // That server may have restarted since the last report.
            self.reported = self.reported.min(revision.saturating_sub(1));
        }
        self.record_late(&report.late, now);
    }

    fn record_late(&mut self, names: &[String], now: Instant) {
        names.iter().for_each(|name| self.last_late.push_front((now, name.clone())));
        self.last_late.truncate(MAX_NAMES);
    }

    /// Ends the times that are over. Returns the nodes and servers that are ignored from now on.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<String> {
        self.nodes.retain(|_, node| node.expires.is_none_or(|at| at > now));
        let overdue = |patience| {
            let old = self.asks.iter().take_while(|(_, at)| *at + patience <= now);
            old.last().map_or(0, |(revision, _)| *revision)
        };
        let for_nodes = overdue(NODE_PATIENCE);
        let for_servers = overdue(PATIENCE);
        let mut late = Vec::from_iter(self.nodes_behind(for_nodes));
        if !late.is_empty() {
            self.unreported.late.clone_from(&late);
        }
        late.extend(self.servers_behind(for_servers));
        self.record_late(&late, now);
        self.overdue_for_nodes = self.overdue_for_nodes.max(for_nodes);
        self.overdue_for_servers = self.overdue_for_servers.max(for_servers);
        while self.asks.pop_front_if(|(revision, _)| *revision <= for_servers).is_some() {}
        late
    }

    /// Returns the time of the next call of [`Ledger::expire`].
    pub(super) fn next_expiry(&self) -> Option<Instant> {
        let for_nodes = self.asks.iter().find(|(revision, _)| *revision > self.overdue_for_nodes);
        let asks =
            [for_nodes.map(|(_, at)| *at + NODE_PATIENCE), self.asks.front().map(|(_, at)| *at + PATIENCE)];
        self.nodes.values().map(|node| node.expires).chain(asks).flatten().min()
    }

    /// Returns the revision up to which waits are over.
    pub(super) fn confirmed(&self) -> Revision {
        let servers = self.servers.values().copied().filter(|applied| *applied >= self.overdue_for_servers);
        servers.fold(self.applied_here(), Revision::min)
    }

    fn applied_here(&self) -> Revision {
        let nodes = self.nodes.values().map(|node| node.applied);
        nodes.filter(|applied| *applied >= self.overdue_for_nodes).min().unwrap_or(self.asked)
    }

    /// Returns the nodes and servers that have held up a wait since its `start` without confirming.
    pub(super) fn missing(&self, revision: Revision, start: Instant) -> Vec<String> {
        let late = self.last_late.iter().filter(|(at, _)| *at >= start).map(|(_, name)| name.clone());
        late.chain(self.nodes_behind(revision)).chain(self.servers_behind(revision)).collect()
    }

    /// Returns the servers that are below a revision, and not ignored.
    fn servers_behind(&self, revision: Revision) -> impl Iterator<Item = String> {
        let awaited = self.overdue_for_servers..revision;
        let servers = self.servers.iter().filter(move |(_, applied)| awaited.contains(applied));
        servers.map(|(id, _)| format!("nodes of member {id}"))
    }

    /// Like [`Ledger::servers_behind`], for the first nodes.
    fn nodes_behind(&self, revision: Revision) -> impl Iterator<Item = String> {
        let nodes = self
            .nodes
            .iter()
            .filter(move |(_, node)| (self.overdue_for_nodes..revision).contains(&node.applied));
        nodes.take(MAX_NAMES).map(|(name, _)| format!("node {name}"))
    }

    /// Returns the next report of this server, if the others need one.
    pub(super) fn take_report(&mut self, server: MemberId) -> Option<Report> {
        let applied = self.applied_here();
        let answered = applied.min(self.asked);
        if answered <= self.reported && self.unreported == Unreported::default() {
            return None;
        }
        self.reported = self.reported.max(answered);
        let Unreported { asked, late, .. } = std::mem::take(&mut self.unreported);
        Some(Report { server, asked, applied, late })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a ledger whose nodes have applied revision 10.
    fn with_nodes(names: &[&str]) -> Ledger {
        let mut ledger = Ledger::default();
        names.iter().for_each(|name| ledger.open_watch(name, 10));
        assert_eq!(ledger.take_report(0).is_some(), !names.is_empty(), "a server announces its first node");
        ledger
    }

    #[test]
    fn a_wait_needs_each_node_until_it_is_late_or_gone() {
        let mut ledger = with_nodes(&["a", "hangs", "leaves"]);
        let start = Instant::now();
        ledger.ask(20, &[], start);
        for (node, revision, is_awaited) in [("a", 20, true), ("a", 15, false), ("stranger", 99, false)] {
            assert_eq!(ledger.confirm(node, revision), is_awaited, "{node} {revision}");
        }
        ledger.close_watch("leaves", start);
        assert_eq!(ledger.next_expiry(), Some(start + RECONNECT_TIME));
        assert!(ledger.expire(start + RECONNECT_TIME).is_empty());
        assert_eq!((ledger.confirmed(), ledger.missing(20, start)), (10, vec!["node hangs".to_owned()]));
        assert_eq!(ledger.expire(start + PATIENCE), ["node hangs"]);
        assert_eq!((ledger.confirmed(), ledger.missing(20, start)), (20, vec!["node hangs".to_owned()]));

        let later = start + 2 * PATIENCE;
        ledger.ask(30, &[], later);
        ledger.confirm("a", 30);
        assert_eq!((ledger.confirmed(), ledger.missing(30, later)), (30, vec![]), "it is ignored");
        ledger.confirm("hangs", 30);
        ledger.ask(40, &[], later);
        ledger.confirm("a", 40);
        assert_eq!(ledger.confirmed(), 30, "it counts again");
    }

    #[test]
    fn a_node_counts_while_it_renews_its_watch() {
        let mut ledger = with_nodes(&["a"]);
        let start = Instant::now();
        ledger.ask(20, &[], start);
        ledger.close_watch("a", start);
        ledger.expire(start + RECONNECT_TIME / 2);
        assert_eq!(ledger.confirmed(), 10);
        ledger.open_watch("a", 12);
        ledger.expire(start + RECONNECT_TIME);
        assert_eq!(ledger.confirmed(), 12);
    }

    #[test]
    fn servers_report_once_for_all_their_nodes() {
        let mut first = with_nodes(&[]);
        let mut second = with_nodes(&["a", "b"]);
        let start = Instant::now();
        first.ask(20, &[2], start);
        second.receive(first.take_report(1).unwrap(), start);
        first.receive(second.take_report(2).unwrap(), start);
        second.confirm("a", 20);
        assert_eq!((first.take_report(1), second.take_report(2), first.confirmed()), (None, None, 10));
        second.confirm("b", 25);
        first.receive(second.take_report(2).unwrap(), start);
        assert_eq!((first.take_report(1), second.take_report(2), first.confirmed()), (None, None, 20));

        let mut restarted = with_nodes(&[]);
        restarted.ask(20, &[2], start);
        second.receive(restarted.take_report(1).unwrap(), start);
        restarted.receive(second.take_report(2).unwrap(), start);
        assert_eq!(restarted.confirmed(), 20);
    }

    #[test]
    fn late_nodes_of_other_servers_are_named_and_silent_servers_are_ignored() {
        let mut first = with_nodes(&[]);
        let mut second = with_nodes(&["hangs"]);
        let start = Instant::now();
        first.ask(20, &[2, 3], start);
        second.receive(first.take_report(1).unwrap(), start);
        assert!(first.expire(start + NODE_PATIENCE).is_empty());
        assert_eq!(first.next_expiry(), Some(start + PATIENCE));
        second.expire(start + NODE_PATIENCE);
        first.receive(second.take_report(2).unwrap(), start + NODE_PATIENCE);
        assert_eq!(first.missing(20, start), ["node hangs", "nodes of member 3"]);
        assert_eq!(first.confirmed(), 0);
        assert_eq!(first.expire(start + PATIENCE), ["nodes of member 3"]);
        assert_eq!(first.confirmed(), 20);

        let mut third = Ledger::default();
        third.open_watch("c", 22);
        first.receive(third.take_report(3).unwrap(), start + PATIENCE);
        first.ask(30, &[3], start + PATIENCE);
        assert_eq!(first.confirmed(), 22, "the server has returned, and the second one was removed");
    }

    #[test]
    fn a_node_of_a_large_cluster_counts_while_it_delays_its_watch() {
        let mut ledger = Ledger::default();
        let now = Instant::now();
        (0..LARGE_CLUSTER_NODES).for_each(|node| ledger.open_watch(&node.to_string(), 1));
        ledger.close_watch("0", now);
        for (seconds, counts) in [(4, true), (5, false)] {
            ledger.expire(now + Duration::from_secs(seconds));
            assert_eq!(ledger.nodes.contains_key("0"), counts);
        }
    }
}
