//! Creates and deletes pods over several connections, and watches them over another.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use http::Method;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::Args;
use crate::api::objects;
use crate::connection::client::ApiClient;
use crate::connection::target::Target;

/// Number of connections for creating and deleting pods.
const CONNECTIONS: usize = 10;
/// Timeout of a state change.
const TIMEOUT: Duration = Duration::from_secs(180);

/// Delay before running pods may be deleted, so that their programs have installed a handler for SIGTERM. Without a
/// handler the kernel does not deliver the signal to PID 1, and the pod would exit only after its grace period.
const SIGNAL_HANDLER_DELAY: Duration = Duration::from_millis(200);

/// State of a pod, as reported by the watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodState {
    Running,
    Deleted,
}

/// A state change and the time at which it was received.
type StateChange = Result<(PodState, Instant)>;

/// Creates and deletes pods on one node.
pub struct PodDriver {
    connections: Vec<ApiClient>,
    changes: mpsc::UnboundedReceiver<StateChange>,
    node: String,
    image: String,
}

impl PodDriver {
    /// Starts a watch, and selects the first node of the cluster.
    pub async fn watch(args: &Args, target: &Target) -> Result<PodDriver> {
        objects::make_namespace(target).await.context("creating the namespace failed")?;
        let connections = try_join_all((0..CONNECTIONS).map(|n| ApiClient::connect(target, n))).await?;
        let mut watching = ApiClient::connect(target, 0).await?;
        let nodes: Value = get(&mut watching, "/api/v1/nodes").await?;
        let node = nodes["items"][0]["metadata"]["name"].as_str().context("the cluster has no nodes")?;
        let list = get(&mut watching, &objects::pods()).await?;
        let version = list["metadata"]["resourceVersion"].as_str().context("list without resourceVersion")?;
        let path = format!("{}?watch=true&resourceVersion={version}", objects::pods());
        let answer = watching.open(Method::GET, &path, Bytes::new()).await?;
        ensure!(answer.status().is_success(), "watching pods: {}", answer.status());
        let (sender, changes) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let ended = follow(answer.into_body(), &sender).await;
            let error = ended.err().unwrap_or_else(|| anyhow::anyhow!("the watch has ended"));
            // The receiver is dropped at the end of the benchmark.
            drop(sender.send(Err(error)));
        });
        Ok(PodDriver { connections, changes, node: node.to_owned(), image: args.image.clone() })
    }

    /// Creates pods. Returns when all requests were accepted.
    pub async fn create(&mut self, names: &[String]) -> Result<()> {
        let node = self.node.clone();
        let image = self.image.clone();
        self.send_for_each(names, |name| (Method::POST, objects::pods(), pod(name, &node, &image))).await
    }

    pub async fn delete(&mut self, names: &[String]) -> Result<()> {
        let path = |name: &str| format!("{}/{name}", objects::pods());
        self.send_for_each(names, |name| (Method::DELETE, path(name), Bytes::new())).await
    }

    /// Sends one request per pod, distributed over all connections.
    async fn send_for_each(
        &mut self,
        names: &[String],
        request: impl Fn(&str) -> (Method, String, Bytes),
    ) -> Result<()> {
        let request = &request;
        let count = self.connections.len();
        let clients = self.connections.iter_mut().enumerate();
        try_join_all(clients.map(|(first, client)| async move {
            for name in names.iter().skip(first).step_by(count) {
                let (method, path, body) = request(name);
                client.expect(method, &path, body, &[]).await?;
            }
            Ok::<_, anyhow::Error>(())
        }))
        .await
        .map(drop)
    }

    /// Waits until `count` more pods have reached a state. Returns the time of the last change.
    pub async fn wait_for(&mut self, state: PodState, count: usize) -> Result<Instant> {
        let mut last = Instant::now();
        for n in 0..count {
            let change = tokio::time::timeout(TIMEOUT, self.changes.recv()).await;
            let change =
                change.with_context(|| format!("{n} of {count} pods are {state:?} after {TIMEOUT:?}"))?;
            let (reached, at) = change.context("the watch has ended")??;
            ensure!(reached == state, "a pod is {reached:?}, expected {state:?}");
            last = at;
        }
        Ok(last)
    }

    /// Creates pods and waits until they are Running. Returns the time that this took.
    pub async fn run(&mut self, names: &[String]) -> Result<Duration> {
        let begun = Instant::now();
        self.create(names).await?;
        let took = self.wait_for(PodState::Running, names.len()).await? - begun;
        tokio::time::sleep(SIGNAL_HANDLER_DELAY).await;
        Ok(took)
    }

    /// Deletes pods and waits until they are removed. Returns the time that this took.
    pub async fn remove(&mut self, names: &[String]) -> Result<Duration> {
        let begun = Instant::now();
        self.delete(names).await?;
        Ok(self.wait_for(PodState::Deleted, names.len()).await? - begun)
    }
}

/// Returns names for `count` pods.
pub fn names(group: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{group}-{n}")).collect()
}

fn pod(name: &str, node: &str, image: &str) -> Bytes {
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {
            "nodeSelector": {"kubernetes.io/hostname": node},
            "containers": [{"name": "main", "image": image, "imagePullPolicy": "IfNotPresent"}],
        },
    });
    pod.to_string().into()
}

async fn get(client: &mut ApiClient, path: &str) -> Result<Value> {
    Ok(serde_json::from_slice(&client.expect(Method::GET, path, Bytes::new(), &[]).await?)?)
}

/// Reports each pod once when it is Running, and once when it is deleted.
async fn follow(mut body: Incoming, changes: &mpsc::UnboundedSender<StateChange>) -> Result<()> {
    let mut running = HashSet::new();
    let mut rest: Vec<u8> = Vec::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame?.into_data() else { continue };
        let at = Instant::now();
        rest.extend_from_slice(&data);
        let whole = rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        for line in rest[..whole].split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            if let Some(state) = state_change(&serde_json::from_slice(line)?, &mut running)? {
                changes.send(Ok((state, at)))?;
            }
        }
        rest.drain(..whole);
    }
    Ok(())
}

fn state_change(event: &Value, running: &mut HashSet<String>) -> Result<Option<PodState>> {
    let object = &event["object"];
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    match (event["type"].as_str(), object["status"]["phase"].as_str()) {
        (Some("DELETED"), _) => {
            running.remove(name);
            Ok(Some(PodState::Deleted))
        }
        (Some("ERROR"), _) => bail!("watch error: {object}"),
        (_, Some("Running")) => Ok(running.insert(name.to_owned()).then_some(PodState::Running)),
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_state_of_a_pod_is_reported_once() {
        let mut running = HashSet::new();
        let event = |kind: &str, phase: &str| json!({"type": kind, "object": {"metadata": {"name": "a"}, "status": {"phase": phase}}});
        let changes: Vec<Option<PodState>> =
            [("ADDED", "Pending"), ("MODIFIED", "Running"), ("MODIFIED", "Running"), ("DELETED", "Running")]
                .iter()
                .map(|(kind, phase)| state_change(&event(kind, phase), &mut running).expect("a valid event"))
                .collect();
        assert_eq!(changes, [None, Some(PodState::Running), None, Some(PodState::Deleted)]);
        assert!(state_change(&event("ERROR", ""), &mut running).is_err());
    }
}
