//! Objects that the cluster cannot work without.

use crate::support::Cluster;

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
    cluster.store.propose(store::Txn { guards: Vec::new(), ops }).await.unwrap();
    for path in paths.into_iter().chain(["/api/v1/namespaces/kube-node-lease"]) {
        admin.until_code(path, 200).await;
    }
    cluster.stop().await;
}
