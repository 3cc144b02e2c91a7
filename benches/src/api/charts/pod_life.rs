//! The whole life of a pod: the cluster's scheduler binds it to a node, for which the benchmark sends a kubelet's requests.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::{Bytes, BytesMut};
use http::Method;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::objects::{self, GROUP, STRATEGIC, position_after};
use crate::api::objects::pods;
use crate::connection::client::{APPLY, ApiClient, JSON, PROTOBUF};
use crate::connection::target::Target;
use crate::control_plane::START_TIMEOUT;

const NODE: &str = "trireme-benches";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// A pod's name is this prefix and a number with a fixed count of digits.
const PREFIX: &str = "life-";
const DIGITS: usize = 10;

/// Returns the clients that wait for a binding, by the number of their pod.
fn unbound() -> MutexGuard<'static, BTreeMap<usize, oneshot::Sender<()>>> {
    static UNBOUND: Mutex<BTreeMap<usize, oneshot::Sender<()>>> = Mutex::new(BTreeMap::new());
    UNBOUND.lock().expect("no holder of the lock panics")
}

/// Runs `work` while the node exists, sends heartbeats and watches its pods.
pub async fn with_node<T>(target: &Target, work: impl Future<Output = Result<T>>) -> Result<T> {
    let target = target.with_http2().with_accept(PROTOBUF);
    let mut client = ApiClient::connect(&target, 0).await?;
    client.expect(Method::POST, "/api/v1/nodes", node().to_string().into(), &[409]).await?;
    let result = tokio::select! {
        result = work => result,
        Err(error) = watch_pods(&target) => Err(error),
        Err(error) = send_heartbeats(&mut client) => Err(error),
    };
    for collection in ["/api/v1/nodes", LEASES] {
        client.expect(Method::DELETE, &format!("{collection}/{NODE}"), Bytes::new(), &[404]).await?;
    }
    result
}

/// Returns a node whose taint keeps other pods away.
fn node() -> Value {
    let room = json!({"cpu": "1000", "memory": "1Ti", "pods": "250"});
    json!({
        "apiVersion": "v1", "kind": "Node", "metadata": {"name": NODE, "labels": {"kubernetes.io/hostname": NODE}},
        "spec": {"taints": [{"key": GROUP, "effect": "NoSchedule"}]},
        "status": {"capacity": room, "allocatable": room, "conditions": [{"type": "Ready", "status": "True"}]},
    })
}

async fn send_heartbeats(client: &mut ApiClient) -> Result<()> {
    let path = format!("{LEASES}/{NODE}?fieldManager=kubelet");
    loop {
        let now = format!("{:.6}", jiff::Timestamp::now());
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": NODE},
            "spec": {"holderIdentity": NODE, "leaseDurationSeconds": 40, "renewTime": now},
        });
        client.expect_as(Method::PATCH, &path, [APPLY, PROTOBUF], lease.to_string().into(), &[]).await?;
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
    }
}

/// Watches the node's pods. A server may end a watch at any time; a new one begins with all bound pods.
async fn watch_pods(target: &Target) -> Result<()> {
    let mut client = ApiClient::connect(target, 0).await?;
    let path = format!("{}?watch=1&fieldSelector=spec.nodeName%3D{NODE}", pods());
    loop {
        let response = client.open(Method::GET, &path, Bytes::new()).await?;
        ensure!(response.status().is_success(), "{path}: {}", response.status());
        report_bindings(response.into_body()).await?;
        eprintln!("{} has ended the watch of the node's pods, which is opened again", target.servers[0]);
    }
}

/// Wakes the client of each pod that appears in the watch, until that ends.
async fn report_bindings(mut events: Incoming) -> Result<()> {
    let mut received = BytesMut::new();
    while let Some(frame) = events.frame().await {
        received.extend_from_slice(&frame?.into_data().unwrap_or_default());
        while let Some(event) = take_event(&mut received) {
            if let Some(client) = pod_number(&event).and_then(|number| unbound().remove(&number)) {
                // The client may have reached its timeout.
                _ = client.send(());
            }
        }
    }
    Ok(())
}

/// Removes the first event if it is complete. It begins with its length.
fn take_event(received: &mut BytesMut) -> Option<BytesMut> {
    let length = 4 + u32::from_be_bytes(*received.first_chunk::<4>()?) as usize;
    (length <= received.len()).then(|| received.split_to(length))
}

fn pod_number(event: &[u8]) -> Option<usize> {
    let start = position_after(event, PREFIX.as_bytes())?;
    str::from_utf8(event.get(start..start + DIGITS)?).ok()?.parse().ok()
}

/// Takes a pod from its creation to its removal. It must run inside of [`with_node`], with an unused `number`.
pub(super) async fn run(client: &mut ApiClient, number: usize) -> Result<()> {
    let name = format!("{PREFIX}{number:0DIGITS$}");
    let mut pod = objects::pod(&name, "scheduled", number);
    pod["spec"]["schedulerName"] = "default-scheduler".into();
    pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": NODE});
    pod["spec"]["tolerations"] = json!([{"operator": "Exists", "effect": "NoSchedule"}]);
    let (sender, bound) = oneshot::channel();
    unbound().insert(number, sender);
    let body = ::api::protobuf::from_json(pod.to_string().as_bytes())?;
    client.expect_as(Method::POST, &pods(), [PROTOBUF; 2], body, &[]).await?;
    tokio::time::timeout(START_TIMEOUT, bound)
        .await
        .with_context(|| format!("pod {name} was not scheduled"))??;
    let path = format!("{}/{name}", pods());
    let status = format!("{path}/status");
    let deletion =
        |seconds: u32| json!({"apiVersion": "v1", "kind": "DeleteOptions", "gracePeriodSeconds": seconds});
    for (method, path, content_type, body) in [
        (Method::PATCH, &status, STRATEGIC, objects::running(number)),
        (Method::PATCH, &status, STRATEGIC, objects::readiness(number)),
        (Method::DELETE, &path, JSON, deletion(30)),
        (Method::PATCH, &status, STRATEGIC, json!({"status": {"phase": "Succeeded"}})),
        (Method::DELETE, &path, JSON, deletion(0)),
    ] {
        client.expect_as(method, path, [content_type, PROTOBUF], body.to_string().into(), &[]).await?;
    }
    Ok(())
}
