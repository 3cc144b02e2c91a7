//! Objects that the cluster cannot work without.

use std::time::Duration;

use crate::support::{Cluster, until};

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
    let exists = async |path| {
        let get = async || tokio::join!(admin.get(path), tokio::time::sleep(Duration::from_millis(100))).0;
        until(get, |response| response.code == 200).await;
    };
    for path in paths {
        exists(path).await;
        admin.delete(path).await.expect(200);
    }
    // As in a cluster whose earlier release allowed it.
    let ops = vec![store::Op::Delete { key: "/core/namespaces/kube-node-lease".to_owned() }];
    cluster.store.propose(store::Txn { guards: Vec::new(), ops }).await.unwrap();
    for path in paths.into_iter().chain(["/api/v1/namespaces/kube-node-lease"]) {
        exists(path).await;
    }
    cluster.stop().await;
}
