//! Probes of machines whose agents send no heartbeats.
//!
//! Containers survive their agent: a machine that answers probably still serves. Its silence counts only if other
//! nodes do not reach it either, and if this server does reach another machine.

use super::heartbeats::Heartbeats;
use crate::{
    common::objects::name,
    context::ControllerContext,
    sabotage::{self, Sabotage},
};
use client::ObjectKey;
use client::machine_probe::PROBE_TIMEOUT;
use futures::{
    FutureExt, StreamExt, channel::mpsc::UnboundedSender, future::BoxFuture, stream::FuturesUnordered,
};
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use rules::nodes::{agent_address, can_be_probed, has_agent, is_ready, is_tunneled};
use std::{collections::HashMap, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{sync::Semaphore, time::Instant};

/// Time without a heartbeat after which the machine of an agent is probed.
pub(super) const OVERDUE: Duration = Duration::from_millis(2500);
/// Pause between two probes of a machine: a tenth of the time since its last heartbeat, within these limits.
const SHORTEST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// The pause is at least this for each late node. Thousands are late when the servers are overloaded, and probes add to that.
const PAUSE_PER_MACHINE: Duration = Duration::from_millis(4);
/// Time for which only this server probes. Most machines that answer do so within it.
const HEAD_START: Duration = Duration::from_millis(100);
/// Time limit of a probe by another node.
const INDIRECT_TIMEOUT: Duration = PROBE_TIMEOUT.saturating_add(Duration::from_secs(1));
/// Number of machines that are probed at a time.
const MAX_PROBES: usize = 256;
/// Other nodes are asked only while at most this number of machines is probed.
const MAX_INDIRECT_PROBES: usize = 16;

/// Returns whether the machine at an agent's address accepts or refuses a connection.
pub type MachineProbe = Arc<dyn Fn(SocketAddr) -> BoxFuture<'static, bool> + Send + Sync>;

/// Result of one probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Probed {
    /// No machine answers this server, so the fault may be anywhere.
    Unclear,
    /// Other machines answer, but not this one.
    Silent,
    Answers,
}

/// State of a machine since the last heartbeat of its node.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Machine {
    /// Time since its last sign of life; `None` unless it is known to answer nobody.
    pub silent_for: Option<Duration>,
    /// It answered the last probe.
    pub answers: bool,
}

/// Probes of one machine since the last heartbeat of its node.
#[derive(Default)]
struct History {
    is_running: bool,
    last: Option<(Instant, Probed)>,
    /// End of the last probe that did not find the machine silent.
    not_silent: Option<Instant>,
}

impl History {
    fn record(&mut self, probed: Probed, now: Instant) {
        self.is_running = false;
        self.last = Some((now, probed));
        if probed != Probed::Silent {
            self.not_silent = Some(now);
        }
    }

    /// Returns the state of the machine; probes from before its last heartbeat do not count.
    fn machine(&self, since_heartbeat: Duration, now: Instant) -> Machine {
        let age = |at: Instant| Some(now.saturating_duration_since(at)).filter(|age| *age < since_heartbeat);
        let last = self.last.filter(|(at, _)| age(*at).is_some()).map(|(_, probed)| probed);
        Machine {
            silent_for: (last == Some(Probed::Silent))
                .then(|| self.not_silent.and_then(age).unwrap_or(since_heartbeat)),
            answers: last == Some(Probed::Answers),
        }
    }
}

/// Probes machines, in one term of leadership. Clones share the results.
#[derive(Clone)]
pub(crate) struct Prober {
    context: ControllerContext,
    heartbeats: Heartbeats,
    machine_answers: MachineProbe,
    histories: Arc<Mutex<HashMap<String, History>>>,
    permits: Arc<Semaphore>,
    /// Receives the key of a node after each probe.
    probed: UnboundedSender<ObjectKey>,
}

impl Prober {
    pub fn new(
        context: ControllerContext,
        heartbeats: Heartbeats,
        machine_answers: MachineProbe,
        probed: UnboundedSender<ObjectKey>,
    ) -> Self {
        let permits = Arc::new(Semaphore::new(MAX_PROBES));
        Prober { context, heartbeats, machine_answers, histories: Arc::default(), permits, probed }
    }

    /// Returns the state of a node's machine.
    pub(super) fn machine(&self, node: &str, since_heartbeat: Duration, now: Instant) -> Machine {
        self.histories
            .lock()
            .get(node)
            .map(|history| history.machine(since_heartbeat, now))
            .unwrap_or_default()
    }

    pub fn forget(&self, node: &str) {
        self.histories.lock().remove(node);
    }

    /// Starts a probe if one is due. Returns the time until the next one, unless one is running or the node cannot
    /// be probed.
    pub fn probe_if_due(&self, node: &Node, since_heartbeat: Duration, now: Instant) -> Option<Duration> {
        let node_name = name(&node.metadata).to_owned();
        let address = agent_address(node).filter(|_| can_be_probed(node));
        let Some(address) = address.filter(|_| since_heartbeat >= OVERDUE) else {
            self.forget(&node_name);
            return address.map(|_| OVERDUE - since_heartbeat);
        };
        let mut histories = self.histories.lock();
        let shortest = PAUSE_PER_MACHINE * histories.len() as u32;
        let history = histories.entry(node_name.clone()).or_default();
        let pause = (since_heartbeat / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE).max(shortest);
        let due = history.last.map(|(at, _)| at + pause).filter(|due| *due > now);
        if history.is_running || due.is_some() {
            return due.map(|due| due - now);
        }
        history.is_running = true;
        let prober = self.clone();
        tokio::spawn(self.context.stop.clone().run_until_cancelled_owned(async move {
            let probed = prober.probe(&node_name, address).await;
            if let Some(history) = prober.histories.lock().get_mut(&node_name) {
                history.record(probed, Instant::now());
            }
            // The receiver ends with the term.
            let _ = prober.probed.unbounded_send(ObjectKey::new("", node_name));
        }));
        None
    }

    async fn probe(&self, node: &str, address: SocketAddr) -> Probed {
        let _permit = self.permits.acquire().await;
        if sabotage::is(Sabotage::MachinesNotProbed) {
            return Probed::Silent;
        }
        let mut own = (self.machine_answers)(address);
        let early = tokio::time::timeout(HEAD_START, &mut own).await;
        if early == Ok(true) {
            return Probed::Answers;
        }
        let proves = |probed| move |answered| if answered { probed } else { Probed::Unclear };
        let mut probes: FuturesUnordered<BoxFuture<'_, Probed>> = FuturesUnordered::new();
        probes.extend(early.is_err().then(|| own.map(proves(Probed::Answers)).boxed()));
        let are_few = MAX_PROBES - self.permits.available_permits() <= MAX_INDIRECT_PROBES;
        for other in self.references(node) {
            let Some(address) = agent_address(&other) else { continue };
            probes.push((self.machine_answers)(address).map(proves(Probed::Silent)).boxed());
            if are_few && has_agent(&other) {
                probes.push(self.answers_other(other, node).map(proves(Probed::Answers)).boxed());
            }
        }
        let mut result = Probed::Unclear;
        while result != Probed::Answers
            && let Some(probed) = probes.next().await
        {
            result = result.max(probed);
        }
        result
    }

    /// Returns the other nodes with the latest heartbeats. Tunneled ones answer no probe, so any ready node takes their place.
    fn references(&self, node: &str) -> Vec<Arc<Node>> {
        let nodes = &self.context.caches.nodes;
        let latest = self.heartbeats.latest_except(node);
        let mut others = Vec::from_iter(latest.iter().filter_map(|other| nodes.get("", other)));
        let wanted = others.len();
        others.retain(|other| !is_tunneled(other));
        if others.len() < wanted {
            let is_new = |other: &str| other != node && !latest.iter().any(|known| known == other);
            let is_suitable =
                |other: &Arc<Node>| is_ready(other) && !is_tunneled(other) && is_new(name(&other.metadata));
            others.extend(nodes.list().into_iter().filter(is_suitable).take(wanted - others.len()));
        }
        others
    }

    /// Returns whether the machine of `node` answers the agent of `other`.
    async fn answers_other(&self, other: Arc<Node>, node: &str) -> bool {
        // Controllers may not GET from nodes: a kubelet would allow `exec` with that.
        let path = format!("/api/v1/nodes/{}/proxy/machineProbes/{node}", name(&other.metadata));
        let Ok(request) = http::Request::put(path).body(Vec::new()) else { return false };
        match tokio::time::timeout(INDIRECT_TIMEOUT, self.context.client.request::<bool>(request)).await {
            Ok(Ok(answers)) => answers,
            failed => {
                tracing::debug!(node, other = name(&other.metadata), ?failed, "indirect probe failed");
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Probed::{Answers, Silent, Unclear};
    use super::*;

    #[test]
    fn silence_counts_from_the_last_sign_of_life() {
        let start = Instant::now();
        let second = |second| start + Duration::from_secs(second);
        // Probes and the last heartbeat, by their second; the state at second 20.
        for (probes, heartbeat, silent_for, answers) in [
            (vec![], 0, None, false),
            (vec![(5, Silent), (8, Silent)], 0, Some(20), false),
            (vec![(5, Answers)], 0, None, true),
            (vec![(5, Silent), (8, Answers)], 0, None, true),
            (vec![(5, Answers), (8, Silent)], 0, Some(15), false),
            (vec![(5, Unclear)], 0, None, false),
            (vec![(12, Unclear), (15, Silent)], 0, Some(8), false),
            (vec![(5, Silent)], 10, None, false),
            (vec![(5, Answers), (15, Silent)], 10, Some(10), false),
        ] {
            let mut history = History::default();
            probes.iter().for_each(|(at, probed)| history.record(*probed, second(*at)));
            let expected = Machine { silent_for: silent_for.map(Duration::from_secs), answers };
            let found = history.machine(Duration::from_secs(20 - heartbeat), second(20));
            assert_eq!(found, expected, "{probes:?} {heartbeat}");
        }
    }
}
