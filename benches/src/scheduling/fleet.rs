//! Simulated nodes: they register, report their pods as running, and remove terminating ones. For that they share one watch of
//! pods. Their heartbeats and other watches are in `agents`.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use bytes::Bytes;
use futures::future::try_join_all;
use http::Method;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;

use super::agents::Agents;
use super::objects::{self, collection_path, object};
use super::servers::wait_for_nodes;
use super::workloads::{self, NAMESPACE, VOLUME_LIMIT};
use crate::connection::client::ApiClient;
use crate::connection::target::Target;

/// Connections for registrations, and for the status of pods.
const CONNECTIONS: usize = 32;
const SLICES: usize = 100;

/// Step in the life of a pod, with its name and the time at which the watch showed it.
pub enum Progress {
    Bound(String, Instant),
    Running(String, Instant),
}

pub struct Fleet {
    progress: mpsc::UnboundedReceiver<Progress>,
    tasks: JoinSet<Result<()>>,
}

impl Fleet {
    /// Registers the nodes. Only `reports_status` makes pods running.
    pub async fn start(target: &Target, nodes: usize, reports_status: bool) -> Result<Fleet> {
        try_join_all((0..CONNECTIONS.min(nodes)).map(|first| register(target, first, nodes))).await?;
        wait_for_nodes(&mut ApiClient::connect(target, 0).await?).await?;
        let mut tasks = JoinSet::new();
        let (progress_sender, progress) = mpsc::unbounded_channel();
        let (work_sender, work) = mpsc::unbounded_channel();
        let work = Arc::new(Mutex::new(work));
        for connection in 0..CONNECTIONS {
            tasks.spawn(update_pods(ApiClient::connect(target, connection).await?, work.clone()));
        }
        let watch =
            PodWatch { progress: progress_sender, work: work_sender, reports_status, bound: HashSet::new() };
        tasks.spawn(watch.run(ApiClient::connect(target, 0).await?));
        Ok(Fleet { progress, tasks })
    }

    /// Starts the agents of the nodes, and returns when all have listed the cluster.
    pub async fn start_agents(&mut self, agents: &Arc<Agents>, nodes: usize) -> Result<()> {
        (0..nodes).for_each(|number| drop(self.tasks.spawn(agents.clone().run(number))));
        let mut started = agents.started.subscribe();
        tokio::select! {
            all = started.wait_for(|started| *started == nodes) => Ok(all.map(drop)?),
            Some(ended) = self.tasks.join_next() => ended?,
        }
    }

    /// Starts to change EndpointSlices, at this rate per second.
    pub async fn change_endpoints(&mut self, target: &Target, rate: f64) -> Result<()> {
        let mut client = ApiClient::connect(target, 0).await?;
        for number in 0..SLICES {
            objects::create(&mut client, &slice(number, true)).await?;
        }
        let target = target.clone();
        let mut ticks = tokio::time::interval(Duration::from_secs_f64(1.0 / rate));
        self.tasks.spawn(async move {
            for change in 0.. {
                ticks.tick().await;
                let slice = slice(change % SLICES, change / SLICES % 2 == 1);
                let path = objects::path(&slice);
                let patch = json!({"endpoints": slice["endpoints"]});
                if let Err(error) = client.expect(Method::PATCH, &path, patch.to_string().into(), &[]).await {
                    // Its server may have been killed.
                    eprintln!("{path}: {error:#}");
                    client = ApiClient::connect(&target, 1).await?;
                }
            }
            Ok(())
        });
        Ok(())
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

/// Registers the nodes of one connection.
async fn register(target: &Target, first: usize, nodes: usize) -> Result<()> {
    let mut client = ApiClient::connect(target, first).await?;
    for node in (first..nodes).step_by(CONNECTIONS) {
        for object in [workloads::node(node), objects::csi_node(&workloads::node_name(node), VOLUME_LIMIT)] {
            objects::create(&mut client, &object).await?;
        }
    }
    Ok(())
}

/// Path of a pod, and whether it is terminating.
type Work = (String, bool);

async fn update_pods(mut client: ApiClient, work: Arc<Mutex<mpsc::UnboundedReceiver<Work>>>) -> Result<()> {
    let running =
        json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
    let running = Bytes::from(running.to_string());
    loop {
        let next = work.lock().await.recv().await;
        match next {
            Some((path, true)) => objects::delete(&mut client, &path).await?,
            Some((path, false)) => {
                drop(client.expect(Method::PATCH, &format!("{path}/status"), running.clone(), &[404]).await?)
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
    async fn run(mut self, mut client: ApiClient) -> Result<()> {
        let query = "watch=true&timeoutSeconds=86400&fieldSelector=spec.nodeName!%3D";
        let path = format!("{}?{query}", collection_path("Pod", NAMESPACE));
        let mut body = client.open(Method::GET, &path, Bytes::new()).await?.into_body();
        let mut text = String::new();
        while let Some(frame) = body.frame().await {
            text.push_str(std::str::from_utf8(&frame?.into_data().unwrap_or_default())?);
            let complete = text.rfind('\n').map_or(0, |end| end + 1);
            text[..complete].lines().try_for_each(|event| self.on_event(event))?;
            text.drain(..complete);
        }
        bail!("the watch of pods has ended")
    }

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
