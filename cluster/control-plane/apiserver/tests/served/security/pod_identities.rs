//! Nodes watch the identities of all pods, but not the pods themselves.

use serde_json::json;

use crate::support::Cluster;

const IDENTITIES: &str = "/apis/network.trireme.io/v1/podidentities";
const PODS: &str = "/api/v1/namespaces/default/pods";

#[tokio::test(flavor = "multi_thread")]
async fn nodes_see_only_labels_addresses_and_ports_of_other_pods() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let node = cluster.user("system:node:n1", &["system:nodes"]);
    let container = json!({"name": "c", "image": "i", "env": [{"name": "PASSWORD", "value": "secret"}],
        "ports": [{"name": "web", "containerPort": 80}, {"containerPort": 81}]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "p", "labels": {"a": "b"}, "annotations": {"note": "secret"}},
        "spec": {"nodeName": "n2", "containers": [container]}});
    let created = admin.post(PODS, &pod).await.expect(201)["metadata"].take();
    let events = node.watch(&format!("{IDENTITIES}?watch=true"), |events| !events.is_empty()).await;
    let expected = json!({"apiVersion": "network.trireme.io/v1", "kind": "PodIdentity",
        "metadata": {"name": "p", "namespace": "default", "uid": created["uid"], "labels": {"a": "b"},
            "resourceVersion": created["resourceVersion"]},
        "nodeName": "n2", "address": null, "ports": [{"name": "web", "protocol": "TCP", "port": 80}]});
    assert_eq!(events, [json!({"type": "ADDED", "object": expected})]);

    admin
        .merge(&format!("{PODS}/p"), &json!({"metadata": {"annotations": {"note": "other"}}}))
        .await
        .expect(200);
    admin.merge(&format!("{PODS}/p/status"), &json!({"status": {"podIP": "10.244.2.1"}})).await.expect(200);
    admin.delete(&format!("{PODS}/p?gracePeriodSeconds=0")).await.expect(200);
    let resumed =
        format!("{IDENTITIES}?watch=true&resourceVersion={}", created["resourceVersion"].as_str().unwrap());
    let events = node.watch(&resumed, |events| events.len() >= 2).await;
    let seen: Vec<_> =
        events.iter().map(|event| json!([event["type"], event["object"]["address"]])).collect();
    assert_eq!(seen, [json!(["MODIFIED", "10.244.2.1"]), json!(["DELETED", "10.244.2.1"])]);
    assert!(!json!(events).to_string().contains("note"), "{events:?}");

    node.get("/api/v1/pods?watch=true").await.expect(403);
    node.get("/apis/networking.k8s.io/v1/networkpolicies").await.expect(200);
    node.get(&format!("{IDENTITIES}?watch=true&fieldSelector=spec.serviceAccountName%3Da")).await.expect(400);
    cluster.user("someone", &[]).get(&format!("{IDENTITIES}?watch=true")).await.expect(403);
    admin.get(IDENTITIES).await.expect(405);
    cluster.stop().await;
}
