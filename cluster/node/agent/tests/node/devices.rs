//! Pods get the devices of device plugins and DRA drivers, or wait for them.

#[path = "../../src/devices/messages.rs"]
#[allow(dead_code, reason = "the plugins of these tests use only some messages")]
mod messages;

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::StreamExt;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use self::messages::*;
use crate::support::{Node, eventually, phase, shell};

const GPU: &str = "example.com/gpu";
const TIMEOUT: Duration = Duration::from_secs(60);

fn serve(socket: &Path, handler: grpc::Handler) -> AbortOnDropHandle<Infallible> {
    AbortOnDropHandle::new(tokio::spawn(grpc::serve(grpc::listen(socket).unwrap(), handler)))
}

/// Health of a device, which a test changes.
type IsHealthy = watch::Sender<bool>;

/// Returns a stream with one response for the current health, and one for each change.
fn on_changes<M: prost::Message>(
    health: &IsHealthy,
    response: impl Fn(bool) -> M + Send + 'static,
) -> grpc::Responses {
    let mut changes = health.subscribe();
    changes.mark_changed();
    let values = futures::stream::unfold(changes, |mut changes| async move {
        changes.changed().await.ok()?;
        let value = *changes.borrow_and_update();
        Some((value, changes))
    });
    values.flat_map(move |value| grpc::respond(&response(value))).boxed()
}

/// Waits until the first container of a pod reports one device of the resource `name`.
async fn has_health(node: &Node, path: &str, name: &str, device: Value) {
    let expected = json!([{"name": name, "resources": [device]}]);
    let has = |pod: &Value| pod["status"]["containerStatuses"][0]["allocatedResourcesStatus"] == expected;
    node.api.wait(path, |pod| pod.is_some_and(has)).await;
}

/// Starts a device plugin with the devices `a`, which has the given health, `b`, and an unhealthy one.
async fn device_plugin(node: &Node, health: &IsHealthy) -> AbortOnDropHandle<Infallible> {
    let dir = node.dir.join("agent/device-plugins");
    let kubelet = dir.join("kubelet.sock");
    eventually("the agent listens", || std::os::unix::net::UnixStream::connect(&kubelet).is_ok()).await;
    let health = health.clone();
    let handler = move |method: &str, request| match method.trim_start_matches("/v1beta1.DevicePlugin/") {
        "GetDevicePluginOptions" => Ok(grpc::respond(&())),
        "ListAndWatch" => Ok(on_changes(&health, |is_healthy| {
            let devices = [
                ("0", "Unhealthy"),
                ("a", if is_healthy { "Healthy" } else { "Unhealthy" }),
                ("b", "Healthy"),
            ];
            let devices =
                devices.map(|(id, health)| Device { id: id.into(), health: health.into(), topology: None });
            ListAndWatchResponse { devices: devices.into() }
        })),
        "Allocate" => {
            let ids = grpc::decode::<DeviceIdsByContainer>(request)?.containers[0].ids.join(",");
            let device = json!({"host_path": "/dev/zero", "container_path": "/dev/gpu", "permissions": "rw"});
            let containers =
                serde_json::from_value(json!([{"envs": {"GPUS": ids}, "devices": [device]}])).unwrap();
            Ok(grpc::respond(&AllocateResponse { containers }))
        }
        _ => Err(grpc::unimplemented(method)),
    };
    let server = serve(&dir.join("gpu.sock"), Arc::new(handler));
    let request =
        RegisterRequest { version: "v1beta1".into(), endpoint: "gpu.sock".into(), resource_name: GPU.into() };
    grpc::Client::new(&kubelet)
        .call::<_, ()>("/v1beta1.Registration/Register", request, TIMEOUT)
        .await
        .unwrap();
    reports(node, "3", "2").await;
    server
}

async fn reports(node: &Node, capacity: &str, allocatable: &str) {
    let has =
        |status: &Value| status["capacity"][GPU] == capacity && status["allocatable"][GPU] == allocatable;
    node.api.wait("/api/v1/nodes/n1", |node| node.is_some_and(|node| has(&node["status"]))).await;
}

async fn waits(node: &Node, path: &str, reason: &str) {
    let gives_reason =
        |event: &Value| event["message"].as_str().is_some_and(|message| message.contains(reason));
    eventually(reason, || node.api.list("/api/v1/namespaces/ns/events").iter().any(gives_reason)).await;
    assert_eq!(phase(node.api.get(path).as_ref()), "Pending");
}

async fn delete(node: &Node, path: &str) {
    node.delete(path);
    node.api.wait(path, |pod| pod.is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_device_of_a_plugin_is_given_to_two_pods() {
    let mut node = Node::start("plugin").await;
    let [init, main] = [shell("init", "true"), shell("main", "sleep 1000")].map(|mut container| {
        container["resources"] = json!({"limits": {GPU: "1"}});
        container
    });
    let spec = json!({"initContainers": [init], "containers": [main]});
    let device = async |node: &Node, path: &str| {
        node.exec(&node.ready(path).await, "true </dev/gpu && echo $GPUS").await
    };
    let first = node.bind("first", spec.clone());
    waits(&node, &first, "this node has no example.com/gpu").await;
    let health = IsHealthy::new(true);
    let plugin = device_plugin(&node, &health).await;
    assert_eq!(device(&node, &first).await, "a\n");
    drop(plugin);
    reports(&node, "3", "0").await;

    node.restart().await;
    let second = node.bind("second", spec.clone());
    waits(&node, &second, "the device plugin of example.com/gpu is not running").await;
    node.kill(&node.ready(&first).await);
    let is_restarted = |status: &Value| status["restartCount"] == 1 && status["ready"] == true;
    node.api
        .wait(&first, |pod| pod.is_some_and(|pod| is_restarted(&pod["status"]["containerStatuses"][0])))
        .await;
    assert_eq!(device(&node, &first).await, "a\n", "containers restart without the plugin");
    let _plugin = device_plugin(&node, &health).await;
    assert_eq!(device(&node, &second).await, "b\n");

    let lister = grpc::Client::new(&node.dir.join("agent/pod-resources/kubelet.sock"));
    let request = GetPodResourcesRequest { name: "second".into(), namespace: "ns".into() };
    let found: PodResourcesResponse =
        lister.call("/v1.PodResourcesLister/Get", request, TIMEOUT).await.unwrap();
    assert_eq!(found.pods[0].containers[0].devices[0].device_ids, ["b"]);

    let third = node.bind("third", spec);
    waits(&node, &third, "Requested: 1, Available: 0").await;
    delete(&node, &first).await;
    assert_eq!(device(&node, &third).await, "a\n");

    // As after a reinstallation: only the Node has the resource.
    std::fs::remove_file(node.dir.join("agent/devices.json")).unwrap();
    node.restart().await;
    reports(&node, "0", "0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_report_the_health_of_a_plugins_devices() {
    let node = Node::start("health").await;
    let health = IsHealthy::new(true);
    let plugin = device_plugin(&node, &health).await;
    let mut main = shell("main", "sleep 1000");
    main["resources"] = json!({"limits": {GPU: "1"}});
    let path = node.bind("p", json!({"containers": [main], "restartPolicy": "Never"}));
    let is = async |health: &str| {
        has_health(&node, &path, GPU, json!({"resourceID": "a", "health": health})).await
    };
    let pod = node.ready(&path).await;
    is("Healthy").await;
    drop(plugin);
    is("Unknown").await;
    let _plugin = device_plugin(&node, &health).await;
    health.send_replace(false);
    is("Unhealthy").await;
    node.kill(&pod);
    let checkpoint = node.dir.join("agent/devices.json");
    eventually("the device is released", || !std::fs::read_to_string(&checkpoint).unwrap().contains("uid-p"))
        .await;
    // A finished pod writes its status once more for a new generation.
    let mut newer = node.api.wait(&path, |pod| phase(pod) == "Failed").await.unwrap();
    newer["metadata"]["generation"] = json!(2);
    node.api.put(&path, newer);
    node.api.wait(&path, |pod| pod.is_some_and(|pod| pod["status"]["observedGeneration"] == 2)).await;
    is("Unhealthy").await;
}

#[derive(prost::Message)]
struct PluginInfo {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(string, tag = "4")]
    version: String,
}

/// Starts a DRA driver whose device has a variable, a device file and a hook.
fn dra_driver(node: &Node, unprepared: Arc<AtomicUsize>, health: IsHealthy) -> AbortOnDropHandle<Infallible> {
    let script = r#"cd "$(sed 's/.*"bundle":"\([^"]*\).*/\1/')" && echo hook > "$(sed 's/.*"path":"\([^"]*\).*/\1/' config.json)/made""#;
    let hook = json!({"hookName": "createContainer", "path": "/bin/sh", "args": ["sh", "-c", script]});
    let edits = json!({"env": ["GPU=0"], "deviceNodes": [{"path": "/dev/gpu", "hostPath": "/dev/zero"},
        {"path": "/dev/ctl", "type": "c", "major": 1, "minor": 5}], "hooks": [hook]});
    let spec = json!({"kind": GPU, "devices": [{"name": "0", "containerEdits": edits}]});
    std::fs::create_dir_all(node.dir.join("cdi")).unwrap();
    std::fs::write(node.dir.join("cdi/gpu.json"), spec.to_string()).unwrap();
    let handler = move |method: &str, _| {
        Ok(match method.rsplit('/').next() {
            Some("GetInfo") => grpc::respond(&PluginInfo {
                kind: "DRAPlugin".into(),
                name: "example.com".into(),
                version: "v1.DRAPlugin".into(),
            }),
            Some("NodePrepareResources") => {
                let cdi_device_ids = vec![format!("{GPU}=0")];
                let request_names = vec!["r".to_owned()];
                let devices = vec![PreparedDevice { cdi_device_ids, request_names, ..Default::default() }];
                grpc::respond(&PrepareResponse {
                    claims: [("c".into(), PrepareResult { devices, error: String::new() })].into(),
                })
            }
            Some("NodeWatchResources") => on_changes(&health, |is_healthy| {
                let (health, message) =
                    if is_healthy { (1, String::new()) } else { (2, "too hot".to_owned()) };
                let device = Some(DeviceIdentifier::default());
                let devices =
                    vec![DeviceHealth { device, health, message, health_check_timeout_seconds: 600 }];
                NodeWatchResourcesResponse { devices }
            }),
            Some("NodeUnprepareResources") => {
                unprepared.fetch_add(1, Ordering::SeqCst);
                grpc::respond(&UnprepareResponse {
                    claims: [("c".into(), UnprepareResult::default())].into(),
                })
            }
            _ => grpc::respond(&()),
        })
    };
    serve(&node.dir.join("agent/plugins_registry/dra.sock"), Arc::new(handler))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_stays_prepared_until_its_last_pod_has_ended() {
    let mut node = Node::start("dra").await;
    let consumers =
        ["a", "b"].map(|name| json!({"resource": "pods", "name": name, "uid": format!("uid-{name}")}));
    let results = json!([{"request": "r", "driver": "example.com", "pool": "n1", "device": "gpu"}]);
    let status = json!({"allocation": {"devices": {"results": results}}, "reservedFor": consumers});
    let claim = json!({"metadata": {"name": "gpu", "uid": "c"}, "spec": {}, "status": status});
    node.api.put("/apis/resource.k8s.io/v1/namespaces/ns/resourceclaims/gpu", claim);
    let mut main = shell("main", "sleep 1000");
    main["resources"] = json!({"claims": [{"name": "own"}]});
    let claims = json!([{"name": "own", "resourceClaimName": "gpu"}]);
    let bind = |name| {
        node.bind(
            name,
            json!({"containers": [main], "resourceClaims": claims, "shareProcessNamespace": name == "b"}),
        )
    };
    let [a, b, other] = ["a", "b", "other"].map(bind);
    waits(&node, &a, "DRA driver example.com is not registered").await;
    let unprepared = Arc::new(AtomicUsize::new(0));
    let health = IsHealthy::new(true);
    let driver = dra_driver(&node, unprepared.clone(), health.clone());
    for path in [&a, &b] {
        assert_eq!(
            node.exec(&node.ready(path).await, "true </dev/gpu </dev/ctl && echo $GPU; cat /made").await,
            "0\nhook\n"
        );
    }
    waits(&node, &other, "is not allowed to use ResourceClaim gpu").await;
    let id = format!("{GPU}=0");
    has_health(&node, &a, "claim:own", json!({"resourceID": id, "health": "Healthy"})).await;
    health.send_replace(false);
    has_health(
        &node,
        &a,
        "claim:own",
        json!({"resourceID": id, "health": "Unhealthy", "message": "too hot"}),
    )
    .await;
    drop(driver);
    has_health(&node, &b, "claim:own", json!({"resourceID": id, "health": "Unknown"})).await;
    let _driver = dra_driver(&node, unprepared.clone(), health.clone());
    node.restart().await;
    delete(&node, &a).await;
    assert_eq!(unprepared.load(Ordering::SeqCst), 0);
    delete(&node, &b).await;
    assert_eq!(unprepared.load(Ordering::SeqCst), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_provides_extended_resources_to_the_containers_that_request_them() {
    const OF_CLASS: &str = "deviceclass.resource.kubernetes.io/gpu";
    let mut node = Node::start("extended").await;
    let consumers =
        ["p", "greedy"].map(|name| json!({"resource": "pods", "name": name, "uid": format!("uid-{name}")}));
    let results = json!([{"request": "r", "driver": "example.com", "pool": "n1", "device": "gpu"}]);
    let status = json!({"allocation": {"devices": {"results": results}}, "reservedFor": consumers});
    let claim = json!({"metadata": {"name": "gpu", "uid": "c"}, "spec": {}, "status": status});
    node.api.put("/apis/resource.k8s.io/v1/namespaces/ns/resourceclaims/gpu", claim);
    let spec = |resource: &str, count: &str| {
        let mut main = shell("main", "sleep 1000");
        main["resources"] = json!({"limits": {resource: count}});
        let without_device = shell("init", "test ! -e /dev/gpu");
        json!({"nodeName": "n1", "terminationGracePeriodSeconds": 1, "initContainers": [without_device], "containers": [main]})
    };
    let bind = |name: &str, count: &str| {
        let mappings = json!([{"containerName": "main", "resourceName": GPU, "requestName": "r"}]);
        let claim = json!({"resourceClaimName": "gpu", "requestMappings": mappings});
        let path = format!("/api/v1/namespaces/ns/pods/{name}");
        let pod = json!({"kind": "Pod", "apiVersion": "v1", "spec": spec(GPU, count),
            "metadata": {"name": name, "uid": format!("uid-{name}"), "generation": 1},
            "status": {"phase": "Pending", "extendedResourceClaimStatus": claim}});
        node.api.put(&path, pod);
        path
    };
    let path = bind("p", "1");
    let greedy = bind("greedy", "2");
    let unscheduled = node.bind("unscheduled", spec(OF_CLASS, "1"));
    waits(&node, &path, "DRA driver example.com is not registered").await;
    let unprepared = Arc::new(AtomicUsize::new(0));
    let _driver = dra_driver(&node, unprepared.clone(), IsHealthy::new(true));
    assert_eq!(node.exec(&node.ready(&path).await, "true </dev/gpu && echo $GPU").await, "0\n");
    has_health(&node, &path, GPU, json!({"resourceID": format!("{GPU}=0"), "health": "Healthy"})).await;
    waits(&node, &greedy, "has 1 of the 2 example.com/gpu that container main requests").await;
    waits(&node, &unscheduled, &format!("this node has no {OF_CLASS}")).await;

    node.restart().await;
    node.kill(&node.ready(&path).await);
    let is_restarted = |status: &Value| status["restartCount"] == 1 && status["ready"] == true;
    let restarted = node
        .api
        .wait(&path, |pod| pod.is_some_and(|pod| is_restarted(&pod["status"]["containerStatuses"][0])))
        .await;
    assert_eq!(node.exec(&restarted.unwrap(), "true </dev/gpu && echo $GPU").await, "0\n");
    delete(&node, &path).await;
    assert_eq!(unprepared.load(Ordering::SeqCst), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn nvidias_variable_gives_gpus_to_a_device_plugin_but_not_to_other_pods() {
    let node = Node::start("nvidia").await;
    let edits = json!({"deviceNodes": [{"path": "/dev/nvidia0", "hostPath": "/dev/zero"}]});
    let spec = json!({"kind": "nvidia.com/gpu", "devices": [{"name": "all", "containerEdits": edits}]});
    std::fs::create_dir_all(node.dir.join("cdi")).unwrap();
    std::fs::write(node.dir.join("cdi/nvidia.json"), spec.to_string()).unwrap();
    let class = json!({"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": "nvidia"},
        "handler": "nvidia"});
    node.api.put("/apis/node.k8s.io/v1/runtimeclasses/nvidia", class);
    for (name, mounted, ids, has_gpu) in [
        ("plugin", "agent/device-plugins", "all", true),
        ("undefined", "agent/device-plugins", "7", false),
        ("tenant", "media", "all", false),
    ] {
        let mut container = shell("main", "sleep 1000");
        container["env"] = json!([{"name": "NVIDIA_VISIBLE_DEVICES", "value": ids}]);
        container["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
        let volumes = json!([{"name": "v", "hostPath": {"path": node.dir.join(mounted)}}]);
        let spec = json!({"runtimeClassName": "nvidia", "containers": [container], "volumes": volumes});
        let pod = node.ready(&node.bind(name, spec)).await;
        let output = node.exec(&pod, "[ -c /dev/nvidia0 ] && echo true || echo false").await;
        assert_eq!(output.trim(), has_gpu.to_string(), "{name}");
    }
}
