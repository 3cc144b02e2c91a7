//! Objects that the cluster cannot work without.

use serde_json::{Value, json};

use crate::support::Cluster;

const KUBE_SYSTEM: &str = "/api/v1/namespaces/kube-system";
const FENCE_BY_DEFAULT: &str = "trireme.io/fence-by-default";

#[tokio::test(flavor = "multi_thread")]
async fn system_objects_cannot_be_deleted_or_are_created_again() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    admin.delete("/api/v1/namespaces/kube-node-lease").await.expect(403);
    admin.delete("/apis/scheduling.k8s.io/v1/priorityclasses/system-node-critical").await.expect(403);
    let paths = [
        "/api/v1/namespaces/default/services/kubernetes",
        "/api/v1/namespaces/default/endpoints/kubernetes",
        "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes",
    ];
    for path in paths {
        admin.until_code(path, 200).await;
        admin.delete(path).await.expect(200);
    }
    // As in a cluster whose earlier release allowed it.
    let ops = vec![store::Op::Delete { key: "/core/namespaces/kube-node-lease".to_owned() }];
    cluster.store.propose(store::Txn { preconditions: Vec::new(), ops }).await.unwrap();
    for path in paths.into_iter().chain(["/api/v1/namespaces/kube-node-lease"]) {
        admin.until_code(path, 200).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_fences_by_default_only_after_an_explicit_choice() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let choice = |namespace: Value| namespace["metadata"]["annotations"][FENCE_BY_DEFAULT].clone();
    let set = |value: Value| json!({"metadata": {"annotations": {FENCE_BY_DEFAULT: value}}});
    assert_eq!(choice(admin.get(KUBE_SYSTEM).await.expect(200)), "false");
    assert!(choice(admin.get("/api/v1/namespaces/default").await.expect(200)).is_null());
    let bare = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kube-system"}});
    assert_eq!(choice(admin.put(KUBE_SYSTEM, &bare).await.expect(200)), "false");
    for path in [KUBE_SYSTEM.to_owned(), format!("{KUBE_SYSTEM}/status")] {
        assert_eq!(choice(admin.merge(&path, &set(Value::Null)).await.expect(200)), "false", "{path}");
    }
    for invalid in ["", "always"] {
        admin.merge(KUBE_SYSTEM, &set(json!(invalid))).await.expect(422);
    }
    let by_toleration = json!({"metadata": {"annotations": {"trireme.io/fence-by-toleration": "true"}}});
    admin.merge(KUBE_SYSTEM, &by_toleration).await.expect(422);
    assert_eq!(choice(admin.merge(KUBE_SYSTEM, &set(json!("true"))).await.expect(200)), "true");
    assert_eq!(choice(admin.put(KUBE_SYSTEM, &bare).await.expect(200)), "true");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standalone_server_has_the_namespaces_of_kube_apiserver() {
    let cluster = Cluster::start_with(|config| config.is_standalone = true).await;
    let namespace = cluster.admin().get(KUBE_SYSTEM).await.expect(200);
    assert!(namespace["metadata"]["annotations"].is_null(), "{namespace}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cron_jobs_of_a_new_cluster_have_the_time_zone_of_the_server() {
    const ZONE: &str = "trireme.io/cron-time-zone";
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let set = |value: Value| json!({"metadata": {"annotations": {ZONE: value}}});
    let zone = |namespace: &Value| namespace["metadata"]["annotations"][ZONE].as_str().unwrap().to_owned();
    let first = zone(&admin.get(KUBE_SYSTEM).await.expect(200));
    let now = jiff::Timestamp::now();
    let offset = jiff::tz::TimeZone::get(&first).expect("the name of a zone").to_offset(now);
    assert_eq!(offset, jiff::tz::TimeZone::system().to_offset(now));
    for (value, expected) in
        [(Value::Null, first.as_str()), (json!("Asia/Tokyo"), "Asia/Tokyo"), (json!("Local"), "Local")]
    {
        let namespace = admin.merge(KUBE_SYSTEM, &set(value)).await.expect(200);
        assert_eq!(namespace["metadata"]["annotations"][ZONE], expected);
    }
    for invalid in ["", "local", "Mars"] {
        admin.merge(KUBE_SYSTEM, &set(json!(invalid))).await.expect(422);
    }
    // `Local` would shift the schedules when a server in another zone leads.
    let _controllers = cluster.start_controllers();
    crate::support::until(|| admin.get(KUBE_SYSTEM), |namespace| zone(&namespace.body) == first).await;
    cluster.stop().await;
}
