//! The garbage collector's watches have only the metadata and the changes that are relevant to garbage collection.

use api::meta::OWNERSHIP_ONLY_HEADER;
use http::{Method, Request};
use serde_json::{Value, json};

use crate::support::Cluster;

/// They are encrypted in the store.
const SECRETS: &str = "/api/v1/namespaces/default/secrets";

#[tokio::test(flavor = "multi_thread")]
async fn only_changes_of_owners_finalizers_and_deletion_are_sent() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let watch = async |query: &str, count: usize| {
        let request =
            Request::get(format!("{SECRETS}?watch=true&{query}")).header(OWNERSHIP_ONLY_HEADER, "true");
        admin.watch_request(request, |events| events.len() >= count).await
    };
    let event = |event_type: &str, object: &Value| {
        let mut metadata = object["metadata"].as_object().unwrap().clone();
        let other =
            ["creationTimestamp", "deletionGracePeriodSeconds", "generation", "labels", "managedFields"];
        metadata.retain(|name, _| !other.contains(&name.as_str()));
        json!({"type": event_type, "object": {"metadata": metadata}})
    };
    let secret = json!({"metadata": {"name": "s", "labels": {"a": "b"}}, "stringData": {"key": "1"}});
    let created = admin.post(SECRETS, &secret).await.expect(201);
    assert_eq!(watch("", 1).await, [event("ADDED", &created)]);

    let path = format!("{SECRETS}/s");
    let mut expected = Vec::new();
    let owner = |uid: &str| json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": "c", "uid": uid}]);
    for (patch, is_sent) in [
        (json!({"stringData": {"key": "2"}}), false),
        (json!({"metadata": {"ownerReferences": owner("1")}}), true),
        (json!({"metadata": {"labels": {"ownerReferences": "c"}}}), false),
        (json!({"metadata": {"ownerReferences": owner("2")}}), true),
        (json!({"metadata": {"ownerReferences": null}}), true),
        (json!({"metadata": {"finalizers": ["example.com/f"]}}), true),
        (json!({"stringData": {"key": "3"}}), false),
    ] {
        let patched = admin.merge(&path, &patch).await.expect(200);
        expected.extend(is_sent.then(|| event("MODIFIED", &patched)));
    }
    admin.delete(&path).await.expect(200);
    expected.push(event("MODIFIED", &admin.get(&path).await.expect(200)));
    let last = admin.merge(&path, &json!({"metadata": {"finalizers": null}})).await.expect(200);
    expected.push(event("DELETED", &last));
    let resumed = format!("resourceVersion={}", created["metadata"]["resourceVersion"].as_str().unwrap());
    assert_eq!(watch(&resumed, expected.len()).await, expected);

    let other = admin.post(SECRETS, &secret).await.expect(201)["metadata"].take();
    let skipped =
        admin.merge(&path, &json!({"stringData": {"key": "4"}})).await.expect(200)["metadata"].take();
    let from = other["resourceVersion"].as_str().unwrap();
    let events = watch(&format!("resourceVersion={from}&allowWatchBookmarks=true&timeoutSeconds=1"), 2).await;
    let revision = |metadata: &Value| metadata["resourceVersion"].as_str().unwrap().parse::<u64>().unwrap();
    let [bookmark] = &events[..] else {
        panic!("a watch ends with a bookmark after skipped changes: {events:?}")
    };
    assert_eq!(bookmark["type"], "BOOKMARK");
    assert!(revision(&bookmark["object"]["metadata"]) >= revision(&skipped));

    for (query, accept) in
        [("labelSelector=a", "application/json"), ("", "application/vnd.kubernetes.protobuf")]
    {
        let headers = [(OWNERSHIP_ONLY_HEADER, "true"), ("accept", accept)];
        let refused =
            admin.request(Method::GET, &format!("{SECRETS}?watch=true&{query}"), &headers, "").await;
        assert_eq!(refused.code, 400, "{query} {accept}");
    }
    cluster.stop().await;
}
