//! A node whose file system is frozen. It has its own cluster, because the node needs its own disk.

use std::path::Path;

use serde_json::json;
use test_support::wait;

use super::disks::{self, ClusterWithDisks};
use crate::cluster::images::{self, BUSYBOX};
use crate::cluster::support::local::cluster_program;
use crate::cluster::why::why;

const READY: &str = r#".status.conditions[?(@.type=="Ready")]"#;

/// The node gets no new pods, only its healthy pod stays ready, and everything recovers with the disk.
pub fn run() {
    let machines = ClusterWithDisks::up(cluster_program(), &["--servers=1", "--nodes=1"], &["node-1"]);
    let cluster = &machines.cluster;
    images::import(cluster, &crate::cluster::support::oci::busybox());
    let shared = cluster.scratch("shared");
    std::fs::create_dir(&shared).expect("a directory");
    for name in ["healthy", "fails", "dies"] {
        cluster.apply(&pod(name, &shared));
    }
    cluster.k("wait --for=condition=Ready pods --all --timeout=120s");
    let ready = |object: &str, field: &str| cluster.field(object, &format!("{READY}.{field}"));
    let ready_since = || ["pod/healthy", "node/node-1"].map(|object| ready(object, "lastTransitionTime"));
    let before = ready_since();

    let frozen = disks::freeze(cluster, "node-1");
    for name in ["fails", "dies"] {
        std::fs::remove_file(shared.join(name)).expect("the pod's file");
    }
    for pod in ["pod/fails", "pod/dies"] {
        wait::until(&format!("{pod} is not ready"), || ready(pod, "status") == "False");
    }
    wait::until("the node is tainted", || {
        cluster.field("node/node-1", ".spec.taints[*].effect") == "NoSchedule"
    });
    cluster.apply(&pod("new", &shared));
    for (object, cause) in [("node/node-1", "the disk of"), ("pod/new", "cannot be scheduled")] {
        wait::until(&format!("why {object} names the cause"), || {
            let (Ok(answer) | Err(answer)) = why(&cluster.kubeconfig(), object);
            wait::check(answer, |answer| answer.contains(cause))
        });
    }

    for name in ["fails", "dies"] {
        std::fs::write(shared.join(name), "").expect("the pod's file");
    }
    frozen.heal();
    cluster.k("wait --for=condition=Ready pods --all --timeout=120s");
    assert_eq!(ready_since(), before, "the node and its healthy pod were ready all the time");
}

/// Creates a file in `shared`, and returns a pod that needs it: `dies` to keep running, others to pass their probe.
fn pod(name: &str, shared: &Path) -> String {
    std::fs::write(shared.join(name), "").expect("the pod's file");
    let mut container = json!({"name": "main", "image": BUSYBOX, "imagePullPolicy": "Never",
        "volumeMounts": [{"name": "shared", "mountPath": "/shared"}]});
    if name == "dies" {
        container["command"] = json!(["sh", "-c", "while test -e /shared/dies; do sleep 1; done"]);
    } else {
        container["command"] = json!(["busybox", "httpd", "-f", "-p", "8080", "-h", "/shared"]);
        container["readinessProbe"] = json!({"httpGet": {"path": format!("/{name}"), "port": 8080},
            "periodSeconds": 1, "timeoutSeconds": 10});
    }
    let spec =
        json!({"containers": [container], "volumes": [{"name": "shared", "hostPath": {"path": shared}}]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string()
}
