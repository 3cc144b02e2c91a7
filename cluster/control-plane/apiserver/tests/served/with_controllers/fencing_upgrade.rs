//! Pods that an earlier release has fenced without a request stay fenced, and no others get fenced.

use crate::support::{Client, Cluster, controllers, until};
use serde_json::{Value, json};
use tokio_util::sync::DropGuard;

const FENCING: &str = "trireme.io/fencing";
const REQUEST: &str = "trireme.io/FencingRequested";
const PODS: &str = "/api/v1/namespaces/default/pods";
const SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";
const KUBE_SYSTEM: &str = "/api/v1/namespaces/kube-system";

/// Starts a server whose `kube-system` has no settings, as before release 0.4.
async fn old_cluster() -> Cluster {
    let cluster = Cluster::start_with(|config| config.is_standalone = true).await;
    cluster.admin().post("/api/v1/nodes", &json!({"metadata": {"name": "n1"}})).await.expect(201);
    cluster
}

fn start_controllers(cluster: &Cluster, upgrades_fencing: bool) -> DropGuard {
    let options = ::controllers::NodeMonitoring { upgrades_fencing, ..Default::default() };
    controllers::start_with(&cluster.api, &cluster.pki, options)
}

/// Returns a template whose pods must not run twice, and have a short toleration.
fn template(name: &str) -> Value {
    let toleration = json!({"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 200});
    let disk = json!({"name": "v", "iscsi": {"targetPortal": "192.0.2.1", "iqn": "iqn.2001-04.com.example:a", "lun": 0}});
    json!({"metadata": {"labels": {"app": name}}, "spec": {"nodeName": "n1", "terminationGracePeriodSeconds": 0,
        "tolerations": [toleration], "volumes": [disk], "containers": [{"name": "c", "image": "busybox"}]}})
}

async fn create(admin: &Client, path: &str, name: &str) -> Value {
    let spec = json!({"selector": {"matchLabels": {"app": name}}, "template": template(name)});
    admin.post(path, &json!({"metadata": {"name": name}, "spec": spec})).await.expect(201)
}

fn reason(pod: &Value) -> &str {
    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    conditions
        .find(|condition| condition["type"] == REQUEST)
        .and_then(|request| request["reason"].as_str())
        .unwrap_or("")
}

/// Waits for the pod of an application with this reason in its request, and returns its path.
async fn pod_with(admin: &Client, app: &str, expected: &str) -> String {
    let path = format!("/api/v1/pods?labelSelector=app%3D{app}");
    let first = |text: &str| serde_json::from_str::<Value>(text).unwrap()["items"][0].clone();
    let is_expected = |pod: Value| pod.is_object() && reason(&pod) == expected;
    let pod = first(&until(|| admin.get(&path), |list| is_expected(first(&list.text))).await.text);
    let field = |name: &str| pod["metadata"][name].as_str().unwrap().to_owned();
    format!("/api/v1/namespaces/{}/pods/{}", field("namespace"), field("name"))
}

/// Writes a request as release 0.5 does.
async fn request(admin: &Client, pod: &str, reason: &str) {
    let message = r#"{"stopAfterSeconds":205,"killAfterSeconds":207}"#;
    let condition = json!({"type": REQUEST, "status": "True", "reason": reason, "message": message});
    admin.merge(&format!("{pod}/status"), &json!({"status": {"conditions": [condition]}})).await.expect(200);
}

async fn choice(admin: &Client, path: &str) -> Value {
    admin.get(path).await.expect(200)["metadata"]["annotations"][FENCING].clone()
}

async fn replace_pod(admin: &Client, pod: &str) {
    admin.delete(&format!("{pod}?gracePeriodSeconds=0")).await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_workloads_that_a_toleration_has_fenced_are_annotated_once() {
    const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
    let cluster = old_cluster().await;
    let admin = &cluster.admin();
    let of_release_0_4 = json!({"metadata": {"annotations": {"trireme.io/fence-by-default": "false"}}});
    admin.merge(KUBE_SYSTEM, &of_release_0_4).await.expect(200);
    let _controllers = start_controllers(&cluster, true);
    create(admin, SETS, "new").await;
    for (path, name) in [(SETS, "db"), (DEPLOYMENTS, "disk")] {
        let created = create(admin, path, name).await;
        let path = format!("{path}/{name}");
        let pod = pod_with(admin, name, "").await;
        request(admin, &pod, "Toleration").await;
        assert_eq!(pod_with(admin, name, "WorkloadAnnotation").await, pod);
        assert_eq!(admin.get(&path).await.expect(200)["spec"], created["spec"]);
        assert_eq!(choice(admin, &path).await, "true");
        replace_pod(admin, &pod).await;
        pod_with(admin, name, "WorkloadAnnotation").await;
        admin.merge(&path, &json!({"metadata": {"annotations": {FENCING: null}}})).await.expect(200);
        pod_with(admin, name, "NotRequested").await;
        assert!(choice(admin, &path).await.is_null());
    }
    until(
        || admin.get("/api/v1/namespaces/default/events"),
        |events| events.text.contains("AnnotatedByUpgrade"),
    )
    .await;

    // The pods of an operator get the annotation of their namespace, unless that would fence others.
    admin.post("/api/v1/namespaces", &json!({"metadata": {"name": "alone"}})).await.expect(201);
    for (namespace, expected) in [("default", "PodAnnotation"), ("alone", "NamespaceAnnotation")] {
        admin.until_code(&format!("/api/v1/namespaces/{namespace}/serviceaccounts/default"), 200).await;
        let mut pod = template(namespace);
        pod["metadata"]["name"] = "operated".into();
        pod["metadata"]["ownerReferences"] = json!([{"apiVersion": "example.com/v1", "kind": "Database", "name": "a", "uid": "u", "controller": true}]);
        admin.post(&PODS.replace("default", namespace), &pod).await.expect(201);
        request(admin, &pod_with(admin, namespace, "").await, "Toleration").await;
        pod_with(admin, namespace, expected).await;
    }
    pod_with(admin, "new", "").await;
    assert!(choice(admin, &format!("{SETS}/new")).await.is_null());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_has_fenced_by_its_age_fences_no_new_workload() {
    let cluster = old_cluster().await;
    let admin = &cluster.admin();
    let earlier = start_controllers(&cluster, false);
    create(admin, SETS, "db").await;
    pod_with(admin, "db", "").await;
    drop(earlier);

    let upgraded = start_controllers(&cluster, true);
    pod_with(admin, "db", "WorkloadAnnotation").await;
    until(|| admin.get(KUBE_SYSTEM), |namespace| namespace.text.contains("fencing-upgraded")).await;
    admin.merge(KUBE_SYSTEM, &json!({"metadata": {"annotations": null}})).await.expect(200);
    for name in ["new", "of-rollback"] {
        create(admin, SETS, name).await;
        pod_with(admin, name, "").await;
    }
    drop(upgraded);

    request(admin, &pod_with(admin, "of-rollback", "").await, "ClusterDefault").await;
    let _restarted = start_controllers(&cluster, true);
    pod_with(admin, "of-rollback", "WorkloadAnnotation").await;
    replace_pod(admin, &pod_with(admin, "db", "WorkloadAnnotation").await).await;
    pod_with(admin, "db", "WorkloadAnnotation").await;
    assert!(choice(admin, &format!("{SETS}/new")).await.is_null());
    assert!(choice(admin, "/api/v1/namespaces/default").await.is_null());
    cluster.stop().await;
}
