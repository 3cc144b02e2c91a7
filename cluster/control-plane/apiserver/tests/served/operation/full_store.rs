//! Writes to a store that must not grow.

use crate::support::Cluster;
use serde_json::json;

const CORE: &str = "/api/v1/namespaces/default";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";

#[tokio::test(flavor = "multi_thread")]
async fn deletions_and_the_failover_of_a_node_continue() {
    let cluster =
        Cluster::start_within(store::Limits { total_bytes: 2 << 20, ..store::Limits::default() }).await;
    let admin = cluster.admin();
    let metadata = json!({"name": "a"});
    let spec = json!({"nodeName": "a", "containers": [{"name": "a", "image": "a"}]});
    for (path, object) in [
        ("/api/v1/namespaces", json!({"metadata": metadata})),
        ("/api/v1/nodes", json!({"metadata": metadata})),
        (&format!("{CORE}/pods"), json!({"metadata": metadata, "spec": spec})),
        (SLICES, json!({"metadata": metadata, "addressType": "IPv4", "endpoints": []})),
    ] {
        admin.post(path, &object).await.expect(201);
    }
    for bytes in [100_000, 5_000, 1] {
        let map = json!({"metadata": {"generateName": "m"}, "data": {"k": "x".repeat(bytes)}});
        while admin.post(&format!("{CORE}/configmaps"), &map).await.code == 201 {}
    }
    let text = "x".repeat(2_000);
    let status = json!({"status": {"conditions": [{"type": "Ready", "status": "False", "message": text}]}});
    let taints =
        json!({"spec": {"taints": [{"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"}]}});
    for (path, patch, code) in [
        (format!("{CORE}/pods/a"), &json!({"metadata": {"annotations": {"a": text}}}), 507),
        (format!("{CORE}/pods/a/status"), &status, 200),
        ("/api/v1/nodes/a/status".to_owned(), &status, 200),
        ("/api/v1/nodes/a".to_owned(), &taints, 200),
        (format!("{SLICES}/a"), &json!({"endpoints": [{"addresses": ["10.1.0.1"]}]}), 200),
    ] {
        admin.merge(&path, patch).await.expect(code);
    }
    for path in [&format!("{CORE}/pods/a"), "/api/v1/namespaces/a"] {
        assert!(admin.delete(path).await.expect(200)["metadata"]["deletionTimestamp"].is_string());
    }
    cluster.stop().await;
}
