//! The controllers mark no node as unreachable, and add no replica, earlier than the documentation allows. They end a pod sooner than
//! Kubernetes only if its replacement is ready.

use std::time::Duration;

use api::json::items;
use api::well_known::FENCED_CONDITION;
use fake_api::{Author, Change, condition};

use super::replicas::Replicas;
use super::{EARLY_REPLACEMENT, KUBERNETES_GRACE, SILENT_GRACE, TOLERANCE, Tick};
use crate::nodes::plan::{FLEET, Kind, Plan, SERVERS};
use crate::nodes::servers::is_stale;
use crate::nodes::workload::OUT_OF_SERVICE;
use crate::nodes::world::node_named;
use crate::process::TICK;

/// Time for which the pods of a deleted Node are kept.
const QUARANTINE: Duration = Duration::from_secs(40);
/// Time after which the leader has noticed an outage. The rest of the outage does not count against any node.
const OUTAGE_DETECTION: Duration = Duration::from_secs(2);
/// Machines whose last heartbeats are this close have become silent together.
const TOGETHER: Duration = Duration::from_millis(1500);

#[derive(Clone, Default)]
struct Node {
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
    replicas: Replicas,
    /// First and last time of the latest period in which each server missed heartbeats, or its writes waited.
    stale: [Option<(Duration, Duration)>; SERVERS],
}

impl Evictions {
    pub fn new(nodes: usize) -> Evictions {
        Evictions {
            nodes: vec![Node::default(); nodes],
            replicas: Replicas::default(),
            stale: [None; SERVERS],
        }
    }

    pub fn check(&mut self, tick: &Tick<'_>) -> Result<(), String> {
        self.observe(tick);
        for change in tick.changes {
            let object = change.latest();
            match (change.resource.plural.as_str(), change.author, node_named(object.name())) {
                // `surge` judges them.
                ("pods", ..) if object.text("metadata.labels.app") == FLEET => {}
                ("nodes", _, Some(node)) => self.check_node(tick, change, node)?,
                ("pods", Author::Controllers(server), _) if change.is_deletion() => {
                    self.check_deletion(tick, change, server)?
                }
                ("pods", Author::Controllers(_), _) if change.old.is_none() => {
                    self.check_creation(tick, change)?
                }
                _ => {}
            }
            if change.resource.plural == "pods" {
                self.replicas.observe(change);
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
            let is_waiting =
                conditions.has(Kind::ControllersFrozen(server)) || conditions.has(Kind::WriteStall);
            if is_waiting || is_stale(tick.world, server, "leases") {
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
        let received = informed_at(self.stale[server], at);
        let heartbeats = tick.world.heartbeats.lock();
        let last = heartbeats[number].iter().copied().rfind(|sent| *sent <= received).unwrap_or_default();
        (node.missing_since, node.ready_at) = (Some(last), None);
        let since = last + noticed_outages(&tick.world.plan, last, at);
        let grace = if node.unanswered_at >= Some(last) { SILENT_GRACE } else { KUBERNETES_GRACE };
        if at + TOLERANCE < since + grace {
            return Err(format!(
                "no early marking: n{number} is marked as unreachable, not {grace:?} after {since:?}"
            ));
        }
        Ok(())
    }

    fn check_deletion(&self, tick: &Tick<'_>, change: &Change, server: usize) -> Result<(), String> {
        let pod = change.latest();
        let plan = &tick.world.plan;
        let Some(number) = node_named(pod.text("spec.nodeName")) else { return Ok(()) };
        let node = &self.nodes[number];
        let name = pod.name();
        let is_out_of_service = tick.world.conditions.lock().has(Kind::OutOfService(number))
            || node.out_of_service_at.is_some_and(|at| informed_at(self.stale[server], change.at) <= at);
        // A pod that was marked as failed has been judged before.
        if is_out_of_service || pod.text("status.phase") == "Failed" && node.deleted_at.is_none() {
            return Ok(());
        }
        if node.deleted_at.is_some_and(|at| change.at + TOLERANCE >= at + QUARANTINE) {
            return Ok(());
        }
        let app = pod.text("metadata.labels.app");
        let has_rollout =
            plan.faults.iter().any(|fault| fault.kind == Kind::Rollout && fault.start <= change.at);
        let is_outdated = has_rollout && app == "recreate" && pod.text("metadata.labels.version").is_empty();
        if is_outdated || (app == "web" && self.replicas.is_spare(pod)) {
            return Ok(());
        }
        let is_declared = condition(&pod.value, FENCED_CONDITION) == "True";
        if is_declared && change.new.is_none() {
            // `removals` judges a release.
            return Ok(());
        }
        // An eviction may have been decided before the declaration was known.
        let is_informed = !is_stale(tick.world, server, "pods")
            && informed_at(self.stale[server], change.at) + TOLERANCE >= change.at;
        if is_declared && is_informed {
            return Err(format!(
                "no early eviction: {name} is evicted from n{number}, although it is fenced"
            ));
        }
        let Some(since) = node.missing_since else {
            return Err(format!("no early eviction: {name} is deleted while n{number} is not unreachable"));
        };
        let allowed = KUBERNETES_GRACE + plan.toleration(app);
        if change.at + TOLERANCE < since + allowed {
            return Err(format!(
                "no early eviction: {name} is deleted from n{number} without a ready replacement, not {allowed:?} after {since:?}"
            ));
        }
        Ok(())
    }

    /// Only `web` gets an extra replica, only one, and only for a machine that is silent alone.
    fn check_creation(&self, tick: &Tick<'_>, change: &Change) -> Result<(), String> {
        let pod = change.latest();
        let (name, siblings) = (pod.name(), self.replicas.siblings(pod));
        let original = match (pod.text("metadata.labels.app"), &siblings[..]) {
            ("db", _) | (_, []) => return Ok(()),
            ("web", [original]) => *original,
            _ => return Err(format!("no needless replica: {name} is created beside {siblings:?}")),
        };
        let pods = tick.world.store.list("pods");
        let original = pods.iter().find(|pod| pod.text("metadata.uid") == original);
        let Some(number) = original.and_then(|pod| node_named(pod.text("spec.nodeName"))) else {
            return Ok(());
        };
        let node = &self.nodes[number];
        let Some(since) = node.missing_since else {
            return Err(format!("no needless replica: {name} is created while n{number} is not unreachable"));
        };
        let is_silent_since =
            |node: &Node| node.silent_since.is_some_and(|silent| silent <= since + TOGETHER);
        let mut others = self.nodes.iter().enumerate().filter(|(other, _)| *other != number);
        let has_company = others.any(|(position, other)| {
            let last = tick.world.heartbeats.lock()[position].last().copied().unwrap_or_default();
            is_silent_since(other) && other.deleted_at.is_none() && last.abs_diff(since) <= TOGETHER
        });
        let is_single = node.unanswered_at >= Some(since) && !(has_company && is_silent_since(node));
        if !is_single || change.at + TOLERANCE < since + EARLY_REPLACEMENT {
            return Err(format!(
                "no needless replica: {name} is created, but n{number} has not been silent alone for {EARLY_REPLACEMENT:?}"
            ));
        }
        Ok(())
    }
}

/// Returns the time of the latest events that a server's write at `at` must reflect, given its last stale period.
fn informed_at(stale: Option<(Duration, Duration)>, at: Duration) -> Duration {
    let stale = stale.filter(|(_, last)| at <= *last + TOLERANCE);
    stale.map_or(at, |(first, _)| first).saturating_sub(TOLERANCE)
}

/// Returns the part of a period in which there was an outage that the leader must have noticed.
fn noticed_outages(plan: &Plan, start: Duration, end: Duration) -> Duration {
    let is_noticed = |at: &Duration| {
        let mut outages = plan.faults.iter().filter(|fault| fault.kind == Kind::Outage);
        outages.any(|outage| (outage.start + OUTAGE_DETECTION..outage.end).contains(at))
    };
    let times = std::iter::successors(Some(start), |at| Some(*at + TICK)).take_while(|at| *at < end);
    TICK * times.filter(is_noticed).count() as u32
}
