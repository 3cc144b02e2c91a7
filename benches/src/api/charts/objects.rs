//! Objects in the shape of those that charts and operators create.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use serde_json::{Map, Value, json};

use super::workload::{PODS_PER_WORKLOAD, template};

pub const GROUP: &str = "charts.trireme.example";
pub const STRATEGIC: &str = "application/strategic-merge-patch+json";
const START: &str = "2026-01-01T00:00:00Z";

/// Returns pod number `n`. It has the same template as its neighbours in the same workload.
pub fn pod(name: &str, set: &str, n: usize) -> Value {
    let mut pod = template(n / PODS_PER_WORKLOAD);
    (pod["apiVersion"], pod["kind"]) = ("v1".into(), "Pod".into());
    (pod["metadata"]["name"], pod["metadata"]["labels"]["set"]) = (name.into(), set.into());
    pod
}

/// Returns a pod in protobuf with another value of one annotation. Its length stays the same.
pub fn with_checksum(pod: &[u8], checksum: usize) -> Option<Vec<u8>> {
    let start = position_after(pod, b"checksum/config\x12\x40")?;
    Some([&pod[..start], format!("{checksum:064x}").as_bytes(), pod.get(start + 64..)?].concat())
}

/// Returns the offset after the first occurrence of `part`.
pub fn position_after(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part).map(|start| start + part.len())
}

/// Returns a kubelet's patch for pod number `n`, which has started.
pub fn running(n: usize) -> Value {
    let template = template(n / PODS_PER_WORKLOAD);
    let kinds = ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"];
    let conditions = kinds.map(|kind| json!({"type": kind, "status": "True", "lastTransitionTime": START}));
    let containers = template["spec"]["containers"].as_array().into_iter().flatten().map(|container| {
        let image = container["image"].as_str().unwrap_or_default();
        json!({
            "name": container["name"], "image": container["image"], "ready": true, "started": true, "restartCount": 0,
            "imageID": format!("{image}@sha256:{}", digest(image)),
            "containerID": format!("containerd://{}", digest(&format!("{image}{n}"))),
            "state": {"running": {"startedAt": START}}, "resources": container["resources"],
            "allocatedResources": container["resources"]["requests"], "volumeMounts": container["volumeMounts"],
        })
    });
    let ip = format!("10.128.{}.{}", n / 250 % 256, n % 250 + 2);
    json!({"status": {
        "phase": "Running", "conditions": conditions, "containerStatuses": containers.collect::<Value>(), "startTime": START,
        "hostIP": "192.0.2.1", "hostIPs": [{"ip": "192.0.2.1"}], "podIP": ip, "podIPs": [{"ip": ip}],
    }})
}

/// Returns 64 hexadecimal digits that depend only on the text.
fn digest(text: &str) -> String {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    [0, 1, 2, 3].map(|part| format!("{:016x}", hasher.hash_one((text, part)))).concat()
}

/// Returns a kubelet's patch of one condition. Each `n` gives another.
pub fn readiness(n: usize) -> Value {
    json!({"status": {"conditions": [{"type": "Ready", "message": format!("probe {n}")}]}})
}

/// Returns a Deployment without replicas. `release` is only in its annotations, so that no rollout follows a change.
pub fn deployment(name: &str, workload: usize, release: usize) -> Value {
    let mut template = template(workload);
    template["metadata"]["labels"]["app.kubernetes.io/instance"] = name.into();
    let labels = &template["metadata"]["labels"];
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": name, "labels": labels, "annotations": {"example.com/release": release.to_string()}},
        "spec": {"replicas": 0, "selector": {"matchLabels": {"app.kubernetes.io/instance": name}}, "template": template},
    })
}

pub fn route(name: &str, workload: usize) -> Value {
    let template = template(workload);
    let labels = &template["metadata"]["labels"];
    let service = labels["app.kubernetes.io/name"].as_str().unwrap_or_default();
    let port = &template["spec"]["containers"][0]["ports"][0]["containerPort"];
    let backend = |track: &str, weight: usize| json!({"name": format!("{service}-{track}"), "port": port, "weight": weight});
    let rule = |n: usize| {
        let canary = (workload + n) % 50;
        json!({"path": format!("/{service}/v{n}"), "timeout": format!("{}s", 1 + workload % 60),
            "backends": [backend("stable", 100 - canary), backend("canary", canary)]})
    };
    json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": "Route", "metadata": {"name": name, "labels": labels},
        "spec": {"hosts": [format!("{name}.example.com")], "rules": [rule(1), rule(2), rule(3)]},
    })
}

/// Returns the definition of [`route`], with CEL rules.
pub fn route_definition() -> Value {
    let text = json!({"type": "string", "maxLength": 253});
    let list = |items: Value, rule: &str| json!({"type": "array", "maxItems": 16, "items": items, "x-kubernetes-validations": [{"rule": rule}]});
    let backend = json!({"type": "object", "required": ["name", "port"], "properties": {
        "name": text, "port": {"type": "integer", "minimum": 1, "maximum": 65535}, "weight": {"type": "integer", "default": 1},
    }});
    let rule = json!({"type": "object", "required": ["path"], "properties": {
        "path": text, "timeout": text, "backends": list(backend, "self.map(b, b.weight).sum() == 100"),
    }, "x-kubernetes-validations": [
        {"rule": "self.path.startsWith('/') && !self.path.contains('//')"},
        {"rule": "!has(self.timeout) || duration(self.timeout) >= duration('1ms')"},
    ]});
    let properties = json!({
        "hosts": list(text.clone(), "self.all(h, h.matches('^[a-z0-9.-]+$'))"),
        "rules": list(rule, "self.all(a, self.exists_one(b, a.path == b.path))"),
    });
    definition("Route", &json!({"type": "object", "properties": properties}))
}

/// Returns a definition of 100 KB, with 600 described fields.
pub fn large_definition(n: usize) -> Value {
    let object = |count: usize, field: &dyn Fn(usize) -> Value| {
        let properties: Map<String, Value> = (0..count).map(|i| (format!("setting{i}"), field(i))).collect();
        json!({"type": "object", "properties": properties})
    };
    let group = |outer: usize| {
        object(20, &|inner| {
            let description = format!(
                "Setting {inner} of part {outer} of the service {n}. The operator restarts the instances one by one when it changes."
            );
            json!({"type": (["string", "integer", "boolean"][inner % 3]), "description": description})
        })
    };
    definition(&format!("Large{n}Service"), &object(30, &group))
}

fn definition(kind: &str, spec: &Value) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": format!("{plural}.{GROUP}")},
        "spec": {"group": GROUP, "scope": "Namespaced", "names": {"plural": plural, "kind": kind},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]},
    })
}
