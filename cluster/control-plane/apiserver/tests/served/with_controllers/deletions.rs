//! Reactions of the controllers to deleted objects, and to objects that wait for a finalizer.

use crate::support::{Cluster, until};
use crate::with_controllers::combined::wait_for;
use serde_json::{Value, json};

const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const SERVICES: &str = "/api/v1/namespaces/default/services";
const ENDPOINTS: &str = "/api/v1/namespaces/default/endpoints";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_claim_is_bound_when_its_volume_is_created_again() {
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

#[tokio::test(flavor = "multi_thread")]
async fn manual_endpoints_are_deleted_with_their_service_without_a_controller() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let hold = json!({"finalizers": ["example.com/hold"]});
    // Metadata of the Service and of its Endpoints; whether the Endpoints are being deleted, if they are left.
    for (name, mut service, mut endpoints, expected) in [
        ("plain", json!({}), json!({}), None),
        ("late", hold.clone(), json!({}), None),
        ("held", json!({}), hold, Some(true)),
        (
            "protected",
            json!({}),
            json!({"annotations": {"trireme.io/delete-protection": "true"}}),
            Some(false),
        ),
    ] {
        (service["name"], endpoints["name"]) = (name.into(), name.into());
        let subset = json!({"addresses": [{"ip": "192.0.2.1"}], "ports": [{"port": 80}]});
        admin.post(ENDPOINTS, &json!({"metadata": endpoints, "subsets": [subset]})).await.expect(201);
        admin
            .post(SERVICES, &json!({"metadata": service, "spec": {"ports": [{"port": 80}]}}))
            .await
            .expect(201);
        let [service, endpoints] = [SERVICES, ENDPOINTS].map(|path| format!("{path}/{name}"));
        admin.delete(&format!("{service}?dryRun=All")).await.expect(200);
        admin.get(&endpoints).await.expect(200);
        admin.delete(&service).await.expect(200);
        if name == "late" {
            admin.get(&endpoints).await.expect(200);
            admin.merge(&service, &json!({"metadata": {"finalizers": null}})).await.expect(200);
        }
        let left = admin.get(&endpoints).await.expect(if expected.is_some() { 200 } else { 404 });
        assert_eq!(left["metadata"]["deletionTimestamp"].is_string(), expected == Some(true), "{name}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_endpoints_of_a_service_are_updated_while_it_waits_for_a_finalizer() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let service = json!({"metadata": {"name": "web", "finalizers": ["example.com/hold"]},
        "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}});
    admin.post(SERVICES, &service).await.expect(201);
    wait_for(&admin, SLICES, |event| event["object"]["metadata"]["generateName"] == "web-").await;
    let path = format!("{SERVICES}/web");
    admin.delete(&path).await.expect(200);
    admin.merge(&path, &json!({"metadata": {"labels": {"team": "a"}}})).await.expect(200);
    for path in [ENDPOINTS, SLICES] {
        let updated =
            wait_for(&admin, path, |event| event["object"]["metadata"]["labels"]["team"] == "a").await;
        assert!(!updated.is_null(), "{path}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn foreground_deletion_takes_dependents_that_do_not_block_it() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let owner = json!({"metadata": {"name": "owner", "finalizers": ["example.com/hold"]}});
    let owner = admin.post(MAPS, &owner).await.expect(201);
    let owner =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": owner["metadata"]["uid"]});
    admin
        .post(MAPS, &json!({"metadata": {"name": "dependent", "ownerReferences": [owner]}}))
        .await
        .expect(201);
    admin.delete(&format!("{MAPS}/owner?propagationPolicy=Foreground")).await.expect(200);
    let _controllers = cluster.start_controllers();
    admin.until_code(&format!("{MAPS}/dependent"), 404).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn foreground_deletion_leaves_a_dependent_while_it_is_protected() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let owner = admin.post(MAPS, &json!({"metadata": {"name": "owner"}})).await.expect(201);
    let owner =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": owner["metadata"]["uid"]});
    admin.post(MAPS, &json!({"metadata": {"name": "kept", "ownerReferences": [owner]}})).await.expect(201);
    admin.delete(&format!("{MAPS}/owner?propagationPolicy=Foreground")).await.expect(200);
    let kept = format!("{MAPS}/kept");
    let protection = json!({"metadata": {"annotations": {"trireme.io/delete-protection": "true"}}});
    admin.merge(&kept, &protection).await.expect(200);
    let _controllers = cluster.start_controllers();
    admin.until_code(&format!("{MAPS}/owner"), 404).await;
    admin.get(&kept).await.expect(200);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_stays_attached_while_another_volume_with_its_handle_is_used() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    const ATTACHMENTS: &str = "/apis/storage.k8s.io/v1/volumeattachments";
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    admin.post("/api/v1/nodes", &json!({"metadata": {"name": "n"}})).await.expect(201);
    let is_for =
        |event: &Value, name: &str| event["object"]["spec"]["source"]["persistentVolumeName"] == name;
    for name in ["a", "b"] {
        let volume = json!({"metadata": {"name": name}, "spec": {"accessModes": ["ReadWriteMany"],
            "capacity": {"storage": "1Gi"}, "csi": {"driver": "example.com", "volumeHandle": "shared"}}});
        admin.post("/api/v1/persistentvolumes", &volume).await.expect(201);
        let claim = json!({"metadata": {"name": name}, "spec": {"accessModes": ["ReadWriteMany"],
            "storageClassName": "", "volumeName": name, "resources": {"requests": {"storage": "1Gi"}}}});
        admin.post(CLAIMS, &claim).await.expect(201);
        let claim = format!("{CLAIMS}/{name}");
        until(|| admin.get(&claim), |claim| claim.body["status"]["phase"] == "Bound").await;
        let pod = json!({"metadata": {"name": name}, "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "c"}],
            "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name}}]}});
        until(|| admin.post(PODS, &pod), |created| created.body["kind"] == "Pod").await;
        wait_for(&admin, ATTACHMENTS, |event| is_for(event, "a")).await;
    }
    let list = admin.get(ATTACHMENTS).await.expect(200);
    let path = format!("{ATTACHMENTS}/{}", list["items"][0]["metadata"]["name"].as_str().unwrap());
    admin.delete(&format!("{PODS}/a?gracePeriodSeconds=0")).await.expect(200);
    admin.merge(&format!("{path}/status"), &json!({"status": {"attached": true}})).await.expect(200);
    until(|| admin.get("/api/v1/nodes/n"), |node| node.body["status"]["volumesAttached"].is_array()).await;
    assert_eq!(admin.get(&path).await.expect(200)["metadata"]["uid"], list["items"][0]["metadata"]["uid"]);
    admin.delete(&format!("{PODS}/b?gracePeriodSeconds=0")).await.expect(200);
    admin.until_code(&path, 404).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_description_of_the_ca_bundle_is_restored() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let path = format!("{MAPS}/kube-root-ca.crt");
    admin.until_code(&path, 200).await;
    admin.merge(&path, &json!({"metadata": {"annotations": null}})).await.expect(200);
    until(|| admin.get(&path), |map| map.body["metadata"]["annotations"].is_object()).await;
    cluster.stop().await;
}
