//! HorizontalPodAutoscalers beside a server, with a simulated adapter behind all three metrics APIs.

use serde_json::{Value, json};

use crate::support::extension::Extension;
use crate::support::{Client, Cluster, until};
use crate::with_controllers::combined::wait_for;

const AUTOSCALERS: &str = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
const WORKERS: &str = "/apis/example.com/v1/namespaces/default/workers";
const PODS: &str = "/api/v1/namespaces/default/pods";
const CUSTOM: &str = "/apis/custom.metrics.k8s.io/v1beta1/namespaces/default";

/// Defines the kind Worker, which has a scale subresource and no controller.
async fn define_workers(admin: &Client) {
    let scale = json!({"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas",
        "labelSelectorPath": ".spec.selector"});
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": schema, "subresources": {"scale": scale}});
    let definition = json!({"metadata": {"name": "workers.example.com"}, "spec": {"group": "example.com",
        "scope": "Namespaced", "names": {"kind": "Worker", "plural": "workers"}, "versions": [version]}});
    admin.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition).await.expect(201);
    until(|| admin.get("/apis/example.com/v1"), |response| response.code == 200).await;
}

/// Creates a Worker with `replicas` and one ready pod of the same name, which requests one CPU.
async fn add_worker(admin: &Client, name: &str, replicas: i32) {
    let worker = json!({"apiVersion": "example.com/v1", "kind": "Worker", "metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": format!("app={name}")}, "status": {"replicas": replicas}});
    admin.post(WORKERS, &worker).await.expect(201);
    let spec = json!({"containers": [{"name": "c", "image": "i", "resources": {"requests": {"cpu": "1"}}}]});
    admin
        .post(PODS, &json!({"metadata": {"name": name, "labels": {"app": name}}, "spec": spec}))
        .await
        .expect(201);
    let long_ago = "2020-01-01T00:00:00Z";
    let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": long_ago});
    let status = json!({"status": {"phase": "Running", "startTime": long_ago, "conditions": [ready]}});
    admin.merge(&format!("{PODS}/{name}/status"), &status).await.expect(200);
}

async fn add_autoscaler(admin: &Client, name: &str, target: &str, mut spec: Value) {
    spec["scaleTargetRef"] = json!({"apiVersion": "example.com/v1", "kind": "Worker", "name": target});
    spec["maxReplicas"] = 20.into();
    admin.post(AUTOSCALERS, &json!({"metadata": {"name": name}, "spec": spec})).await.expect(201);
}

/// Waits for a condition with this reason. Returns the status and the condition's message.
async fn wait_for_reason(admin: &Client, name: &str, reason: &str) -> (Value, String) {
    let message = |object: &Value| {
        let found = object["status"]["conditions"].as_array()?.iter().find(|c| c["reason"] == reason)?;
        found["message"].as_str().filter(|_| object["metadata"]["name"] == name).map(str::to_owned)
    };
    let found = wait_for(admin, AUTOSCALERS, |event| message(&event["object"]).is_some()).await;
    (found["status"].clone(), message(&found).unwrap())
}

async fn wait_for_event(admin: &Client, name: &str, message: &str) {
    let is_expected = |event: &Value| event["involvedObject"]["name"] == name && event["message"] == message;
    wait_for(admin, "/api/v1/namespaces/default/events", |event| is_expected(&event["object"])).await;
}

async fn replicas(admin: &Client, name: &str) -> Value {
    admin.get(&format!("{WORKERS}/{name}")).await.expect(200)["spec"]["replicas"].take()
}

async fn start_adapter(cluster: &Cluster) -> Extension {
    let adapter = Extension::start(cluster, "adapter").await;
    adapter.serve_as(cluster, "adapter").await;
    let value = |name: &str, value: &str| json!({"describedObject": {"name": name}, "value": value});
    let usage = |name: &str| json!({"metadata": {"name": name}, "window": "30s", "containers": [{"name": "c", "usage": {"cpu": "1500m", "memory": "8Mi"}}]});
    for (path, items) in [
        (
            "/apis/metrics.k8s.io/v1beta1/namespaces/default/pods?labelSelector=app%3Dresource",
            json!([usage("resource")]),
        ),
        (
            "/apis/metrics.k8s.io/v1beta1/namespaces/default/pods?labelSelector=app%3Dcontainer",
            json!([usage("container")]),
        ),
        (
            &format!("{CUSTOM}/pods/*/rps?metricLabelSelector=verb%3DGET&labelSelector=app%3Dpods"),
            json!([value("pods", "20")]),
        ),
        (
            &format!("{CUSTOM}/deployments.apps/front/rps?metricLabelSelector=verb%3DGET"),
            json!([value("front", "30")]),
        ),
        (&format!("{CUSTOM}/metrics/rps?metricLabelSelector=verb%3DGET"), json!([value("default", "40")])),
        (
            "/apis/external.metrics.k8s.io/v1beta1/namespaces/default/rps?labelSelector=verb%3DGET",
            json!([value("", "15"), value("", "5")]),
        ),
    ] {
        adapter.respond(path, json!({"items": items}));
    }
    for group in ["metrics.k8s.io", "custom.metrics.k8s.io", "external.metrics.k8s.io"] {
        adapter.register(cluster, "adapter", group, "v1beta1").await;
    }
    adapter
}

#[tokio::test(flavor = "multi_thread")]
async fn every_metric_source_scales_a_custom_resource() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    define_workers(&admin).await;
    let _adapter = start_adapter(&cluster).await;
    let rps = json!({"name": "rps", "selector": {"matchLabels": {"verb": "GET"}}});
    let average = |value: &str| json!({"type": "AverageValue", "averageValue": value});
    let object = |version: &str, kind: &str| {
        let described = json!({"apiVersion": version, "kind": kind, "name": "front"});
        json!({"metric": rps, "describedObject": described, "target": {"type": "Value", "value": "10"}})
    };
    let cpu = json!({"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}});
    let memory = json!({"name": "memory", "container": "c", "target": average("2Mi")});
    let per_pod = json!({"metric": rps, "target": average("10")});
    for (name, field, source, expected, current) in [
        ("resource", "resource", cpu, 3, json!({"averageUtilization": 150, "averageValue": "1500m"})),
        ("container", "containerResource", memory, 4, json!({"averageValue": "8Mi"})),
        ("pods", "pods", per_pod.clone(), 2, json!({"averageValue": "20"})),
        ("object", "object", object("apps/v1", "Deployment"), 3, json!({"value": "30"})),
        ("namespace", "object", object("v1", "Namespace"), 4, json!({"value": "40"})),
        ("external", "external", per_pod, 2, json!({"averageValue": "20"})),
    ] {
        add_worker(&admin, name, 1).await;
        let metric = json!({"type": field[..1].to_uppercase() + &field[1..], field: source});
        add_autoscaler(&admin, name, name, json!({"metrics": [metric]})).await;
        let (status, _) = wait_for_reason(&admin, name, "ValidMetricFound").await;
        assert_eq!(status["currentMetrics"][0][field]["current"], current, "{name}");
        assert!(status["lastScaleTime"].is_string() && status["desiredReplicas"] == expected, "{status}");
        assert_eq!(replicas(&admin, name).await, expected, "{name}");
    }
    let message = "New size: 3; reason: cpu resource utilization (percentage of request) above target";
    wait_for_event(&admin, "resource", message).await;
    let old = admin.get("/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers/resource").await;
    assert_eq!(old.expect(200)["status"]["currentCPUUtilizationPercentage"], 150);

    // A controller without a history does not scale down before a whole window has passed.
    add_worker(&admin, "large", 9).await;
    let metric = json!({"type": "External", "external": {"metric": rps, "target": average("10")}});
    add_autoscaler(&admin, "large", "large", json!({"metrics": [metric]})).await;
    wait_for_reason(&admin, "large", "ScaleDownStabilized").await;
    assert_eq!(replicas(&admin, "large").await, 9);
    let at_once = json!({"spec": {"behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}}}});
    admin.merge(&format!("{AUTOSCALERS}/large"), &at_once).await.expect(200);
    wait_for_event(&admin, "large", "New size: 2; reason: All metrics below target").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bounds_apply_without_metrics_and_failures_are_conditions() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    define_workers(&admin).await;
    for (name, count) in [("few", 1), ("many", 30), ("off", 0), ("blind", 2)] {
        add_worker(&admin, name, count).await;
        add_autoscaler(&admin, name, name, json!({"minReplicas": 2})).await;
    }
    wait_for_event(&admin, "few", "New size: 2; reason: Current number of replicas below Spec.MinReplicas")
        .await;
    wait_for_event(&admin, "many", "New size: 20; reason: Current number of replicas above Spec.MaxReplicas")
        .await;
    wait_for_reason(&admin, "off", "ScalingDisabled").await;
    assert_eq!(replicas(&admin, "off").await, 0);
    let (_, message) = wait_for_reason(&admin, "blind", "FailedGetResourceMetric").await;
    assert_eq!(
        message,
        "the HPA was unable to compute the replica count: failed to get cpu utilization: unable to get metrics for \
         resource cpu: no metrics returned from resource metrics API"
    );
    admin.get("/apis/autoscaling/v1/horizontalpodautoscalers").await.expect(200);
    add_autoscaler(&admin, "second", "blind", json!({})).await;
    let (_, message) = wait_for_reason(&admin, "second", "AmbiguousSelector").await;
    assert_eq!(
        message,
        "pods by selector app=blind are controlled by multiple HPAs: [default/blind default/second]"
    );
    add_autoscaler(&admin, "lost", "missing", json!({})).await;
    let (_, message) = wait_for_reason(&admin, "lost", "FailedGetScale").await;
    assert!(message.ends_with("current scale: workers.example.com \"missing\" not found"), "{message}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_names_the_generation_of_the_spec_in_both_versions() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    add_autoscaler(&admin, "a", "missing", json!({})).await;
    let behavior = json!({"autoscaling.alpha.kubernetes.io/behavior": r#"{"ScaleUp":{"StabilizationWindowSeconds":7}}"#});
    for (version, patch, generation) in [
        ("v2", json!({"metadata": {"labels": {"a": "b"}}}), 1),
        ("v1", json!({"metadata": {"labels": {"a": "c"}}}), 1),
        ("v2", json!({"spec": {"maxReplicas": 5}}), 2),
        ("v1", json!({"spec": {"maxReplicas": 6}}), 3),
        ("v1", json!({"metadata": {"annotations": behavior}}), 4),
    ] {
        let path = format!("{}/a", AUTOSCALERS.replace("v2", version));
        assert_eq!(
            admin.merge(&path, &patch).await.expect(200)["metadata"]["generation"],
            generation,
            "{patch}"
        );
        wait_for(&admin, AUTOSCALERS, |event| event["object"]["status"]["observedGeneration"] == generation)
            .await;
    }
    cluster.stop().await;
}
