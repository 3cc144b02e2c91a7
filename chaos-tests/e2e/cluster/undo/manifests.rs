//! The objects of the tests. Each pod has a volume with the file `/data/rows`, which is empty at first.

use serde_json::{Value, json};

use crate::cluster::images::BUSYBOX;

pub fn object(api_version: &str, kind: &str, name: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = api_version.into();
    fields["kind"] = kind.into();
    fields["metadata"]["name"] = name.into();
    fields
}

/// Returns a database with its configuration, which a tenant administers.
pub fn shop(tenant: &str, password: &str) -> Vec<Value> {
    let administrator = binding(tenant, "admin", json!({"kind": "User", "name": tenant}));
    vec![administrator, secret(password), settings(password), database(1)]
}

/// The password is also the key, so that a search finds it without decoding.
pub fn secret(password: &str) -> Value {
    object("v1", "Secret", "password", json!({"stringData": {password: password}}))
}

pub fn settings(value: &str) -> Value {
    object("v1", "ConfigMap", "settings", json!({"data": {"value": value}}))
}

pub fn binding(name: &str, role: &str, subject: Value) -> Value {
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role});
    object(
        "rbac.authorization.k8s.io/v1",
        "RoleBinding",
        name,
        json!({"roleRef": role, "subjects": [subject]}),
    )
}

pub fn claim_spec() -> Value {
    json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}})
}

/// `volumes` must have the volume `data`, unless a StatefulSet adds it.
pub fn pod_spec(volumes: &[Value]) -> Value {
    let container = json!({
        "name": "main",
        "image": BUSYBOX,
        "command": ["sh", "-c", "trap exit TERM; touch /data/rows; sleep 100000 & wait"],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    });
    json!({"terminationGracePeriodSeconds": 1, "containers": [container], "volumes": volumes})
}

/// Returns a Deployment or a StatefulSet.
pub fn workload(kind: &str, name: &str, replicas: u32, pod: Value) -> Value {
    let template = json!({"metadata": {"labels": {"app": name}}, "spec": pod});
    let spec =
        json!({"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template});
    object("apps/v1", kind, name, json!({"spec": spec}))
}

/// Returns the StatefulSet `db`.
pub fn database(replicas: u32) -> Value {
    let mut set = workload("StatefulSet", "db", replicas, pod_spec(&[]));
    set["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": claim_spec()}]);
    set
}

/// Returns the fields of a Job that succeeds at once.
pub fn job() -> Value {
    let container = json!({"name": "main", "image": BUSYBOX, "command": ["true"]});
    json!({"spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [container]}}}})
}
