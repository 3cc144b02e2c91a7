//! Leases whose holders send heartbeats, as clients read, watch and write them.

use api::meta::{RENEWED_BY_HEARTBEATS, STORED_LEASES_HEADER};
use http::{Method, Request};
use serde_json::{Value, json};

use crate::support::{ApiResponse, Cluster};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const STORED: &str = "2020-01-01T00:00:00.000000Z";

/// Starts a server with the live Leases `a` and `b`, the silent `c`, and `d`, which another holder has taken over. Also
/// returns the revision of the last one.
async fn start() -> (Cluster, u64) {
    let cluster = Cluster::start().await;
    let mut revision = 0;
    for (name, holder) in [("a", "a"), ("b", "b"), ("c", "c"), ("d", "other")] {
        let metadata =
            json!({"name": name, "labels": {"name": name}, "annotations": {RENEWED_BY_HEARTBEATS: name}});
        let lease = json!({"metadata": metadata, "spec": {"holderIdentity": holder, "renewTime": STORED}});
        revision = version(&cluster.admin().post(LEASES, &lease).await.expect(201));
    }
    for name in ["a", "b", "d"] {
        cluster.api.renewals().heard("kube-node-lease", name, name);
    }
    (cluster, revision)
}

async fn send(cluster: &Cluster, method: Method, path: &str, body: &str) -> ApiResponse {
    let media_type =
        if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
    let headers = [(STORED_LEASES_HEADER, "false"), ("content-type", media_type)];
    cluster.admin().request(method, &format!("{LEASES}{path}"), &headers, body).await
}

async fn get(cluster: &Cluster, path: &str) -> Value {
    send(cluster, Method::GET, path, "").await.expect(200)
}

async fn watch(cluster: &Cluster, query: &str, count: usize) -> Vec<Value> {
    let request = Request::get(format!("{LEASES}?watch=true&{query}")).header(STORED_LEASES_HEADER, "false");
    cluster.admin().watch_request(request, |events| events.len() >= count).await
}

fn version(object: &Value) -> u64 {
    object["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap()
}

fn summary(events: &[Value]) -> Vec<String> {
    let line = |event: &Value| format!("{} {}", event["type"], event["object"]["metadata"]["name"]);
    events.iter().map(|event| line(event).replace('"', "")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn only_reads_of_live_marked_leases_cause_a_record() {
    let (cluster, before) = start().await;
    let stored = cluster.admin().get(LEASES).await.expect(200);
    for path in ["/c", "/d", "?labelSelector=name%3Dd"] {
        get(&cluster, path).await;
    }
    let view = cluster.store.view(store::Consistency::Linearizable).await.unwrap();
    assert_eq!(view.count("/trireme/renewals/"), 0);

    let is_renewed = |response: &ApiResponse| response.body["spec"]["renewTime"] != STORED;
    let renewed =
        crate::support::until(|| send(&cluster, Method::GET, "/a", ""), is_renewed).await.expect(200);
    let page = get(&cluster, "?limit=1").await;
    assert_eq!(page["items"][0]["spec"], renewed["spec"]);
    let rest = get(&cluster, &format!("?continue={}", page["metadata"]["continue"].as_str().unwrap())).await;
    assert_eq!(version(&rest["items"][0]), version(&renewed));
    assert_eq!(rest["items"][1], stored["items"][2]);
    assert_eq!(rest["items"][2], stored["items"][3]);
    let exact = get(&cluster, &format!("?resourceVersion={before}&resourceVersionMatch=Exact")).await;
    assert_eq!(exact["items"], stored["items"]);
    assert_eq!(cluster.admin().get(LEASES).await.expect(200)["items"], stored["items"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_and_writes_use_the_served_version() {
    let (cluster, before) = start().await;
    let outdated = cluster.admin().get(&format!("{LEASES}/a")).await.expect(200);
    let from_start = format!("resourceVersion={before}");
    let live = watch(&cluster, &from_start, 2).await;
    let renewed = get(&cluster, "/a").await;
    assert_eq!(live[0]["object"], renewed);
    assert_eq!(watch(&cluster, "labelSelector=name%3Da", 1).await[0]["object"], renewed);

    send(&cluster, Method::PUT, "/a", &outdated.to_string()).await.expect(409);
    assert_eq!(send(&cluster, Method::PUT, "/a", &renewed.to_string()).await.expect(200), renewed);
    let revision = version(&renewed).to_string();
    let patch = json!({"metadata": {"resourceVersion": revision, "labels": {"name": "x"}}}).to_string();
    assert_eq!(send(&cluster, Method::PATCH, "/a", &patch).await.expect(200)["spec"], renewed["spec"]);
    let options = json!({"preconditions": {"resourceVersion": revision}}).to_string();
    send(&cluster, Method::DELETE, "/a", &options).await.expect(409);
    send(&cluster, Method::DELETE, "/b", &options).await.expect(200);

    let all = watch(&cluster, &from_start, 4).await;
    assert_eq!(summary(&all), ["MODIFIED a", "MODIFIED b", "MODIFIED a", "DELETED b"]);
    assert_eq!(all[3]["object"]["spec"], all[1]["object"]["spec"]);
    assert_eq!(watch(&cluster, &format!("resourceVersion={revision}"), 3).await, all[1..]);
    let selected = watch(&cluster, &format!("{from_start}&labelSelector=name%3Da"), 2).await;
    assert_eq!(summary(&selected), ["MODIFIED a", "DELETED a"]);
    assert_eq!(selected[1]["object"]["spec"], renewed["spec"]);
    cluster.stop().await;
}
