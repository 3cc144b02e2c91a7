//! Watches, with a real store.

use crate::support::{Client, Cluster};
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

async fn map(admin: &Client, name: &str, color: &str) -> Value {
    let object = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "labels": {"color": color}},
    });
    admin.post(MAPS, &object).await.expect(201)
}

fn event_types(events: &[Value]) -> Vec<(String, String)> {
    let word = |e: &Value| {
        let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
        (text(&e["type"]), text(&e["object"]["metadata"]["name"]))
    };
    events.iter().map(word).collect()
}

fn expected(list: &[(&str, &str)]) -> Vec<(String, String)> {
    list.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_event_types_depend_on_the_selector() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let first = map(&admin, "a", "red").await;
    let from = first["metadata"]["resourceVersion"].as_str().unwrap();
    admin.merge(&format!("{MAPS}/a"), &json!({"metadata": {"labels": {"color": "blue"}}})).await.expect(200);
    admin.merge(&format!("{MAPS}/a"), &json!({"metadata": {"labels": {"color": "red"}}})).await.expect(200);
    admin.merge(&format!("{MAPS}/a"), &json!({"data": {"x": "y"}})).await.expect(200);
    admin.delete(&format!("{MAPS}/a")).await.expect(200);
    let all = admin.watch(&format!("{MAPS}?watch=1&resourceVersion={from}"), |e| e.len() == 4).await;
    let list = [("MODIFIED", "a"), ("MODIFIED", "a"), ("MODIFIED", "a"), ("DELETED", "a")];
    assert_eq!(event_types(&all), expected(&list));
    let red = format!("{MAPS}?watch=1&resourceVersion={from}&labelSelector=color%3Dred");
    let red = admin.watch(&red, |e| e.len() == 4).await;
    let list = [("DELETED", "a"), ("ADDED", "a"), ("MODIFIED", "a"), ("DELETED", "a")];
    assert_eq!(event_types(&red), expected(&list));
    // An object that no longer matches the selector is sent in its last matching state, with the revision of the
    // change.
    assert_eq!(red[0]["object"]["metadata"]["labels"]["color"], "red");
    assert_eq!(
        red[0]["object"]["metadata"]["resourceVersion"],
        all[0]["object"]["metadata"]["resourceVersion"]
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn initial_events_end_with_a_bookmark() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    map(&admin, "a", "red").await;
    map(&admin, "b", "red").await;
    let path = format!(
        "{MAPS}?watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true"
    );
    let events = admin.watch(&path, |e| e.len() == 3).await;
    assert_eq!(event_types(&events[..2]), expected(&[("ADDED", "a"), ("ADDED", "b")]));
    assert_eq!(events[2]["type"], "BOOKMARK");
    assert_eq!(events[2]["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
    let plain = admin.watch(&format!("{MAPS}?watch=1"), |e| e.len() == 2).await;
    assert_eq!(event_types(&plain), expected(&[("ADDED", "a"), ("ADDED", "b")]));
    admin.get(&format!("{MAPS}?watch=1&sendInitialEvents=true")).await.expect(422);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_continues_after_initial_events_that_outlast_history_and_timeout() {
    let cluster =
        Cluster::start_within(store::Limits { history_events: 100, ..store::Limits::default() }).await;
    let admin = cluster.admin();
    for name in ["a", "b", "c"] {
        admin
            .post(MAPS, &json!({"metadata": {"name": name}, "data": {"k": "x".repeat(100_000)}}))
            .await
            .expect(201);
    }
    let path = format!("{MAPS}?watch=1&allowWatchBookmarks=true&timeoutSeconds=1");
    let mut body = admin.send(http::Request::get(path).body(Full::default()).unwrap()).await.into_body();
    let mut text = body.frame().await.unwrap().unwrap().into_data().unwrap().to_vec();
    for n in 0..110 {
        let account = json!({"metadata": {"name": format!("a{n}")}});
        admin.post("/api/v1/namespaces/default/serviceaccounts", &account).await.expect(201);
    }
    // Ends after the timeout of the first watch.
    admin.watch(&format!("{MAPS}?watch=1&timeoutSeconds=1"), |_| false).await;
    for lines in [3, 4] {
        while text.iter().filter(|byte| **byte == b'\n').count() < lines {
            text.extend(body.frame().await.expect("the watch is open").unwrap().into_data().unwrap());
        }
        map(&admin, &format!("new-{lines}"), "red").await;
    }
    let events: Vec<Value> =
        serde_json::Deserializer::from_slice(&text).into_iter().map(Result::unwrap).collect();
    assert_eq!(event_types(&events), expected(&["a", "b", "c", "new-3"].map(|name| ("ADDED", name))));
    drop(body);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn single_objects_can_be_watched_by_name() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let from = map(&admin, "a", "red").await["metadata"]["resourceVersion"].clone();
    map(&admin, "ab", "red").await;
    admin.merge(&format!("{MAPS}/a"), &json!({"data": {"x": "y"}})).await.expect(200);
    let path =
        format!("{MAPS}?watch=1&resourceVersion={}&fieldSelector=metadata.name%3Da", from.as_str().unwrap());
    let events = admin.watch(&path, |e| !e.is_empty()).await;
    assert_eq!(event_types(&events), expected(&[("MODIFIED", "a")]));
    let initial = format!("{MAPS}?watch=1&fieldSelector=metadata.name%3Da");
    assert_eq!(event_types(&admin.watch(&initial, |e| !e.is_empty()).await), expected(&[("ADDED", "a")]));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_time_out_and_old_revisions_are_expired() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let none = admin.watch(&format!("{MAPS}?watch=1&timeoutSeconds=1"), |_| false).await;
    assert!(none.is_empty());
    // A revision from before a restore.
    let ahead = admin.watch(&format!("{MAPS}?watch=1&resourceVersion=2000375071"), |_| false).await;
    assert_eq!((&ahead[0]["type"], &ahead[0]["object"]["code"]), (&json!("ERROR"), &json!(410)));
    let list = admin.get(&format!("{MAPS}?resourceVersion=2000375071")).await.expect(504);
    assert_eq!(list["details"]["causes"][0]["reason"], "ResourceVersionTooLarge");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bookmark_of_a_table_has_a_row_with_its_annotation() {
    let cluster = Cluster::start().await;
    let options =
        "watch=true&sendInitialEvents=true&allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan";
    for resource in ["pods", "configmaps"] {
        let path =
            format!("/api/v1/{resource}?{options}&labelSelector=none&timeoutSeconds=1&includeObject=None");
        let accept = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
        let text = cluster.admin().request(http::Method::GET, &path, &accept, "").await.text;
        let event: Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
        assert_eq!((&event["type"], &event["object"]["kind"]), (&json!("BOOKMARK"), &json!("Table")));
        let annotations = &event["object"]["rows"][0]["object"]["metadata"]["annotations"];
        assert_eq!(annotations["k8s.io/initial-events-end"], "true", "{text}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bookmark_needs_no_new_revision() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let list = admin.get(MAPS).await.expect(200);
    let version = list["metadata"]["resourceVersion"].as_str().unwrap();
    let path = format!(
        "{MAPS}?watch=1&allowWatchBookmarks=true&timeoutSeconds=9&fieldSelector=metadata.name%3Dx&resourceVersion={version}"
    );
    let request = http::Request::get(path).header("trireme-early-bookmark", "true");
    let mut body = admin.send(request.body(Full::default()).unwrap()).await.into_body();
    let first = body.frame().await.unwrap().unwrap().into_data().unwrap();
    assert!(String::from_utf8_lossy(&first).contains("BOOKMARK"));
    drop(body);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_cache_catches_up_without_waiting_for_a_periodic_bookmark() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let api = kube::Api::all(client::in_process(admin.service.clone()));
    let pods = client::Cache::<client::k8s_openapi::api::core::v1::Pod>::start(api);
    pods.synced().await;
    let written = map(&admin, "a", "red").await;
    let revision = written["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap();
    // Every restart of the watch postpones its periodic bookmark: without an early one, this takes more than 25 s.
    let limit = std::time::Duration::from_secs(20);
    tokio::time::timeout(limit, pods.catch_up(revision)).await.expect("an early bookmark");
    assert!(pods.revision() >= revision);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pods_of_a_node_are_exact_before_and_after_the_revision_of_their_index() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    const ON_NODE: &str = "/api/v1/pods?fieldSelector=spec.nodeName%3Dn1";
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let account = json!({"metadata": {"name": "app"}});
    admin.post("/api/v1/namespaces/default/serviceaccounts", &account).await.expect(201);
    let create = async |name: &str, node: &str| {
        let spec = json!({"nodeName": node, "serviceAccountName": "app", "containers": [{"name": "c", "image": "i"}]});
        admin.post(PODS, &json!({"metadata": {"name": name}, "spec": spec})).await.expect(201)
    };
    let names = async |query: &str| {
        let list = admin.get(&format!("{ON_NODE}&{query}")).await.expect(200);
        let pods = list["items"].as_array().unwrap();
        pods.iter().map(|pod| pod["metadata"]["name"].as_str().unwrap()).collect::<String>()
    };
    let first = create("b", "n1").await;
    admin.delete(&format!("{PODS}/b?gracePeriodSeconds=0")).await.expect(200);
    create("c", "n1").await;
    assert_eq!(names("").await, "c");
    create("a", "n1").await;
    create("d", "n2").await;
    assert_eq!(names("").await, "ac");
    let version = first["metadata"]["resourceVersion"].as_str().unwrap();
    assert_eq!(names(&format!("resourceVersion={version}&resourceVersionMatch=Exact")).await, "b");
    let page = admin.get(&format!("{ON_NODE}&limit=1")).await.expect(200);
    assert_eq!(names(&format!("continue={}", page["metadata"]["continue"].as_str().unwrap())).await, "c");
    let events = admin.watch(&format!("{ON_NODE}&watch=1"), |e| e.len() == 2).await;
    assert_eq!(event_types(&events), expected(&[("ADDED", "a"), ("ADDED", "c")]));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_watch_of_a_node_ends_with_the_current_revision() {
    const WATCH: &str = "/api/v1/pods?fieldSelector=spec.nodeName%3Dn1&watch=1&timeoutSeconds=1\
        &allowWatchBookmarks=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan";
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let node = cluster.user("system:node:n1", &["system:nodes"]);
    // A write that takes longer than the watch needs another attempt.
    test_support::wait::until_async("a bookmark follows an unrelated write", async || {
        let mut body = node.send(http::Request::get(WATCH).body(Full::default()).unwrap()).await.into_body();
        assert!(body.frame().await.is_some());
        let map = json!({"metadata": {"generateName": "a-"}});
        admin.post("/api/v1/namespaces/default/configmaps", &map).await.expect(201);
        let rest = body.collect().await.unwrap().to_bytes();
        test_support::wait::check(rest, |rest| String::from_utf8_lossy(rest).contains("BOOKMARK"))
    })
    .await;
    cluster.stop().await;
}
