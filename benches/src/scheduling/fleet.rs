//! Simulated nodes: they register, renew their Leases, report their pods as running, and remove terminating ones. All share
//! one watch of pods.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;

use super::objects::{self, collection_path, object};
use super::servers::wait_for_nodes;
use super::workloads::{self, NAMESPACE, VOLUME_LIMIT};
use crate::api::client::ApiClient;
use crate::api::target::Target;

/// Interval of the kubelet's heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// Connections for heartbeats, and for the status of pods.
const CONNECTIONS: usize = 32;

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
        let mut tasks = JoinSet::new();
        let mut registrations = Vec::new();
        for connection in 0..CONNECTIONS.min(nodes) {
            let mut client = ApiClient::connect(target, connection).await?;
            let own: Vec<usize> = (connection..nodes).step_by(CONNECTIONS).collect();
            let (registered, registration) = tokio::sync::oneshot::channel();
            registrations.push(registration);
            tasks.spawn(async move {
                drop(registered.send(register(&mut client, &own).await));
                heartbeat(client, own).await
            });
        }
        for registration in registrations {
            registration.await??;
        }
        wait_for_nodes(&mut ApiClient::connect(target, 0).await?).await?;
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

    /// Returns the next step of any pod, or the failure of a node.
    pub async fn next(&mut self) -> Result<Progress> {
        tokio::select! {
            Some(progress) = self.progress.recv() => Ok(progress),
            Some(ended) = self.tasks.join_next() => bail!("simulated nodes: {:#}", ended?.err().unwrap_or(anyhow::anyhow!("ended"))),
            () = tokio::time::sleep(Duration::from_secs(120)) => bail!("no pod has made progress for two minutes"),
        }
    }
}

fn lease(node: usize) -> Value {
    let name = workloads::node_name(node);
    object("Lease", "kube-node-lease", &name, json!({"holderIdentity": name, "leaseDurationSeconds": 40}))
}

async fn register(client: &mut ApiClient, nodes: &[usize]) -> Result<()> {
    for node in nodes {
        for object in [
            workloads::node(*node),
            objects::csi_node(&workloads::node_name(*node), VOLUME_LIMIT),
            lease(*node),
        ] {
            objects::create(client, &object).await?;
        }
    }
    Ok(())
}

async fn heartbeat(mut client: ApiClient, nodes: Vec<usize>) -> Result<()> {
    let mut ticks = tokio::time::interval(HEARTBEAT_INTERVAL / nodes.len() as u32);
    for node in nodes.iter().cycle() {
        ticks.tick().await;
        let patch = json!({"spec": {"renewTime": format!("{:.6}", jiff::Timestamp::now())}});
        client.expect(Method::PATCH, &objects::path(&lease(*node)), patch.to_string().into(), &[]).await?;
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
