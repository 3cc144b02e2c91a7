//! The wait of a deleted pod for the nodes of all servers.

use api::meta::NETWORK_ONLY_HEADER;
use http::Request;
use serde_json::{Value, json};

use crate::support::replica::{Replica, start_three_replicas};
use crate::support::{Client, until};

const PODS: &str = "/api/v1/namespaces/default/pods";
const SLICES: &str = "/apis/discovery.k8s.io/v1/endpointslices";
const WAIT: &str = "/trireme/v1/proxies/wait";
const CONFIRM: &str = "/trireme/v1/proxies/confirm";

fn node(server: &Replica, name: &str) -> Client {
    Client { service: server.api.in_process(&format!("system:node:{name}"), &["system:nodes"]) }
}

/// Creates a ready pod of the Service `web` on the node n1. Returns the request for its wait.
async fn create_pod(admin: &Client, name: &str, address: &str) -> Value {
    let spec = json!({"nodeName": "n1", "containers": [{"name": "c", "image": "i"}]});
    let pod = json!({"metadata": {"name": name, "labels": {"app": "web"}}, "spec": spec});
    let pod = until(|| admin.post(PODS, &pod), |created| created.code == 201).await.body;
    let status = json!({"status": {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}],
        "conditions": [{"type": "Ready", "status": "True"}]}});
    admin.merge(&format!("{PODS}/{name}/status"), &status).await.expect(200);
    until(|| admin.get(SLICES), |slices| slices.text.contains(address)).await;
    json!({"namespace": "default", "name": name, "uid": pod["metadata"]["uid"], "services": ["web"], "timeoutMs": 10_000})
}

/// Deletes a pod. Returns a revision at which the slice shows that.
async fn delete_pod(admin: &Client, name: &str, terminating: usize) -> u64 {
    admin.delete(&format!("{PODS}/{name}")).await.expect(200);
    let shows = |text: &str| text.matches(r#""terminating":true"#).count() == terminating;
    let slices = until(|| admin.get(SLICES), |slices| shows(&slices.text)).await.body;
    slices["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_pod_waits_for_the_nodes_of_other_servers() {
    let dir = tempfile::tempdir().unwrap();
    let servers = start_three_replicas(dir.path()).await;
    let admin = servers[0].admin();
    let n1 = node(&servers[0], "n1");
    let n2 = node(&servers[1], "n2");
    admin.post("/api/v1/nodes", &json!({"metadata": {"name": "n1"}})).await.expect(201);
    let spec = json!({"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]});
    let service = json!({"metadata": {"name": "web"}, "spec": spec});
    admin.post("/api/v1/namespaces/default/services", &service).await.expect(201);
    let a = create_pod(&admin, "a", "10.244.0.11").await;
    let b = create_pod(&admin, "b", "10.244.0.12").await;
    let last = create_pod(&admin, "last", "10.244.0.13").await;
    let watch = Request::get(format!("{SLICES}?watch=true")).header(NETWORK_ONLY_HEADER, "true");
    let watch = n2.send(watch.body(Default::default()).unwrap()).await;
    assert_eq!(watch.status(), 200);
    let outcome = |withdrawn: bool, missing: &[&str]| json!({"withdrawn": withdrawn, "ports": Vec::from_iter(withdrawn.then_some(8080)), "missing": missing});

    let mut brief = a.clone();
    brief["timeoutMs"] = 1.into();
    assert_eq!(n1.post(WAIT, &brief).await.expect(200), outcome(false, &["EndpointSlice controller"]));
    n2.post(WAIT, &a).await.expect(404);
    n1.post(WAIT, &json!({})).await.expect(400);
    admin.post(CONFIRM, &json!({"revision": 1})).await.expect(400);

    let revision = delete_pod(&admin, "a", 1).await;
    n2.post(CONFIRM, &json!({"revision": revision})).await.expect(200);
    assert_eq!(n1.post(WAIT, &a).await.expect(200), outcome(true, &[]));

    // Without the third server, the others report through the log.
    servers[2].store.kill().await;
    let revision = delete_pod(&admin, "b", 2).await;
    node(&servers[1], "n3").post(CONFIRM, &json!({"revision": revision})).await.expect(200);
    let late = n1.post(WAIT, &b).await.expect(200);
    assert_eq!((&late["withdrawn"], &late["ports"]), (&json!(true), &json!([8080])));
    assert!(late["missing"].as_array().unwrap().contains(&json!("nodes of member 3")), "{late}");
    let missing = late["missing"].to_string();
    assert!(missing.contains("node n2") || missing.contains("member 2"), "n3 cannot confirm for n2: {late}");

    delete_pod(&admin, "last", 3).await;
    assert_eq!(n1.post(WAIT, &last).await.expect(200), outcome(false, &[]));
    for server in &servers[..2] {
        server.store.kill().await;
    }
}
