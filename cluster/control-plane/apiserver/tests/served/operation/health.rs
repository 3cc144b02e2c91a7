//! Health checks of servers that start, stop or lose their store.

use pki::Pki;

use crate::support::{Client, Cluster, open_store, ready, serve};

async fn assert_fails(client: &Client, path: &str, reason: &str) {
    let response = client.get(path).await;
    assert!(response.code == 500 && response.text.contains(reason), "{path}: {}", response.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_a_cluster_is_live_and_names_its_unfinished_steps() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::create(&dir.path().join("pki")).unwrap();
    let registry = prometheus::Registry::new();
    let store = open_store(&pki, &dir.path().join("store"), registry.clone()).await;
    let api = serve("s1", "10.0.0.1:6443", dir.path(), &pki, registry, &store).await;
    let cluster = Cluster { api, store, pki, dir };
    let admin = cluster.admin();
    admin.get("/livez").await.expect(200);
    assert_fails(&admin, "/readyz", "[-]etcd failed: reason withheld").await;
    for (hook, reason) in [
        ("start-system-namespaces-controller", "system namespaces"),
        ("scheduling/bootstrap-system-priority-classes", "priority classes"),
        ("rbac/bootstrap-roles", "default roles"),
        ("priority-and-fairness-config-producer", "default flow schemas"),
        ("bootstrap-controller", "bootstrap objects"),
        ("kube-apiserver-autoregistration", "registration of APIServices"),
        ("start-cluster-authentication-info-controller", "front-proxy CAs"),
    ] {
        assert_fails(&admin, &format!("/readyz/poststarthook/{hook}"), reason).await;
    }

    cluster.store.init_cluster().await.unwrap();
    ready(&cluster.api).await;
    admin.get("/readyz").await.expect(200);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_server_is_not_ready_and_is_live_until_its_store_stops() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    cluster.api.shutdown().await;
    assert_fails(&admin, "/readyz/shutdown", "shutting down").await;
    admin.get("/readyz?exclude=shutdown").await.expect(200);
    admin.get("/livez").await.expect(200);

    cluster.store.shutdown().await;
    assert_fails(&admin, "/livez", "[-]etcd failed").await;
    assert_fails(&admin, "/livez", "[-]poststarthook/bootstrap-controller failed").await;
}
