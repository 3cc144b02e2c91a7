//! The scheduling loop against a minimal API server on loopback.

use super::*;
use crate::testing::{node, pod};
use client::Change;
use k8s_openapi::api::core::v1::Pod;
use prometheus::Registry;
use serde_json::{Value, json};
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};

/// Objects by the plural of their kind.
type Objects = HashMap<&'static str, Vec<Value>>;

/// Returns a client of an API server that has `objects`, and the request lines of all its writes.
async fn serve(objects: Objects) -> (kube::Client, mpsc::UnboundedReceiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (recorder, writes) = mpsc::unbounded_channel();
    let objects = Arc::new(objects);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(respond(BufReader::new(stream), objects.clone(), recorder.clone()));
        }
    });
    let config = kube::Config::new(url.parse().unwrap());
    (kube::Client::try_from(config).unwrap(), writes)
}

/// Responds to a watch with all objects of the kind; a write gets no response.
async fn respond(
    mut stream: BufReader<TcpStream>,
    objects: Arc<Objects>,
    recorder: mpsc::UnboundedSender<String>,
) {
    let mut request = String::new();
    stream.read_line(&mut request).await.unwrap();
    if request.starts_with("GET ") {
        let path = request.split('?').next().unwrap_or("");
        let found = objects.get(path.rsplit('/').next().unwrap_or(""));
        let added = found.into_iter().flatten().map(|object| json!({ "type": "ADDED", "object": object }));
        let end = json!({ "type": "BOOKMARK", "object": { "apiVersion": "v1", "kind": "Any", "metadata": {
            "resourceVersion": "1", "annotations": { "k8s.io/initial-events-end": "true" } } } });
        let lines: String = added.chain([end]).map(|line| format!("{line}\n")).collect();
        let reply = format!("HTTP/1.1 200 OK\r\ncontent-type: application/json\r\n\r\n{lines}");
        stream.write_all(reply.as_bytes()).await.unwrap();
    } else {
        // The test may have ended.
        let _ = recorder.send(request);
    }
    // Keep the connection open: no watch ends.
    std::future::pending::<()>().await;
}

#[tokio::test]
async fn no_pod_is_scheduled_before_the_initial_list_is_complete() {
    // More pods than one chunk of changes. The last of them fills the only node.
    let others = (0..1100).map(|n| pod(&format!("b{n}"), json!({ "spec": { "schedulerName": "other" } })));
    let last = pod("z", json!({ "spec": { "nodeName": "n" } }));
    let pods = [pod("a", json!({}))].into_iter().chain(others).chain([last]);
    let pods = pods.map(|pod| serde_json::to_value(&*pod).unwrap()).collect::<Vec<_>>();
    let nodes = vec![serde_json::to_value(&*node("n", json!({ "pods": "1" }))).unwrap()];
    let (client, mut writes) = serve(HashMap::from([("pods", pods), ("nodes", nodes)])).await;
    let caches = Caches::start(&client);
    tokio::join!(caches.pods.synced(), caches.nodes.synced());

    let metrics = Metrics::new(&Registry::new());
    let scheduling = SchedulingLoop::new(client, "default-scheduler", metrics);
    tokio::spawn(scheduling.run(caches, CancellationToken::new()));
    let decision = async {
        loop {
            let write = writes.recv().await.unwrap();
            if write.contains("/pods/a/") {
                return write;
            }
        }
    };
    let decision = tokio::time::timeout(Duration::from_secs(60), decision).await.unwrap();
    assert!(decision.contains("/pods/a/status"), "the pod does not fit anywhere: {decision}");
}

#[tokio::test]
async fn a_pod_with_affinity_is_woken_when_other_pods_change_their_place() {
    let (client, _writes) = serve(HashMap::new()).await;
    let mut scheduling = SchedulingLoop::new(client, "default-scheduler", Metrics::new(&Registry::new()));
    scheduling.cluster.put_node(node("n1", json!({})));
    let term = json!({ "topologyKey": "kubernetes.io/hostname", "labelSelector": { "matchLabels": { "app": "db" } } });
    let required = json!({ "requiredDuringSchedulingIgnoredDuringExecution": [term] });
    let waits = pod("a", json!({ "spec": { "affinity": { "podAffinity": required } } }));
    let change = |old: Option<&Arc<Pod>>, new: &Arc<Pod>| {
        let key = client::ObjectKey::from_object(&**new);
        Change { key, old: old.cloned(), new: Some(new.clone()) }
    };
    let db = |node: Option<&str>, app: &str| {
        pod("db", json!({ "labels": { "app": app }, "spec": { "nodeName": node } }))
    };
    let (pending, other) = (db(None, "other"), db(Some("n1"), "other"));
    for pod in [&waits, &pending] {
        scheduling.on_pod(&change(None, pod));
    }
    scheduling.schedule_batch();
    let unschedulable = |scheduling: &SchedulingLoop| scheduling.queue.counts()[2];
    assert_eq!(unschedulable(&scheduling), 1, "no pod of the app runs");
    scheduling.on_pod(&change(Some(&pending), &other));
    assert_eq!(unschedulable(&scheduling), 0, "a pod was bound, by this scheduler");
    let later = scheduling.queue.next_deadline().unwrap();
    assert_eq!(scheduling.queue.pop(later), Some(waits));
    scheduling.queue.mark_unschedulable("a-uid", later);
    scheduling.on_pod(&change(Some(&other), &other));
    assert_eq!(unschedulable(&scheduling), 1, "a change of its status is irrelevant");
    scheduling.on_pod(&change(Some(&other), &db(Some("n1"), "db")));
    assert_eq!(unschedulable(&scheduling), 0, "its labels changed");
}
