//! Connectivity of this node to the API servers, and the consequences of its loss.
//!
//! API servers come from the endpoints of `default/kubernetes`, other nodes from the Node objects; both caches have
//! copies on disk. While no API server acknowledges a heartbeat, the agent queries the agents of other nodes. Their
//! reports distinguish a control plane outage, which stops no pod, from isolation of this node, which stops the pods
//! that must not run twice.
//!
//! - `servers`: list of API servers; `neighbours`: agents of other nodes, and the relay through them; `transport`: requests
//!   to them
//! - `record`: time of the last acknowledged heartbeat; `decide`: outage or isolation (pure); `fence`: pods that an
//!   isolated node stops (pure); `sabotage`: deliberate bugs for the simulator; this file: the monitoring loop

pub mod decide;
pub mod fence;
pub mod neighbours;
mod record;
pub mod sabotage;
pub mod servers;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use rules::fencing::announced_grace;
use tokio::sync::watch;
use tokio::time::Instant;

use decide::Diagnosis;
use neighbours::{Neighbours, Round};
pub use record::{Boot, ContactRecord};
pub use transport::NeighbourTransport;

/// Number of failed heartbeats after which the neighbours are queried.
const MISSED: u32 = 2;

/// Consecutive queries that must find the node isolated: a busy neighbour may miss one. Matters after a restart of the
/// agent, when the silence is older than the process. They must be over after 7 s without contact: the servers replace
/// a pod without a toleration after 9 s.
const CONFIRMED: u32 = 3;

/// Connectivity between this node and the API servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contact {
    /// Heartbeats are acknowledged.
    Good,
    /// Heartbeats are not acknowledged, but the cluster does not consider this node unreachable as far as can be seen.
    None,
    /// The cluster may consider this node unreachable since this time.
    Isolated(Instant),
}

/// Time without a heartbeat after which the servers consider this node unreachable.
#[derive(Clone)]
pub struct MonitorGrace {
    /// The Node object of this node, in which the servers announce their grace period.
    pub node: watch::Receiver<Option<Arc<Node>>>,
    pub minimum: Duration,
}

impl MonitorGrace {
    pub fn get(&self) -> Duration {
        let announced = self.node.borrow().as_deref().map(announced_grace).unwrap_or_default();
        announced.max(self.minimum)
    }
}

/// Monitors the connectivity of this node.
pub struct ContactMonitor {
    /// Interval of the node's heartbeats.
    pub heartbeat: Duration,
    pub record: Arc<ContactRecord>,
    pub neighbours: Arc<Neighbours>,
    pub grace: MonitorGrace,
}

impl ContactMonitor {
    /// Publishes every change in `contact`. Never returns.
    pub async fn run(self, contact: watch::Sender<Contact>) {
        let mut ticks = tokio::time::interval(self.heartbeat);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut isolated = 0;
        let mut previous = None;
        loop {
            ticks.tick().await;
            let started = Instant::now();
            let now = match self.record.last() {
                Some(last) if last.elapsed() <= self.heartbeat * (MISSED + 1) => {
                    isolated = 0;
                    Contact::Good
                }
                _ => {
                    let round = self.neighbours.query(previous.as_ref()).await;
                    let diagnosis = self.diagnose(&round);
                    previous = Some(round);
                    isolated = if diagnosis == Some(Diagnosis::Isolated) { isolated + 1 } else { 0 };
                    match diagnosis {
                        Some(Diagnosis::Isolated) if isolated < CONFIRMED => Contact::None,
                        Some(Diagnosis::Isolated) => Contact::Isolated(self.record.possibly_isolated_since()),
                        None | Some(Diagnosis::Unclear) => Contact::None,
                        Some(Diagnosis::Alone | Diagnosis::Outage) => {
                            self.record.rule_out_isolation(started);
                            Contact::None
                        }
                    }
                }
            };
            let before = *contact.borrow();
            if before != now {
                log(before, now);
                contact.send_replace(now);
            }
        }
    }

    /// Decides why heartbeats are not acknowledged; `None` while the other nodes are unknown.
    fn diagnose(&self, round: &Round) -> Option<Diagnosis> {
        let reports: Vec<_> = round.reports.iter().map(|(_, report)| *report).collect();
        let silence = self.record.silence();
        let grace = self.grace.get();
        round.others.map(|others| decide::decide(silence, others, &reports, grace))
    }
}

fn log(before: Contact, now: Contact) {
    match (before, now) {
        (Contact::Good | Contact::Isolated(_), Contact::None) => {
            tracing::warn!("no API server acknowledges the heartbeats of this node: pods continue to run");
        }
        (Contact::Good | Contact::None, Contact::Isolated(_)) => {
            tracing::warn!("this node may be isolated: pods that must not run twice will be stopped");
        }
        (Contact::None | Contact::Isolated(_), Contact::Good) => {
            tracing::info!("contact to the API servers restored")
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::SocketAddr;

    use serde_json::json;

    use super::*;

    /// Network that drops all packets.
    struct Silence;

    #[async_trait::async_trait]
    impl NeighbourTransport for Silence {
        async fn report(&self, _: SocketAddr) -> io::Result<decide::Report> {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Err(io::ErrorKind::TimedOut.into())
        }

        async fn relay(&self, _: SocketAddr) -> io::Result<Box<dyn client::Stream>> {
            Err(io::ErrorKind::TimedOut.into())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn isolation_is_confirmed_within_seven_seconds() {
        let other = json!({"metadata": {"name": "other"}, "status": {"nodeInfo": {"containerRuntimeVersion": "trireme://0"},
            "addresses": [{"type": "InternalIP", "address": "10.0.0.7"}]}});
        let neighbours = Arc::new(Neighbours::with_transport(Arc::new(Silence)));
        neighbours.update("own", &[Arc::new(serde_json::from_value(other).unwrap())]);
        let record = Arc::new(ContactRecord::resume("", Boot::current()));
        let last = Instant::now();
        record.acknowledged(last);
        let grace = MonitorGrace { node: watch::channel(None).1, minimum: neighbours::MONITOR_GRACE };
        let (publish, mut contact) = watch::channel(Contact::Good);
        tokio::spawn(
            ContactMonitor { heartbeat: Duration::from_secs(1), record, neighbours, grace }.run(publish),
        );
        contact.wait_for(|contact| *contact == Contact::Isolated(last)).await.unwrap();
        assert_eq!(last.elapsed().as_secs(), 7);
    }
}
