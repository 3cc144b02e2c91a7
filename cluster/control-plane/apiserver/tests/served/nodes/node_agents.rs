//! Requests that every node sends: heartbeats, and watches of all Nodes and EndpointSlices.

use std::time::Duration;

use api::meta::{HEARTBEAT_ONLY_HEADER, NETWORK_ONLY_HEADER};
use bytes::Bytes;
use client::Duplex;
use http::{Method, Request};
use rules::heartbeats::{Answer, BEAT, MEDIA_TYPE};
use serde_json::{Value, json};
use tokio::sync::broadcast::Receiver;

use crate::support::replica::start_three_replicas;
use crate::support::{ApiResponse, Client, Cluster};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const RENEWED: &str = "2030-01-01T00:00:00.000000Z";

async fn heartbeat(client: &Client, node: &str) -> ApiResponse {
    let headers = [(HEARTBEAT_ONLY_HEADER, "true"), ("content-type", "application/merge-patch+json")];
    let patch = json!({"spec": {"renewTime": RENEWED}}).to_string();
    client.request(Method::PATCH, &format!("{LEASES}/{node}"), &headers, &patch).await
}

async fn receives(heartbeats: &mut Receiver<Bytes>, node: &str) {
    let named = async { while heartbeats.recv().await.unwrap() != node {} };
    tokio::time::timeout(Duration::from_secs(30), named).await.expect("a heartbeat");
}

fn endpoints(cluster: &Cluster, user: &str, group: &str) -> client::Endpoints {
    let issued = cluster.pki.issue_client(user, &[group]).unwrap();
    client::Endpoints {
        urls: vec![format!("https://{}", cluster.api.local_addr())],
        identity: Some((issued.cert_pem, issued.key_pem)),
        trust: client::Trust::Anyone,
        has_slow_pings: true,
        ..Default::default()
    }
}

/// Blocks the only thread of a runtime until the result is dropped.
async fn block(runtime: &tokio::runtime::Handle) -> std::sync::mpsc::Sender<()> {
    let (release, released) = std::sync::mpsc::channel();
    let (begin, begun) = tokio::sync::oneshot::channel();
    runtime.spawn(async move {
        begin.send(()).unwrap();
        released.recv().unwrap_err();
    });
    begun.await.unwrap();
    release
}

#[test]
fn users_and_heartbeats_do_not_wait_for_the_other_work_of_nodes() {
    let start =
        |threads| tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build();
    let [main, requests, heartbeats] = [2, 1, 1].map(|threads| start(threads).unwrap());
    let runtimes = apiserver::NodeRuntimes {
        requests: requests.handle().clone(),
        heartbeats: heartbeats.handle().clone(),
    };
    main.block_on(async {
        let cluster = Cluster::start_with(|config| config.node_runtimes = Some(runtimes.clone())).await;
        let connect = |user: &str, group: &str| {
            let endpoints = tokio::sync::watch::channel(endpoints(&cluster, user, group)).1;
            let (client, servers) = client::connect_live(endpoints, client::Route::default()).unwrap();
            [client, servers.connect_for_heartbeats().unwrap().0]
        };
        let answers = async |client: &client::kube::Client, ms: u64| {
            let answer = tokio::time::timeout(Duration::from_millis(ms), client.apiserver_version()).await;
            answer.map(Result::unwrap).is_ok()
        };
        let [watches, beats] = connect("system:node:n1", "system:nodes");
        let [_, pretender] = connect("tenant", "tenants");
        for client in [&watches, &beats, &pretender] {
            assert!(answers(client, 60_000).await);
        }
        let _requests = block(&runtimes.requests).await;
        assert!(answers(&beats, 60_000).await && !answers(&watches, 100).await);
        let [not_connected, _] = connect("tenant", "tenants");
        assert!(!answers(&not_connected, 200).await, "a handshake with the hint of a node");
        let _heartbeats = block(&runtimes.heartbeats).await;
        assert!(answers(&pretender, 60_000).await && !answers(&beats, 100).await);
        assert!(answers(&client::connect(endpoints(&cluster, "user", "users")).unwrap(), 60_000).await);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_heartbeat_stream_reports_the_stored_lease_and_ends_with_its_server() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let connect = |user: &str, group: &str| client::connect(endpoints(&cluster, user, group)).unwrap();
    let path = format!("{LEASES}/n1");
    for (user, group, media_type, code) in [
        ("system:node:n2", "system:nodes", MEDIA_TYPE, 403),
        ("admin", "system:masters", MEDIA_TYPE, 400),
        ("system:node:n1", "system:nodes", "application/unknown", 415),
    ] {
        let opened = Duplex::open(&connect(user, group), &path, media_type).await.unwrap();
        assert_eq!(opened.err().map(|found| found.as_u16()), Some(code), "{user}");
    }
    let node = connect("system:node:n1", "system:nodes");
    let open = async || Duplex::open(&node, &path, MEDIA_TYPE).await.unwrap().unwrap();
    assert!(open().await.exchange::<9>(b"other").await.is_none());
    let beat = async |stream: Duplex, expected: Answer| {
        let (stream, answer) = stream.exchange(BEAT).await.expect("an answer");
        assert_eq!(Answer::from_bytes(answer), expected);
        stream
    };
    let renewed = |lease: &Value| {
        Answer::Renewed(lease["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap())
    };
    let mut stream = beat(open().await, Answer::Refused).await;
    let lease = admin.post(LEASES, &json!({"metadata": {"name": "n1"}})).await.expect(201);
    let mut received = cluster.store.broadcasts().subscribe();
    for _ in 0..2 {
        stream = beat(stream, renewed(&lease)).await;
        receives(&mut received, "n1").await;
    }
    // A time that is far ahead is lowered for a reader, and the node is told once.
    let spec = json!({"holderIdentity": "n1", "renewTime": "2999-01-01T00:00:00.000000Z"});
    let marked = json!({"metadata": {"annotations": {api::meta::RENEWED_BY_HEARTBEATS: "n1"}}, "spec": spec});
    let ahead = renewed(&admin.merge(&path, &marked).await.expect(200));
    let read = || admin.request(http::Method::GET, &path, &[(api::meta::STORED_LEASES_HEADER, "false")], "");
    crate::support::until(read, |response| !response.text.contains("2999-")).await.expect(200);
    let Answer::Renewed(version) = ahead else { unreachable!() };
    stream = beat(beat(stream, Answer::Lowered(version)).await, ahead).await;
    let changed = admin.merge(&path, &json!({"spec": {"holderIdentity": "other"}})).await.expect(200);
    stream = beat(stream, renewed(&changed)).await;
    cluster.stop().await;
    assert!(stream.exchange::<9>(BEAT).await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeats_reach_all_servers_and_use_the_log_only_if_a_registered_one_is_away() {
    let dir = tempfile::tempdir().unwrap();
    let servers = start_three_replicas(dir.path()).await;
    let node = |name: &str| Client {
        service: servers[0].api.in_process(&format!("system:node:{name}"), &["system:nodes"]),
    };
    let admin = servers[0].admin();
    let n1 = node("n1");
    let n2 = node("n2");
    heartbeat(&n1, "n1").await.expect(404);
    let lease = n1.post(LEASES, &json!({"metadata": {"name": "n1"}})).await.expect(201);
    let other = n2.post(LEASES, &json!({"metadata": {"name": "n2"}})).await.expect(201);
    heartbeat(&n2, "n1").await.expect(403);
    let logged = async || {
        let view = servers[0].store.view(store::Consistency::Linearizable).await.unwrap();
        view.get("/trireme/heartbeats/1").map(|names| names.head.revision)
    };

    let mut received: Vec<_> = servers.iter().map(|server| server.store.broadcasts().subscribe()).collect();
    // On a busy machine a broadcast can time out.
    let without_log = async || {
        loop {
            let before = logged().await;
            assert_eq!(heartbeat(&n1, "n1").await.expect(200), lease);
            if logged().await == before {
                break;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(30), without_log())
        .await
        .expect("a heartbeat without a log entry");
    for heartbeats in &mut received {
        receives(heartbeats, "n1").await;
    }

    servers[2].store.kill().await;
    let before = logged().await;
    assert_eq!(heartbeat(&n2, "n2").await.expect(200), other);
    let key = "/trireme/servers/s3/3".to_owned();
    let view = servers[0].store.view(store::Consistency::Linearizable).await.unwrap();
    // On a busy machine the registration can have expired.
    assert!(logged().await > before || view.get(&key).is_none());
    receives(&mut received[1], "n2").await;

    // If this fails, the registration expires a little later.
    let _ = servers[0]
        .store
        .propose(store::Txn { preconditions: Vec::new(), ops: vec![store::Op::Delete { key }] })
        .await;
    tokio::time::timeout(Duration::from_secs(30), without_log()).await.expect("no entry for a dead server");

    let patched = heartbeat(&admin, "n1").await.expect(200);
    assert_eq!(patched["spec"]["renewTime"], RENEWED, "the header counts only from the node itself");
    for server in &servers[..2] {
        server.store.kill().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_network_gets_only_its_fields_and_their_changes() {
    const NODES: &str = "/api/v1/nodes";
    const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/kube-public/endpointslices";
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let watch = async |path: &str, query: &str, count: usize| {
        let request = Request::get(format!("{path}?watch=true&{query}")).header(NETWORK_ONLY_HEADER, "true");
        admin.watch_request(request, |events| events.len() >= count).await
    };
    let after = |object: &Value| {
        format!("resourceVersion={}", object["metadata"]["resourceVersion"].as_str().unwrap())
    };
    let event = |event_type: &str, mut node: Value| {
        node["metadata"].as_object_mut().unwrap().remove("managedFields");
        let status = node["status"].take();
        node["status"] = json!({"addresses": status["addresses"], "daemonEndpoints": status["daemonEndpoints"],
            "nodeInfo": {"containerRuntimeVersion": "trireme://0"}});
        json!({"type": event_type, "object": node})
    };
    let status =
        json!({"nodeInfo": {"containerRuntimeVersion": "trireme://0"}, "images": [{"names": ["a"]}]});
    let created = admin.post(NODES, &json!({"metadata": {"name": "n"}, "status": status})).await.expect(201);
    assert_eq!(watch(NODES, "", 1).await, [event("ADDED", created.clone())]);
    let mut expected = Vec::new();
    for (path, patch, is_sent) in [
        ("n/status", json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}), false),
        ("n/status", json!({"status": {"addresses": [{"type": "InternalIP", "address": "10.0.0.7"}]}}), true),
        ("n/status", json!({"status": {"images": null}}), false),
        ("n", json!({"spec": {"taints": [{"key": "a", "effect": "NoSchedule"}]}}), true),
        ("n", json!({"metadata": {"annotations": {"a": "b"}}}), true),
    ] {
        let patched = admin.merge(&format!("{NODES}/{path}"), &patch).await.expect(200);
        expected.extend(is_sent.then(|| event("MODIFIED", patched)));
    }
    admin.delete(&format!("{NODES}/n")).await.expect(200);
    let events = watch(NODES, &after(&created), expected.len() + 1).await;
    assert_eq!(
        (&events[..expected.len()], &events[expected.len()]["type"]),
        (&expected[..], &json!("DELETED"))
    );

    let endpoint = json!({"addresses": ["10.244.0.2"], "conditions": {"ready": true}, "nodeName": "n"});
    let mut slice = json!({"metadata": {"name": "s"}, "addressType": "IPv4", "endpoints": [endpoint]});
    slice["endpoints"][0]["targetRef"] = json!({"kind": "Pod", "name": "p"});
    admin.post(SLICES, &slice).await.expect(201);
    let events = watch(SLICES, &after(&created), 1).await;
    assert_eq!(events[0]["object"]["endpoints"], json!([endpoint]));
    cluster.stop().await;
}
