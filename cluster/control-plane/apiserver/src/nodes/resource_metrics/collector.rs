//! Reads the usage of nodes on demand. A node that clients ask about has one task, which keeps its last reading and
//! ends when they stop asking.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::usage::{NodeUsage, Reading};
use crate::nodes::{Agents, Endpoint};

/// Time for which the usage of a node is served without asking it again.
const MAX_AGE: Duration = Duration::from_secs(10);
/// Shortest time between two attempts to reach a node.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Time without requests after which a node's last reading is dropped. This bounds the window of CPU usage.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between the first two readings of a node.
const FIRST_WINDOW: Duration = Duration::from_secs(1);
/// Time limit of one reading.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time that a client waits for slow nodes if others have responded, and its increase with each node.
const WAIT: Duration = Duration::from_secs(5);
const WAIT_PER_NODE: Duration = Duration::from_millis(4);
/// Longest time that a client waits if no node has responded: for two readings.
const WAIT_FOR_ANY: Duration = Duration::from_secs(25);
const MAX_CONCURRENT_READS: usize = 128;
const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// Usage of a node, or the reason why it is unknown.
pub(super) type Measured = Result<Arc<NodeUsage>, String>;

/// Source of the nodes' usage.
pub(crate) struct Collector {
    agents: Arc<Agents>,
    nodes: Mutex<HashMap<String, Node>>,
    reads: Semaphore,
}

/// Handle of a node's task.
struct Node {
    /// Last result and its time.
    last: watch::Receiver<Option<(Instant, Measured)>>,
    /// Requests a measurement from this agent.
    requests: mpsc::Sender<Endpoint>,
    /// Time at which the measurement in progress was requested.
    requested: Option<Instant>,
}

impl Collector {
    pub(crate) fn new(agents: Arc<Agents>) -> Arc<Self> {
        Arc::new(Self { agents, nodes: Mutex::default(), reads: Semaphore::new(MAX_CONCURRENT_READS) })
    }

    /// Returns the usage of each node. Does not wait for a node whose last measurement failed or is overdue.
    pub(super) async fn usage(self: &Arc<Self>, nodes: Vec<(String, Endpoint)>) -> Vec<(String, Measured)> {
        let usage = self.usage_within(nodes.clone(), WAIT + WAIT_PER_NODE * nodes.len() as u32).await;
        match usage.iter().any(|(_, measured)| measured.is_ok()) {
            true => usage,
            false => self.usage_within(nodes, WAIT_FOR_ANY).await,
        }
    }

    async fn usage_within(
        self: &Arc<Self>,
        nodes: Vec<(String, Endpoint)>,
        wait: Duration,
    ) -> Vec<(String, Measured)> {
        let each = nodes.into_iter().map(|(name, agent)| async move {
            let (mut last, requested) = self.request(&name, agent);
            let known = last.borrow_and_update().clone();
            let measured = match (known, requested) {
                (Some((_, measured)), None) | (Some((_, measured @ Err(_))), _) => Some(measured),
                (_, requested) => {
                    let deadline = requested.unwrap_or_else(Instant::now) + wait;
                    let is_new =
                        |last: &Option<(Instant, Measured)>| last.as_ref().map(|(at, _)| *at) >= requested;
                    let changed = timeout_at(deadline, last.wait_for(is_new)).await;
                    changed.ok().and_then(|last| Some(last.ok()?.clone()?.1))
                }
            };
            (name, measured.unwrap_or_else(|| Err(format!("no response within {} s", wait.as_secs()))))
        });
        join_all(each).await
    }

    /// Starts a measurement unless the last one is recent. Returns the results, and the start of a pending one.
    fn request(
        self: &Arc<Self>,
        name: &str,
        agent: Endpoint,
    ) -> (watch::Receiver<Option<(Instant, Measured)>>, Option<Instant>) {
        let mut nodes = self.nodes.lock();
        let node = nodes.entry(name.to_owned()).or_insert_with(|| {
            let ((publish, last), (requests, received)) = (watch::channel(None), mpsc::channel(1));
            tokio::spawn(self.clone().follow(name.to_owned(), received, publish));
            Node { last, requests, requested: None }
        });
        let is_recent = node.last.borrow().as_ref().is_some_and(|(at, measured)| {
            at.elapsed() < if measured.is_ok() { MAX_AGE } else { RETRY_DELAY }
        });
        if !is_recent && node.requested.is_none() && node.requests.try_send(agent).is_ok() {
            node.requested = Some(Instant::now());
        }
        (node.last.clone(), node.requested)
    }

    /// Measures a node for each request, until there was none for [`IDLE_TIMEOUT`].
    async fn follow(
        self: Arc<Self>,
        name: String,
        mut requests: mpsc::Receiver<Endpoint>,
        publish: watch::Sender<Option<(Instant, Measured)>>,
    ) {
        let mut previous = None;
        loop {
            let measured = match timeout(IDLE_TIMEOUT, requests.recv()).await {
                Ok(Some(agent)) => Some(self.measure(&agent, &mut previous).await),
                _ => None,
            };
            let mut nodes = self.nodes.lock();
            let Some(node) = nodes.get_mut(&name) else { return };
            if let Some(measured) = measured {
                node.requested = None;
                publish.send_replace(Some((Instant::now(), measured)));
            } else if node.requested.is_none() {
                nodes.remove(&name);
                return;
            }
        }
    }

    /// Returns the usage since the `previous` reading, and replaces that. Without a usable one, reads twice.
    async fn measure(&self, agent: &Endpoint, previous: &mut Option<Reading>) -> Measured {
        if agent.is_kubelet {
            // Its counters change only every 10 to 15 s, but it has the rates.
            let summary = self.fetch(agent, "/stats/summary?only_cpu_and_memory=true").await?;
            let usage = NodeUsage::from_summary(&serde_json::from_slice(&summary).unwrap_or_default());
            return usage
                .map(Arc::new)
                .ok_or_else(|| "its /stats/summary has no usage of the node yet".to_owned());
        }
        let earlier = previous.take();
        let mut reading = self.read(agent).await?;
        let mut usage = earlier.and_then(|earlier| reading.usage_since(&earlier));
        if usage.is_none() {
            tokio::time::sleep(FIRST_WINDOW).await;
            let first = std::mem::replace(&mut reading, self.read(agent).await?);
            usage = reading.usage_since(&first);
        }
        *previous = Some(reading);
        usage
            .map(Arc::new)
            .ok_or_else(|| "its /metrics/resource has no usable counters of the node".to_owned())
    }

    async fn read(&self, agent: &Endpoint) -> Result<Reading, String> {
        Ok(Reading::parse(&String::from_utf8_lossy(&self.fetch(agent, "/metrics/resource").await?)))
    }

    async fn fetch(&self, agent: &Endpoint, path: &str) -> Result<bytes::Bytes, String> {
        // The semaphore is never closed.
        let _permit = self.reads.acquire().await;
        self.agents.read(agent, path, MAX_RESPONSE_BYTES, READ_TIMEOUT).await
    }
}
