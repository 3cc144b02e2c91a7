//! The built-in `metrics.k8s.io`, with simulated agents on loopback.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use http::Method;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use crate::nodes::tunnels::{agent_acceptor, head};
use crate::support::extension::{API_SERVICES, Extension};
use crate::support::{ApiResponse, Client, Cluster, loopback, until};

const METRICS: &str = "/apis/metrics.k8s.io/v1beta1";

/// Starts the agent of `n1`, which uses two cores. Each container of its pods uses a quarter. Returns its port and the
/// number of its requests.
async fn agent(cluster: &Cluster) -> (u16, Arc<AtomicUsize>) {
    let acceptor = agent_acceptor(cluster);
    let listener = TcpListener::bind(loopback()).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = requests.clone();
    tokio::spawn(async move {
        loop {
            // The server gives up a connection that takes too long.
            let Ok(mut stream) = acceptor.accept(listener.accept().await.unwrap().0).await else { continue };
            assert!(head(&mut stream).await.starts_with("GET /metrics/resource "));
            let second = 100 + 20 * counted.fetch_add(1, Ordering::Relaxed);
            let mut text = format!(
                "node_cpu_usage_seconds_total {} {second}000\nnode_memory_working_set_bytes 1073741824 {second}000\n",
                2 * second
            );
            for (pod, container) in [("web", "a"), ("web", "b"), ("db", "a"), ("elsewhere", "a")] {
                let labels = format!("{{container=\"{container}\",namespace=\"default\",pod=\"{pod}\"}}");
                text += &format!(
                    "container_cpu_usage_seconds_total{labels} {} {second}000\n\
                     container_memory_working_set_bytes{labels} 1048576 {second}000\n",
                    second / 4
                );
            }
            let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{text}", text.len());
            _ = stream.write_all(response.as_bytes()).await;
            _ = stream.shutdown().await;
        }
    });
    (port, requests)
}

async fn add_node(admin: &Client, name: &str, port: u16, ready: &str) {
    let status = json!({
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}, "conditions": [{"type": "Ready", "status": ready}],
    });
    admin.post("/api/v1/nodes", &json!({"metadata": {"name": name}, "status": status})).await.expect(201);
}

async fn add_pod(admin: &Client, name: &str, node: &str) {
    let pods = "/api/v1/namespaces/default/pods";
    let spec = json!({"nodeName": node, "containers": [{"name": "a", "image": "i"}]});
    admin
        .post(pods, &json!({"metadata": {"name": name, "labels": {"app": name}}, "spec": spec}))
        .await
        .expect(201);
    admin.merge(&format!("{pods}/{name}/status"), &json!({"status": {"phase": "Running"}})).await.expect(200);
}

fn names(response: &ApiResponse) -> Vec<&str> {
    let items = response.body["items"].as_array().into_iter().flatten();
    items.map(|item| item["metadata"]["name"].as_str().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn usage_is_read_on_demand_and_dead_nodes_are_left_out() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let (port, requests) = agent(&cluster).await;
    // Accepts connections and never responds.
    let silent = TcpListener::bind(loopback()).await.unwrap();
    add_node(&admin, "n1", port, "True").await;
    add_node(&admin, "silent", silent.local_addr().unwrap().port(), "True").await;
    add_node(&admin, "unreachable", port, "Unknown").await;
    for (pod, node) in [("web", "n1"), ("db", "n1"), ("starting", "n1"), ("elsewhere", "silent")] {
        add_pod(&admin, pod, node).await;
    }
    assert_eq!(requests.load(Ordering::Relaxed), 0);

    let nodes = format!("{METRICS}/nodes");
    let pods = format!("{METRICS}/namespaces/default/pods");
    let listed = until(|| admin.get(&nodes), |response| names(response) == ["n1"]).await;
    let warnings: Vec<_> = listed.headers.get_all("warning").iter().map(|w| w.to_str().unwrap()).collect();
    assert!(warnings[0].contains("no metrics of node silent: "), "{warnings:?}");
    assert!(warnings[1].contains("no metrics of node unreachable: it is unreachable"), "{warnings:?}");
    let node = &listed.body["items"][0];
    assert_eq!((&node["usage"], &node["window"]), (&json!({"cpu": "2", "memory": "1Gi"}), &json!("20s")));

    // Later requests share the reading, and do not wait for the silent node again.
    let all = format!("{METRICS}/pods");
    for _ in 0..20 {
        until(|| admin.get(&all), |response| names(response) == ["db", "web"]).await;
    }
    assert!(requests.load(Ordering::Relaxed) < 10);
    assert_eq!(names(&admin.get(&format!("{pods}?labelSelector=app%3Ddb")).await), ["db"]);
    assert_eq!(names(&admin.get(&format!("{pods}?fieldSelector=metadata.name%3Dweb")).await), ["web"]);
    assert!(names(&admin.get(&format!("{METRICS}/namespaces/kube-system/pods")).await).is_empty());
    let web = admin.get(&format!("{pods}/web")).await.expect(200);
    assert_eq!(web["containers"][1], json!({"name": "b", "usage": {"cpu": "250m", "memory": "1Mi"}}));
    let table = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let table = admin.request(Method::GET, &pods, &table, "").await.expect(200);
    assert_eq!(table["rows"][1]["cells"], json!(["web", "500m", "2Mi", "20s"]));

    for (path, code) in [
        (format!("{pods}/starting"), 404),
        (format!("{pods}/web/status"), 404),
        (format!("{METRICS}/services"), 404),
        (format!("{pods}?watch=true"), 405),
        (format!("{pods}?labelSelector=%3D%3D"), 400),
        (format!("{pods}?fieldSelector=spec.x%3D1"), 400),
    ] {
        admin.get(&path).await.expect(code);
    }
    admin.delete(&format!("{pods}/web")).await.expect(405);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_role_view_includes_the_usage_of_pods() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let ada = cluster.user("ada", &[]);
    let pods = format!("{METRICS}/namespaces/default/pods");
    ada.get(&pods).await.expect(403);
    let binding = json!({"metadata": {"name": "ada"}, "subjects": [{"kind": "User", "name": "ada"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"}});
    let bindings = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
    cluster.admin().post(bindings, &binding).await.expect(201);
    until(|| ada.get(&pods), |response| response.code == 200).await;
    for other in ["nodes", "pods", "namespaces/kube-system/pods"] {
        ada.get(&format!("{METRICS}/{other}")).await.expect(403);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_metrics_server_takes_over_until_it_is_removed() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let nodes = format!("{METRICS}/nodes");
    let is_discovered = async || {
        let accept = [("accept", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList")];
        let groups = admin.request(Method::GET, "/apis", &accept, "").await.expect(200);
        let last: &Value = groups["items"].as_array().unwrap().last().unwrap();
        last["versions"][0]["resources"][1]["responseKind"]["kind"] == "PodMetrics"
            && admin.get(METRICS).await.body["resources"][0]["kind"] == "NodeMetrics"
    };
    assert!(is_discovered().await);
    let stable = admin.get("/apis/metrics.k8s.io/v1/nodes").await.expect(200);
    assert_eq!(
        (&stable["apiVersion"], &stable["kind"]),
        (&json!("metrics.k8s.io/v1"), &json!("NodeMetricsList"))
    );
    let group = admin.get("/apis/metrics.k8s.io").await.expect(200);
    assert_eq!([&group["preferredVersion"]["version"], &group["versions"][1]["version"]], ["v1beta1", "v1"]);
    let server = Extension::start(&cluster, "metrics-server").await;
    server.serve_as(&cluster, "metrics-server").await;
    server.respond(&nodes, json!({"items": [{"metadata": {"name": "from-the-server"}}]}));
    server.register(&cluster, "metrics-server", "metrics.k8s.io", "v1beta1").await;
    until(|| admin.get(&nodes), |response| names(response) == ["from-the-server"]).await;
    admin.delete(&format!("{API_SERVICES}/v1beta1.metrics.k8s.io")).await.expect(200);
    until(|| admin.get(&nodes), |response| response.body["items"] == json!([])).await;
    assert!(is_discovered().await);
    cluster.stop().await;
}
