//! Simulated nodes: they register, report their pods as running, and remove terminating ones. For that they share one watch of
//! pods. Their heartbeats and other watches are in `agents`.

use std::collections::HashSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use bytes::Bytes;
use futures::future::try_join_all;
use http::Method;
use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinSet;

use super::agents::{self, Agent};
use super::objects::{self, Creation, collection_path, object};
use super::requests::{RetryingClient, follow};
use super::servers::wait_for_nodes;
use super::workloads::{self, NAMESPACE};
use crate::connection::client::ApiClient;
use crate::connection::target::Target;

/// Connections for registrations, and for the status of pods.
const CONNECTIONS: usize = 32;
const SLICES: usize = 100;
/// Nodes that list the cluster at the same time.
const CONCURRENT_STARTS: usize = 12;
/// Patch of the status of a pod that has started.
pub const RUNNING: &str = r#"{"status":{"phase":"Running","conditions":[{"type":"Ready","status":"True"}]}}"#;

/// Step in the life of a pod, with its name and the time at which the watch showed it.
pub enum Progress {
    Bound(String, Instant),
    Running(String, Instant),
}

pub struct Fleet {
    pub agents: Vec<Agent>,
    /// Names of the nodes that have ever had an unknown condition.
    dead: watch::Receiver<HashSet<String>>,
    progress: mpsc::UnboundedReceiver<Progress>,
    progress_sender: mpsc::UnboundedSender<Progress>,
    tasks: JoinSet<Result<()>>,
}

impl Fleet {
    /// Registers the nodes. With `pki`, each has an agent that sends heartbeats from then on.
    pub async fn start(target: &Target, nodes: usize, pki: Option<&pki::Pki>) -> Result<Fleet> {
        let mut tasks = JoinSet::new();
        let (names, dead) = watch::channel(HashSet::new());
        let from = RetryingClient::new(target, 0).revision().await?;
        tasks.spawn(follow(target.clone(), "/api/v1/nodes?watch=true".to_owned(), from, move |event| {
            if event.contains("\"status\":\"Unknown\"") {
                let event: Value = serde_json::from_str(event)?;
                names.send_if_modified(|names| names.insert(objects::name(&event["object"]).to_owned()));
            }
            Ok(())
        }));
        let agents = try_join_all((0..CONNECTIONS).map(|first| register(target, first, nodes, pki))).await?;
        wait_for_nodes(&mut ApiClient::connect(target, 0).await?).await?;
        let (progress_sender, progress) = mpsc::unbounded_channel();
        Ok(Fleet { agents: agents.into_iter().flatten().collect(), dead, progress, progress_sender, tasks })
    }

    /// Follows the later changes of pods. Only `reports_status` makes pods running.
    pub async fn follow_pods(&mut self, target: &Target, reports_status: bool) -> Result<()> {
        let (work_sender, work) = mpsc::unbounded_channel();
        let work = Arc::new(Mutex::new(work));
        for connection in 0..CONNECTIONS {
            self.tasks.spawn(update_pods(RetryingClient::new(target, connection), work.clone()));
        }
        let progress = self.progress_sender.clone();
        let mut pods = PodWatch { progress, work: work_sender, reports_status, bound: HashSet::new() };
        let path =
            format!("{}?watch=true&fieldSelector=spec.nodeName!%3D", collection_path("Pod", NAMESPACE));
        let from = RetryingClient::new(target, 0).revision().await?;
        self.tasks.spawn(follow(target.clone(), path, from, move |event| pods.on_event(event)));
        Ok(())
    }

    /// Creates the EndpointSlices, and starts the watches of the agents. Returns when all have listed the cluster.
    pub async fn start_watches(&mut self, target: &Target, has_pods: bool) -> Result<()> {
        let mut client = RetryingClient::new(target, 0);
        for number in 0..SLICES {
            Creation::new(&slice(number, true)).send(&mut client).await?;
        }
        let count = self.agents.len();
        let groups = self.agents.chunks_mut(count.div_ceil(CONCURRENT_STARTS).max(1));
        let starts = groups.map(|group| async move {
            for agent in group {
                agent.start_watches(count, has_pods).await?;
            }
            anyhow::Ok(())
        });
        try_join_all(starts).await.map(drop)
    }

    /// Starts to change EndpointSlices, at this rate per second.
    pub fn change_endpoints(&mut self, target: &Target, rate: f64) {
        let mut client = RetryingClient::new(target, 0);
        let mut ticks = tokio::time::interval(Duration::from_secs_f64(1.0 / rate));
        self.tasks.spawn(async move {
            for change in 0.. {
                ticks.tick().await;
                let slice = slice(change % SLICES, change / SLICES % 2 == 1);
                let patch = json!({"endpoints": slice["endpoints"]});
                client.send(Method::PATCH, &objects::path(&slice), patch.to_string().into(), &[]).await?;
            }
            Ok(())
        });
    }

    /// Returns the number of nodes that were ever taken for dead. Fails if a part of the simulation has stopped.
    pub fn dead_nodes(&mut self) -> Result<usize> {
        if let Some(ended) = self.tasks.try_join_next() {
            ended??;
        }
        Ok(self.dead.borrow().len())
    }

    /// Returns the next step of any pod, or the failure of a node.
    pub async fn next(&mut self) -> Result<Progress> {
        tokio::select! {
            Some(progress) = self.progress.recv() => Ok(progress),
            Some(ended) = self.tasks.join_next() => bail!("simulated nodes: {:#}", ended?.err().unwrap_or(anyhow::anyhow!("ended"))),
            () = tokio::time::sleep(Duration::from_secs(120)) => bail!("no pod has made progress for two minutes"),
        }
    }
}

/// Returns the EndpointSlice of an application with ten pods.
fn slice(number: usize, is_first_ready: bool) -> Value {
    let endpoint = |pod: usize| {
        let target = json!({"kind": "Pod", "namespace": NAMESPACE, "name": format!("app-{number}-{pod}")});
        json!({"addresses": [format!("10.128.{number}.{}", pod + 2)], "nodeName": workloads::node_name(pod),
            "conditions": {"ready": pod > 0 || is_first_ready}, "targetRef": target})
    };
    let mut slice = object("EndpointSlice", NAMESPACE, &format!("app-{number}"), Value::Null);
    (slice["addressType"], slice["endpoints"]) = ("IPv4".into(), (0..10).map(endpoint).collect());
    slice
}

/// Registers the nodes of one connection. They bring their pod CIDRs, which the controller would assign one after the other.
async fn register(target: &Target, first: usize, nodes: usize, pki: Option<&pki::Pki>) -> Result<Vec<Agent>> {
    let mut client = RetryingClient::new(target, first);
    let mut started = Vec::new();
    for number in (first..nodes).step_by(CONNECTIONS) {
        let mut node = workloads::node(number);
        let network = Ipv4Addr::from_bits(Ipv4Addr::new(10, 128, 0, 0).to_bits() + 256 * number as u32);
        let cidr = format!("{network}/24");
        node["spec"] = json!({"podCIDR": cidr, "podCIDRs": [cidr]});
        if pki.is_some() {
            agents::add_status(&mut node, number);
        }
        Creation::new(&node).send(&mut client).await?;
        if let Some(pki) = pki {
            let stored = serde_json::from_value(client.get(&objects::path(&node)).await?)?;
            let agent = Agent::start(pki, target, stored, number, nodes)?;
            agent.wait_for_contact().await?;
            started.push(agent);
        }
    }
    Ok(started)
}

/// Path of a pod, and whether it is terminating.
type Work = (String, bool);

async fn update_pods(
    mut client: RetryingClient,
    work: Arc<Mutex<mpsc::UnboundedReceiver<Work>>>,
) -> Result<()> {
    let running = Bytes::from(RUNNING);
    loop {
        let next = work.lock().await.recv().await;
        match next {
            Some((path, true)) => client.delete(&path).await?,
            Some((path, false)) => {
                drop(client.send(Method::PATCH, &format!("{path}/status"), running.clone(), &[404]).await?)
            }
            None => return Ok(()),
        }
    }
}

struct PodWatch {
    progress: mpsc::UnboundedSender<Progress>,
    work: mpsc::UnboundedSender<Work>,
    reports_status: bool,
    /// Names of the pods that have been seen on a node.
    bound: HashSet<String>,
}

impl PodWatch {
    /// Searches the text, since parsing each event would cost more than scheduling its pod.
    fn on_event(&mut self, event: &str) -> Result<()> {
        let Some((_, rest)) =
            event.split_once("\"labels\":{").and_then(|(_, rest)| rest.split_once("\"name\":\""))
        else {
            bail!("unexpected event: {event}");
        };
        let name = rest.split('"').next().unwrap_or("").to_owned();
        let path = format!("{}/{name}", collection_path("Pod", NAMESPACE));
        if event.contains("\"type\":\"DELETED\"") {
            self.bound.remove(&name);
        } else if event.contains("\"deletionTimestamp\":") {
            self.work.send((path, true))?;
        } else if name.starts_with("placed-") {
            // It was bound before this watch began.
        } else if self.bound.insert(name.clone()) {
            self.progress.send(Progress::Bound(name, Instant::now()))?;
            if self.reports_status {
                self.work.send((path, false))?;
            }
        } else if event.contains("\"phase\":\"Running\"") {
            self.progress.send(Progress::Running(name, Instant::now()))?;
        }
        Ok(())
    }
}
