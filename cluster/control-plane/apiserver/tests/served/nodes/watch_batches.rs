//! Watches that a node resumes together get what they would get alone.

use std::collections::BTreeMap;
use std::time::Duration;

use api::responses::watch_batch::{MAX_WATCHES, PATH};
use client::k8s_openapi::api::core::v1::Service;
use client::{Api, Cache, Endpoints, Route, Servers, kube};
use futures::{AsyncBufReadExt, StreamExt, TryStreamExt, future::join_all};
use http::Request;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde_json::{Value, json};
use test_support::wait;

use crate::support::Cluster;

const SERVICES: &str = "/api/v1/namespaces/default/services";

/// With a delay, the watches that resume on a new connection form a batch.
fn connect(cluster: &Cluster, user: &str, group: &str, resume_delay: Duration) -> (kube::Client, Servers) {
    let identity = cluster.pki.issue_client(user, &[group]).unwrap();
    let endpoints = Endpoints {
        urls: vec![format!("https://{}", cluster.api.local_addr())],
        ca_pem: cluster.pki.ca_pem(),
        identity: Some((identity.cert_pem, identity.key_pem)),
        resume_delay,
        ..Endpoints::default()
    };
    client::connect_live(tokio::sync::watch::channel(endpoints).1, Route::default()).unwrap()
}

fn node(cluster: &Cluster, delay_ms: u64) -> (kube::Client, Servers) {
    connect(cluster, "system:node:n1", "system:nodes", Duration::from_millis(delay_ms))
}

fn service(name: &str, size: usize) -> Value {
    json!({"metadata": {"name": name, "annotations": {"filler": "x".repeat(size)}}, "spec": {"type": "ExternalName", "externalName": "a.example"}})
}

async fn post_batch(client: &kube::Client, batch: &Value) -> u16 {
    let request = Request::post(PATH).body(batch.to_string().into_bytes().into()).unwrap();
    client.send(request).await.unwrap().status().as_u16()
}

#[tokio::test(flavor = "multi_thread")]
async fn events_and_refusals_are_those_of_single_watches() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let from = admin.get(SERVICES).await.body["metadata"]["resourceVersion"].as_str().unwrap().to_owned();
    for (name, size) in [("small", 1), ("large", 200_000)] {
        admin.post(SERVICES, &service(name, size)).await.expect(201);
    }
    let paths = [
        "services?",
        "services?fieldSelector=metadata.name%3Dsmall&",
        "services?fieldSelector=x&",
        "configmaps?",
        "absent?",
    ];
    let watch = async |client: &kube::Client, path: &str| {
        let path = format!("/api/v1/{path}watch=true&resourceVersion={from}&timeoutSeconds=1");
        let response = client.send(Request::get(path).body(Vec::new().into()).unwrap()).await.unwrap();
        let is_batched = response.headers().is_empty();
        (is_batched, response.status().as_u16(), response.into_body().collect_bytes().await.unwrap())
    };
    let [alone, batched] = [0, 50].map(|delay| node(&cluster, delay).0);
    let paths = || paths.iter().cycle().take(MAX_WATCHES + 5);
    let expected = join_all(paths().map(|path| watch(&alone, path))).await;
    assert_eq!(expected[..5].iter().map(|(_, code, _)| *code).collect::<Vec<_>>(), [200, 200, 400, 403, 403]);
    let found = join_all(paths().map(|path| watch(&batched, path))).await;
    for ((is_batched, code, body), expected) in found.into_iter().zip(expected) {
        assert!(
            is_batched && !expected.0 && code == expected.1 && body == expected.2,
            "{code} instead of {}",
            expected.1
        );
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_nodes_have_batches_and_only_of_watches() {
    let cluster = Cluster::start().await;
    let watch = |path: &str| json!({"path": path, "headers": []});
    let valid = watch("/api/v1/services?watch=true");
    let (client, _) = node(&cluster, 0);
    assert_eq!(post_batch(&client, &json!([valid])).await, 200);
    for invalid in [
        json!({}),
        json!([watch("/api/v1/services")]),
        json!([watch("a b?watch=true")]),
        json!([watch("/metrics?watch=true")]),
        json!(vec![&valid; MAX_WATCHES + 1]),
    ] {
        assert_eq!(post_batch(&client, &invalid).await, 400, "{invalid}");
    }
    let (admin, _) = connect(&cluster, "admin", "system:masters", Duration::from_millis(1));
    assert_eq!(post_batch(&admin, &json!([valid])).await, 404);
    // The watches of a refused batch are sent alone.
    let resumed = Request::get("/api/v1/services?watch=true&resourceVersion=0").body(Vec::new()).unwrap();
    let (admin, _) = connect(&cluster, "admin", "system:masters", Duration::from_millis(1));
    cluster.admin().post(SERVICES, &service("a", 1)).await.expect(201);
    let first = admin.request_stream(resumed).await.unwrap().lines().boxed().try_next().await.unwrap();
    assert!(first.is_some_and(|event| event.contains("ADDED")));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn caches_miss_no_change_while_connections_break_and_other_watches_are_dropped() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let (client, servers) = node(&cluster, 20);
    let start = |n: usize| {
        Cache::<Service>::builder(Api::namespaced(client.clone(), "default")).named(&format!("s{n}")).start()
    };
    let mut caches: Vec<_> = (0..8).map(start).collect();
    let mut stored = BTreeMap::new();
    let mut random = SmallRng::seed_from_u64(1);
    for step in 0..150 {
        let n = random.random_range(0..caches.len());
        let name = format!("s{n}");
        match random.random_range(0..10) {
            0 | 1 => servers.switch(),
            2 => caches[n] = start(n),
            _ if stored.remove(&n).is_some() => {
                drop(admin.delete(&format!("{SERVICES}/{name}")).await.expect(200))
            }
            _ => {
                let created =
                    admin.post(SERVICES, &service(&name, random.random_range(1..100_000))).await.expect(201);
                stored.insert(n, created["metadata"]["uid"].as_str().unwrap().to_owned());
            }
        }
        if step % 10 == 9 {
            let uid =
                |(n, cache): (usize, &Cache<Service>)| Some((n, cache.list().first()?.metadata.uid.clone()?));
            let cached = async || {
                wait::check(caches.iter().enumerate().filter_map(uid).collect::<BTreeMap<_, _>>(), |cached| {
                    *cached == stored
                })
            };
            wait::until_async(&format!("the caches are current after step {step}"), cached).await;
        }
    }
    cluster.stop().await;
}
