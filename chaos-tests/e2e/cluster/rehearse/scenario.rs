//! Random applications in one namespace, and changes of them.

use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};
use serde_json::{Value, json};

use crate::cluster::images::BUSYBOX;

/// Workloads have the label `app` with their name, and so do their pods.
pub const DEPLOYMENTS: [&str; 3] = ["api", "shop", "web"];
pub const STATEFUL_SET: &str = "db";
pub const DAEMON_SET: &str = "agent";

/// Scripts, and a part of the message that the restart of `APP` must have, if there is one. `APP` stands for a Deployment.
pub const CHANGES: [(&str, &str); 20] = [
    ("kubectl set env deployment/APP MODE=b", "containers[main].env[MODE] added"),
    ("kubectl set resources deployment/APP --requests=cpu=500", "resources.requests.cpu: 10m -> 500"),
    ("kubectl set resources deployment/APP --requests=cpu=150m", "resources.requests.cpu: 10m -> 150m"),
    (
        r#"kubectl patch configmap settings -p '{"data": {"key": null}}'; kubectl rollout restart deployment/APP"#,
        "restartedAt",
    ),
    ("kubectl delete configmap settings; kubectl delete pod -l app=APP --wait=false", ""),
    ("kubectl scale deployment/APP --replicas=0", "-> 0"),
    ("kubectl scale deployment/APP --replicas=7", ""),
    ("kubectl scale statefulset/db --replicas=1", ""),
    ("kubectl delete statefulset/db", ""),
    ("kubectl rollout restart statefulset/db daemonset/agent", ""),
    ("kubectl delete pvc data-db-0 --wait=false", ""),
    ("kubectl set selector service/APP app=typo", ""),
    (
        r#"kubectl patch deployment/APP --type=json -p '[{"op": "add", "path": "/spec/template/spec/containers/0/ports/0/name", "value": "web"}]'"#,
        "ports[http] removed",
    ),
    (
        "kubectl label namespace NAMESPACE pod-security.kubernetes.io/enforce=restricted; kubectl rollout restart deployment/APP",
        "restartedAt",
    ),
    ("kubectl label deployment/APP forbidden=true", ""),
    (r#"kubectl patch deployment/APP -p '{"spec": {"selector": {"matchLabels": {"tier": "a"}}}}'"#, ""),
    ("kubectl delete deployment/APP --cascade=foreground", ""),
    ("kubectl delete namespace NAMESPACE --wait=false", ""),
    ("kubectl taint node NODE broken=true:NoExecute", ""),
    ("kubectl drain NODE --ignore-daemonsets --timeout=18s", ""),
];

fn object(api_version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name, "labels": {"app": name}}, "spec": spec})
}

/// Returns a policy that refuses Deployments with the label `forbidden`.
pub fn policy() -> [Value; 2] {
    let rule = json!({"apiGroups": ["apps"], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["deployments"]});
    let validation = json!({"expression": "!('forbidden' in object.metadata.labels)"});
    let version = "admissionregistration.k8s.io/v1";
    [
        object(
            version,
            "ValidatingAdmissionPolicy",
            "labels",
            json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [validation]}),
        ),
        object(
            version,
            "ValidatingAdmissionPolicyBinding",
            "labels",
            json!({"policyName": "labels", "validationActions": ["Deny"]}),
        ),
    ]
}

/// Returns the objects, and the number of their pods on three nodes.
pub fn applications(rng: &mut impl Rng) -> (Vec<Value>, usize) {
    let mut objects = vec![
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"}, "data": {"key": "a"}}),
    ];
    let mut pods = 3 + 2;
    for name in DEPLOYMENTS {
        let replicas = rng.random_range(1..=3);
        pods += replicas;
        let rolling = |surge: u8, unavailable: Value| json!({"rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}});
        let strategies = [
            json!({"type": "Recreate"}),
            rolling(1, json!(0)),
            rolling(0, json!(1)),
            rolling(1, json!("100%")),
        ];
        objects.push(workload(
            "Deployment",
            name,
            json!({"replicas": replicas, "strategy": strategies.choose(rng)}),
        ));
        if rng.random_bool(0.5) {
            let spec = json!({"selector": {"matchLabels": {"app": name}}, "minAvailable": rng.random_range(1..=replicas)});
            objects.push(object("policy/v1", "PodDisruptionBudget", name, spec));
        }
    }
    let claim = json!({"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
    let [when_scaled, when_deleted] = [(); 2].map(|()| ["Delete", "Retain"].choose(rng));
    let retention = json!({"whenScaled": when_scaled, "whenDeleted": when_deleted});
    let spec = json!({"replicas": 2, "serviceName": "db", "volumeClaimTemplates": [claim], "persistentVolumeClaimRetentionPolicy": retention});
    objects
        .extend([workload("StatefulSet", STATEFUL_SET, spec), workload("DaemonSet", DAEMON_SET, json!({}))]);
    for name in DEPLOYMENTS.into_iter().chain([STATEFUL_SET]) {
        objects.push(object(
            "v1",
            "Service",
            name,
            json!({"selector": {"app": name}, "ports": [{"port": 80, "targetPort": "http"}]}),
        ));
    }
    (objects, pods)
}

/// Returns no quota, one without room for another pod, or one with little room for CPU.
pub fn quota(rng: &mut impl Rng, pods: usize) -> Option<Value> {
    let limits =
        [None, Some(json!({"pods": pods})), Some(json!({"requests.cpu": format!("{}m", pods * 10 + 200)}))];
    limits
        .choose(rng)
        .unwrap()
        .as_ref()
        .map(|hard| object("v1", "ResourceQuota", "quota", json!({"hard": hard})))
}

fn workload(kind: &str, name: &str, mut spec: Value) -> Value {
    let container = json!({
        "name": "main", "image": BUSYBOX, "command": ["sh", "-c", "trap exit TERM; sleep 100000 & wait"],
        "ports": [{"name": "http", "containerPort": 80}], "resources": {"requests": {"cpu": "10m"}},
        "env": [{"name": "KEY", "valueFrom": {"configMapKeyRef": {"name": "settings", "key": "key"}}}],
        // Like a real application, it needs a moment to start.
        "readinessProbe": {"exec": {"command": ["true"]}, "initialDelaySeconds": 2, "periodSeconds": 1, "timeoutSeconds": 60},
    });
    spec["selector"] = json!({"matchLabels": {"app": name}});
    spec["template"] = json!({"metadata": {"labels": {"app": name}}, "spec": {"containers": [container]}});
    object("apps/v1", kind, name, spec)
}
