//! Waits until the objects that were ready at a save are ready again.

use std::time::Duration;

use anyhow::{Result, bail};
use serde_json::Value;

use super::gateways;
use crate::local_cluster::connect;
use crate::local_cluster::layout::{Cluster, Files};

const POLL_INTERVAL: Duration = Duration::from_millis(40);

/// Kinds with a readiness, in the order in which they become ready, with the paths of their lists.
const KINDS: [(&str, &str); 8] = [
    ("Node", "/api/v1/nodes"),
    ("Pod", "/api/v1/pods"),
    ("EndpointSlice", "/apis/discovery.k8s.io/v1/endpointslices"),
    ("ReplicaSet", "/apis/apps/v1/replicasets"),
    ("Deployment", "/apis/apps/v1/deployments"),
    ("StatefulSet", "/apis/apps/v1/statefulsets"),
    ("DaemonSet", "/apis/apps/v1/daemonsets"),
    ("APIService", "/apis/apiregistration.k8s.io/v1/apiservices"),
];

/// Object whose readiness was withdrawn.
#[derive(Debug)]
pub struct Awaited {
    pub kind: String,
    pub uid: String,
    /// First number of [`counts`] at the save.
    pub ready: u64,
}

/// Returns the number of an object's ready parts, and the number that can become ready.
pub fn counts(kind: &str, object: &Value) -> (u64, u64) {
    let status = &object["status"];
    let number = |value: &Value| value.as_u64().unwrap_or(0);
    let condition = if kind == "APIService" { "Available" } else { "Ready" };
    let ready = items(&status["conditions"]).iter().find(|c| c["type"] == condition && c["status"] == "True");
    match kind {
        _ if !object["metadata"]["deletionTimestamp"].is_null() => (0, 0),
        "Node" => (ready.is_some_and(|ready| !ready["lastHeartbeatTime"].is_null()).into(), 1),
        "Pod" => {
            let is_replaced = status["phase"] == "Failed" && !object["metadata"]["ownerReferences"].is_null();
            (ready.is_some().into(), (status["phase"] != "Succeeded" && !is_replaced).into())
        }
        "EndpointSlice" => {
            let all = items(&object["endpoints"]);
            (all.iter().filter(|one| one["conditions"]["ready"] == true).count() as u64, all.len() as u64)
        }
        "APIService" => (ready.is_some().into(), 1),
        "DaemonSet" => (number(&status["numberReady"]), number(&status["desiredNumberScheduled"])),
        _ => (number(&status["readyReplicas"]), number(&object["spec"]["replicas"])),
    }
}

/// Returns when each object is as ready as at the save, has been scaled down, or is gone, and the gateways use the new endpoints.
pub fn wait(files: &Files, cluster: &Cluster, awaited: &[Awaited], timeout: Duration) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let client = connect(files, cluster)?;
        let mut problem = "the API does not answer".to_owned();
        let all = async {
            for (kind, path) in KINDS.into_iter().filter(|(kind, _)| awaited.iter().any(|one| one.kind == *kind)) {
                loop {
                    problem = match missing(&client, kind, path, awaited).await {
                        Ok(names) if names.is_empty() => break,
                        Ok(names) => format!("{kind} {}", names.join(", ")),
                        Err(error) => format!("list {path}: {error:#}"),
                    };
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
while let Err(error) = gateways::check(&client).await {
problem = format!("gateways: {error:#}");
tokio::time::sleep(POLL_INTERVAL).await;
}
        };
        if tokio::time::timeout(timeout, all).await.is_err() {
            bail!(
                "the cluster runs with the saved state, but is not ready after {} s: {problem}. `trireme why` names the cause",
                timeout.as_secs()
            );
        }
        Ok(())
    })
}

async fn missing(client: &kube::Client, kind: &str, path: &str, awaited: &[Awaited]) -> Result<Vec<String>> {
    let list: Value = client.request(http::Request::get(path).body(Vec::new())?).await?;
    let is_missing = |object: &&Value| {
        let (ready, possible) = counts(kind, object);
        let uid = text(&object["metadata"]["uid"]);
        awaited.iter().any(|one| one.uid == uid && ready < one.ready.min(possible))
    };
    Ok(items(&list["items"]).iter().filter(is_missing).map(full_name).collect())
}

/// Returns `NAMESPACE/NAME`, or the name of a cluster-scoped object.
pub fn full_name(object: &Value) -> String {
    Vec::from_iter(["namespace", "name"].iter().filter_map(|key| object["metadata"][*key].as_str())).join("/")
}

pub fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
