//! Objects that the tests create.

use serde_json::{Value, json};

use super::node::NAME;

/// Script of a container that only waits for `kubectl exec`.
pub const IDLE: &str = "trap exit TERM; sleep 1000000 & wait";

/// Returns a pod that runs a shell script in the image of `busybox.sh`. Its label `app` is its name.
pub fn pod(name: &str, script: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
        "spec": {"volumes": [], "containers": [{
            "name": "main", "image": "localhost/busybox:1", "command": ["sh", "-c", script], "volumeMounts": [],
        }]},
    })
}

/// Changes to a pod of [`pod`].
pub trait Pod {
    /// Sets a field of the pod's `spec`.
    fn with_spec(self, field: &str, value: Value) -> Self;
    /// Sets a field of the container.
    fn with(self, field: &str, value: Value) -> Self;
    /// Mounts a volume at `/NAME`.
    fn with_volume(self, name: &str, source: Value) -> Self;
    /// Mounts a claim at `/data`.
    fn with_claim(self, claim: &str) -> Self;
    /// Mounts the machine's programs and libraries at `/usr`.
    fn with_programs(self) -> Self;
}

impl Pod for Value {
    fn with_spec(mut self, field: &str, value: Value) -> Self {
        self["spec"][field] = value;
        self
    }

    fn with(mut self, field: &str, value: Value) -> Self {
        self["spec"]["containers"][0][field] = value;
        self
    }

    fn with_volume(mut self, name: &str, mut source: Value) -> Self {
        source["name"] = json!(name);
        self["spec"]["volumes"].as_array_mut().expect("a list").push(source);
        let mounts = self["spec"]["containers"][0]["volumeMounts"].as_array_mut().expect("a list");
        mounts.push(json!({"name": name, "mountPath": format!("/{name}")}));
        self
    }

    fn with_claim(self, claim: &str) -> Self {
        self.with_volume("data", json!({"persistentVolumeClaim": {"claimName": claim}}))
    }

    fn with_programs(self) -> Self {
        self.with_volume("usr", json!({"hostPath": {"path": "/usr"}}))
    }
}

/// Returns a Service of type NodePort for the pod with the same name.
pub fn service(name: &str, port: Value) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"type": "NodePort", "selector": {"app": name}, "ports": [port]},
    })
}

/// Returns a claim of a storage class.
pub fn claim(name: &str, class: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": class, "resources": {"requests": {"storage": "1Mi"}}},
    })
}

/// Returns a PersistentVolume with the source and options of `spec`, its claim, and an idle pod that mounts it.
pub fn with_persistent_volume(name: &str, mut spec: Value) -> [Value; 3] {
    spec["capacity"] = json!({"storage": "1Mi"});
    spec["accessModes"] = json!(["ReadWriteOnce"]);
    spec["claimRef"] = json!({"namespace": "default", "name": name});
    let on_the_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [NAME]});
    spec["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [on_the_node]}]}});
    let volume =
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec});
    [volume, claim(name, ""), pod(name, IDLE).with_claim(name)]
}
