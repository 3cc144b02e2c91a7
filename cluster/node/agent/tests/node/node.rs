//! Node behaviour as seen by the cluster: admission, eviction, static pods.

use serde_json::{Value, json};

use crate::support::{Node, eventually, is_true, phase, shell};

fn reason(pod: Option<&Value>) -> &str {
    pod.and_then(|p| p["status"]["reason"].as_str()).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_that_do_not_fit_are_rejected_with_the_reason() {
    let node = Node::start("refuse").await;
    let sleeper = || shell("a", "sleep 1000");
    let mut large = sleeper();
    large["resources"] = json!({"requests": {"cpu": "1000"}});
    let path = node.bind("large", json!({"containers": [large]}));
    let pod = node.api.wait(&path, |p| reason(p) == "OutOfcpu").await.unwrap();
    let message = pod["status"]["message"].as_str().unwrap();
    assert!(
        message.starts_with("Pod was rejected: Node didn't have enough resource: cpu, requested: 1000000")
    );
    assert_eq!((phase(Some(&pod)), pod["status"].get("containerStatuses")), ("Failed", None));
    let astray = node.bind("astray", json!({"containers": [sleeper()], "nodeSelector": {"zone": "b"}}));
    node.api.wait(&astray, |p| reason(p) == "NodeAffinity").await;
    // New node labels apply to pods bound right afterwards, even if the agent has not received them yet.
    let mut object = node.api.get("/api/v1/nodes/n1").unwrap();
    object["metadata"]["labels"]["zone"] = json!("c");
    node.api.put("/api/v1/nodes/n1", object);
    let here = node.bind("here", json!({"containers": [sleeper()], "nodeSelector": {"zone": "c"}}));
    node.ready(&here).await;
    node.delete(&path);
    node.api.wait(&path, |p| p.is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_wait_if_the_node_lacks_their_runtime_or_devices() {
    let node = Node::start("lacks").await;
    for (name, handler) in [("gvisor", "runsc"), ("usual", "runc")] {
        let class = json!({"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": name},
            "handler": handler});
        node.api.put(&format!("/apis/node.k8s.io/v1/runtimeclasses/{name}"), class);
    }
    let bind = |name: &str, fields: Value| {
        let mut spec = json!({"containers": [shell("a", "sleep 1000")]});
        spec.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        node.bind(name, spec)
    };
    let usual = bind("usual", json!({"runtimeClassName": "usual"}));
    let created = "Failed to create pod sandbox: ";
    for (name, fields, reason, message) in [
        (
            "isolated",
            json!({"runtimeClassName": "gvisor"}),
            "FailedCreatePodSandBox",
            format!(
                "{created}rpc error: failed to get sandbox runtime: no runtime for \"runsc\" is configured"
            ),
        ),
        (
            "unknown",
            json!({"runtimeClassName": "none"}),
            "FailedCreatePodSandBox",
            format!("{created}runtimeclass.node.k8s.io \"none\" not found"),
        ),
        (
            "device",
            json!({"resourceClaims": [{"name": "gpu", "resourceClaimName": "gpu"}]}),
            "FailedPrepareDynamicResources",
            "Failed to prepare dynamic resources: ResourceClaim gpu not found".to_owned(),
        ),
    ] {
        let path = bind(name, fields);
        eventually(&message, || {
            let events = node.api.list("/api/v1/namespaces/ns/events");
            events.iter().any(|e| {
                e["involvedObject"]["name"] == name
                    && e["reason"] == reason
                    && e["message"] == message.as_str()
            })
        })
        .await;
        assert_ne!(phase(node.api.get(&path).as_ref()), "Running");
    }
    node.ready(&usual).await;
    let owner =
        |lease: Option<&Value>| lease.is_some_and(|l| l["metadata"]["ownerReferences"][0]["name"] == "n1");
    node.api.wait("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/n1", owner).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_above_its_disk_limit_is_evicted() {
    let node = Node::start("evict").await;
    let mut writer = shell("a", "busybox head -c 3000000 /dev/zero > /e/file; sleep 1000");
    writer["volumeMounts"] = json!([{"name": "e", "mountPath": "/e"}]);
    let volumes = json!([{"name": "e", "emptyDir": {"sizeLimit": "1Mi"}}]);
    let path = node.bind("p", json!({"containers": [writer], "volumes": volumes}));
    let pod = node.api.wait(&path, |p| reason(p) == "Evicted").await.unwrap();
    assert_eq!(phase(Some(&pod)), "Failed");
    assert_eq!(pod["status"]["message"], "Usage of EmptyDir volume \"e\" exceeds the limit \"1Mi\". ");
    assert!(pod["status"]["containerStatuses"][0]["state"]["terminated"].is_object(), "{pod}");
}

#[tokio::test(flavor = "multi_thread")]
async fn static_pods_have_mirror_pods() {
    let mut node = Node::start("static").await;
    let manifests = node.dir.join("manifests");
    std::fs::create_dir_all(&manifests).unwrap();
    let write = |script: &str| {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"},
            "spec": {"containers": [shell("a", script)], "terminationGracePeriodSeconds": 1}});
        std::fs::write(manifests.join(".web"), pod.to_string()).unwrap();
        std::fs::rename(manifests.join(".web"), manifests.join("web.yaml")).unwrap();
    };
    write("sleep 1000");
    let path = "/api/v1/namespaces/default/pods/web-n1";
    let ready = |p: Option<&Value>| p.is_some_and(|p| is_true(p, "Ready"));
    let first = node.api.wait(path, ready).await.unwrap();
    assert_eq!(first["metadata"]["ownerReferences"][0]["kind"], "Node");
    let container = |pod: &Value| pod["status"]["containerStatuses"][0]["containerID"].clone();

    // Deleting the mirror pod does not delete the static pod.
    let api: kube::Api<k8s_openapi::api::core::v1::Pod> = kube::Api::namespaced(node.api.client(), "default");
    let now = kube::api::DeleteParams { grace_period_seconds: Some(0), ..Default::default() };
    api.delete("web-n1", &now).await.unwrap();
    let second = node.api.wait(path, ready).await.unwrap();
    assert_eq!(container(&first), container(&second));

    // Neither does a restart of the agent.
    node.restart().await;
    let restarted = node.bind("other", json!({"containers": [shell("a", "sleep 1000")]}));
    node.ready(&restarted).await;
    assert_eq!(container(&node.api.get(path).unwrap()), container(&first));

    // A changed manifest creates a new pod.
    write("sleep 2000");
    let changed = |p: Option<&Value>| ready(p) && p.is_some_and(|p| container(p) != container(&first));
    node.api.wait(path, changed).await;
    std::fs::remove_file(manifests.join("web.yaml")).unwrap();
    node.api.wait(path, |p| p.is_none()).await;
    let runtime = node.runtime.clone().unwrap();
    eventually("nothing of the static pod is left", || {
        runtime.sandboxes().iter().all(|s| s.name != "web-n1")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_external_cloud_provider_initializes_the_node_and_owns_its_addresses() {
    const PATH: &str = "/api/v1/nodes/n1";
    let mut node = Node::start_tuned("cloud", None, |cfg| {
        cfg.cloud = agent::CloudProvider { is_external: true, provider_id: Some("test://1".into()) };
    })
    .await;
    let new = node.api.get(PATH).unwrap();
    let taint = json!({"key": "node.cloudprovider.kubernetes.io/uninitialized", "value": "true", "effect": "NoSchedule"});
    assert_eq!(new["spec"], json!({"providerID": "test://1", "taints": [taint]}));
    assert_eq!(new["metadata"]["annotations"]["alpha.kubernetes.io/provided-node-ip"], "127.0.0.1");
    assert_eq!(new["status"]["addresses"][0], json!({"type": "InternalIP", "address": "127.0.0.1"}));

    let addresses =
        json!([{"type": "InternalIP", "address": "127.0.0.9"}, {"type": "InternalDNS", "address": "n"}]);
    let mut initialized = new;
    (initialized["spec"], initialized["status"]) = (json!({}), json!({"addresses": addresses}));
    node.api.put(PATH, initialized);
    node.restart().await;
    let is_written = |n: Option<&Value>| n.is_some_and(|n| is_true(n, "Ready") && n["spec"] != json!({}));
    let written = node.api.wait(PATH, is_written).await.unwrap();
    assert_eq!(
        (&written["spec"], &written["status"]["addresses"]),
        (&json!({"providerID": "test://1"}), &addresses)
    );
    eventually("a warning about the address", || {
        node.api.list("/api/v1/events").iter().any(|event| event["reason"] == "InvalidNodeAddress")
    })
    .await;
}
