//! The controllers mark no node as unreachable, and delete no pod, earlier than the documentation allows.

use std::time::Duration;

use api::value::items;
use fake_api::{Author, Change, condition};

use super::{EARLY_REPLACEMENT, KUBERNETES_GRACE, SILENT_GRACE, TOLERANCE, Tick};
use crate::nodes::plan::{Kind, SERVERS};
use crate::nodes::servers::is_stale;
use crate::nodes::workload::OUT_OF_SERVICE;
use crate::nodes::world::node_named;

/// Time for which the pods of a deleted Node are kept.
const QUARANTINE: Duration = Duration::from_secs(40);
/// An outage of this length restarts the grace periods.
const NOTICEABLE_OUTAGE: Duration = Duration::from_secs(3);
/// Machines whose last heartbeats are this close have become silent together.
const TOGETHER: Duration = Duration::from_millis(1500);

#[derive(Clone, Default)]
struct Node {
    heartbeats: Vec<Duration>,
    /// Last time at which a server could not reach the machine.
    unanswered_at: Option<Duration>,
    /// Time since which no host can reach the machine.
    silent_since: Option<Duration>,
    /// Last heartbeat before it was marked as unreachable; cleared a moment after it is ready again.
    missing_since: Option<Duration>,
    ready_at: Option<Duration>,
    /// Last time at which it had the taint `out-of-service`.
    out_of_service_at: Option<Duration>,
    deleted_at: Option<Duration>,
}

pub struct Evictions {
    nodes: Vec<Node>,
    /// First and last time of the latest period in which each server received no heartbeats.
    stale: [Option<(Duration, Duration)>; SERVERS],
}

impl Evictions {
    pub fn new(nodes: usize) -> Evictions {
        Evictions { nodes: vec![Node::default(); nodes], stale: [None; SERVERS] }
    }

    pub fn check(&mut self, tick: &Tick<'_>) -> Result<(), String> {
        self.observe(tick);
        for change in tick.changes {
            let object = change.latest();
            match (change.resource.plural.as_str(), change.author, node_named(object.name())) {
                ("leases", Author::Model, Some(node)) => self.nodes[node].heartbeats.push(change.at),
                ("nodes", _, Some(node)) => self.check_node(tick, change, node)?,
                ("pods", Author::Controllers(_), _) if change.is_deletion() => {
                    self.check_deletion(tick, change)?
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn observe(&mut self, tick: &Tick<'_>) {
        let now = tick.now;
        let conditions = tick.world.conditions.lock();
        for (number, node) in self.nodes.iter_mut().enumerate() {
            node.unanswered_at = (!conditions.answers(number)).then_some(now).or(node.unanswered_at);
            node.silent_since = conditions.is_silent(number).then(|| node.silent_since.unwrap_or(now));
            node.missing_since =
                node.missing_since.filter(|_| node.ready_at.is_none_or(|at| now <= at + TOLERANCE));
        }
        for (server, stale) in self.stale.iter_mut().enumerate() {
            if is_stale(tick.world, server, "leases") || conditions.has(Kind::ControllersFrozen(server)) {
                let ongoing = stale.filter(|(_, last)| now <= *last + TOLERANCE);
                *stale = Some((ongoing.map_or(now, |(first, _)| first), now));
            }
        }
    }

    fn check_node(&mut self, tick: &Tick<'_>, change: &Change, number: usize) -> Result<(), String> {
        let node = &mut self.nodes[number];
        let at = change.at;
        node.deleted_at = change.new.is_none().then_some(at);
        let mut taints =
            change.old.iter().chain(&change.new).flat_map(|node| items(&node.value, "spec.taints"));
        if taints.any(|taint| taint["key"] == OUT_OF_SERVICE) {
            node.out_of_service_at = Some(at);
        }
        let [old, new] =
            [&change.old, &change.new].map(|node| node.as_ref().map(|node| condition(&node.value, "Ready")));
        if old != new && new == Some("True") {
            node.ready_at = Some(at);
        }
        let (Author::Controllers(server), Some("True"), Some("Unknown")) = (change.author, old, new) else {
            return Ok(());
        };
        let stale = self.stale[server].filter(|(_, last)| at <= *last + TOLERANCE);
        let received = stale.map_or(at, |(first, _)| first).saturating_sub(TOLERANCE);
        let last = node.heartbeats.iter().copied().rfind(|sent| *sent <= received).unwrap_or_default();
        (node.missing_since, node.ready_at) = (Some(last), None);
        let outages = tick.world.plan.faults.iter().filter(|fault| {
            fault.kind == Kind::Outage && fault.end - fault.start >= NOTICEABLE_OUTAGE && fault.start < at
        });
        let since = outages.map(|outage| outage.end).fold(last, Duration::max);
        let grace = if node.unanswered_at >= Some(last) { SILENT_GRACE } else { KUBERNETES_GRACE };
        if at + TOLERANCE < since + grace {
            return Err(format!(
                "no early marking: n{number} is marked as unreachable, not {grace:?} after {since:?}"
            ));
        }
        Ok(())
    }

    fn check_deletion(&self, tick: &Tick<'_>, change: &Change) -> Result<(), String> {
        let pod = change.latest();
        let plan = &tick.world.plan;
        let Some(number) = node_named(pod.text("spec.nodeName")) else { return Ok(()) };
        let node = &self.nodes[number];
        let name = pod.name();
        let is_out_of_service = tick.world.conditions.lock().has(Kind::OutOfService(number))
            || node.out_of_service_at.is_some_and(|at| change.at <= at + TOLERANCE);
        // A pod that was marked as failed has been judged before.
        if is_out_of_service || pod.text("status.phase") == "Failed" && node.deleted_at.is_none() {
            return Ok(());
        }
        if node.deleted_at.is_some_and(|at| change.at + TOLERANCE >= at + QUARANTINE) {
            return Ok(());
        }
        let Some(since) = node.missing_since else {
            return Err(format!("no early eviction: {name} is deleted while n{number} is not unreachable"));
        };
        let is_silent_since =
            |node: &Node| node.silent_since.is_some_and(|silent| silent <= since + TOGETHER);
        let mut others = self.nodes.iter().enumerate().filter(|(other, _)| *other != number);
        let has_company = others.any(|(_, other)| {
            let last = other.heartbeats.last().copied().unwrap_or_default();
            is_silent_since(other) && other.deleted_at.is_none() && last.abs_diff(since) <= TOGETHER
        });
        let is_single = node.unanswered_at >= Some(since) && !(has_company && is_silent_since(node));
        let app = pod.text("metadata.labels.app");
        let toleration =
            Duration::from_secs(if app == "db" { plan.toleration_s } else { plan.default_toleration_s });
        let allowed = match (is_single, app) {
            (true, "web") => EARLY_REPLACEMENT,
            (true, _) => SILENT_GRACE + toleration,
            (false, _) => KUBERNETES_GRACE + toleration,
        };
        if change.at + TOLERANCE < since + allowed {
            return Err(format!(
                "no early eviction: {name} is deleted from n{number}, not {allowed:?} after {since:?}"
            ));
        }
        Ok(())
    }
}
