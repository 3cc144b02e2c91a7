//! Several API servers with one store.

use crate::support::{Client, Cluster, open_member, open_store, ready, serve};
use futures::future::join_all;
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread")]
async fn three_servers_bootstrap_and_allocate_concurrently() {
    let dir = tempfile::tempdir().unwrap();
    let pki = pki::Pki::create(&dir.path().join("pki")).unwrap();
    let store = open_store(&pki, &dir.path().join("store"), prometheus::Registry::new()).await;
    store.init_cluster().await.unwrap();
    let names = ["s1", "s2", "s3"];
    let starting = names.iter().enumerate().map(|(n, name)| {
        let pki = pki.clone();
        let store = store.clone();
        let dir = dir.path().to_owned();
        async move {
            let advertise = format!("10.0.0.{}:6443", n + 1);
            serve(name, &advertise, &dir, &pki, prometheus::Registry::new(), &store).await
        }
    });
    let servers = join_all(starting).await;
    join_all(servers.iter().map(ready)).await;
    let clients: Vec<Client> = servers
        .iter()
        .map(|s| Client { service: s.in_process("kubernetes-admin", &["system:masters"]) })
        .collect();

    let path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices?watch=1";
    let all_three = |e: &[Value]| {
        e.last().is_some_and(|e| e["object"]["endpoints"].as_array().is_some_and(|list| list.len() == 3))
    };
    clients[0].watch(path, all_three).await;

    let services = join_all((0..30).map(|n| {
        let client = clients[n % 3].clone();
        let service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": format!("s{n}")},
            "spec": {"type": "NodePort", "ports": [{"port": 80}]},
        });
        async move { client.post("/api/v1/namespaces/default/services", &service).await.expect(201) }
    }))
    .await;
    let mut taken: Vec<String> = services.iter().map(|s| s["spec"]["clusterIP"].to_string()).collect();
    taken.extend(services.iter().map(|s| s["spec"]["ports"][0]["nodePort"].to_string()));
    taken.sort();
    taken.dedup();
    assert_eq!(taken.len(), 60);
    for server in servers {
        server.shutdown().await;
    }
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_storage_class_is_not_recreated_by_another_server() {
    const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";
    let dir = tempfile::tempdir().unwrap();
    let pki = pki::Pki::create(&dir.path().join("pki")).unwrap();
    let store = open_store(&pki, &dir.path().join("store"), prometheus::Registry::new()).await;
    store.init_cluster().await.unwrap();
    for first in [true, false] {
        let registry = prometheus::Registry::new();
        let server = serve("s1", "10.0.0.1:6443", dir.path(), &pki, registry, &store).await;
        ready(&server).await;
        let admin = Client { service: server.in_process("kubernetes-admin", &["system:masters"]) };
        let classes = admin.get(CLASSES).await.expect(200);
        assert_eq!(classes["items"].as_array().unwrap().len(), usize::from(first), "{classes}");
        if first {
            admin.delete(&format!("{CLASSES}/local-path")).await.expect(200);
        }
        server.shutdown().await;
    }
    store.shutdown().await;
}

/// A server without contact to the quorum must end its watches, so that informers reconnect to another server.
#[tokio::test(flavor = "multi_thread")]
async fn servers_without_quorum_close_watches_and_reject_reads() {
    const MAPS: &str = "/api/v1/namespaces/default/configmaps";
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let (other, address) = open_member(2, &cluster.pki, &cluster.dir.path().join("other")).await;
    cluster.store.add_member(2, address).await.unwrap();
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}});
    let version = admin.post(MAPS, &map).await.expect(201)["metadata"]["resourceVersion"].clone();
    let from = version.as_str().unwrap();
    let watch = format!("{MAPS}?watch=1&resourceVersion={from}");
    let open = admin.request(http::Method::GET, &watch, &[], "");
    other.kill().await;
    // The response is complete when the watch has ended.
    let ended = tokio::time::timeout(std::time::Duration::from_secs(30), open).await.expect("it ends");
    assert_eq!((ended.code.as_u16(), ended.text.as_str()), (200, ""));
    for path in
        [watch, MAPS.to_owned(), format!("{MAPS}?resourceVersion=0"), format!("{MAPS}/m?resourceVersion=0")]
    {
        let refused = admin.get(&path).await;
        assert!(refused.headers.contains_key("retry-after"), "{path}");
        assert_eq!(refused.expect(503)["reason"], "ServiceUnavailable", "{path}");
    }
    cluster.api.shutdown().await;
    cluster.store.kill().await;
}
