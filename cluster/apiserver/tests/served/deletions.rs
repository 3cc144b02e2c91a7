//! Reactions of the controllers to deleted objects, and to objects that wait for a finalizer.

use crate::controllers::wait_for;
use crate::support::Cluster;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_claim_is_bound_when_its_volume_is_created_again() {
    const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let claim = json!({"metadata": {"name": "c", "annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "", "volumeName": "v",
            "resources": {"requests": {"storage": "1Gi"}}}});
    admin.post(CLAIMS, &claim).await.expect(201);
    wait_for(&admin, CLAIMS, |event| event["object"]["status"]["phase"] == "Lost").await;
    let volume = json!({"metadata": {"name": "v"},
        "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/v"}}});
    admin.post("/api/v1/persistentvolumes", &volume).await.expect(201);
    let bound = wait_for(&admin, CLAIMS, |event| event["object"]["status"]["phase"] == "Bound").await;
    assert_eq!(bound["status"]["capacity"]["storage"], "1Gi");
    cluster.stop().await;
}
