//! A cluster from a file of kind, and the files that its nodes have for themselves.

use std::fs;

use serde_json::{Map, Value, json};

use crate::cluster::images::{self, BUSYBOX};
use crate::cluster::support::local::{Cluster, program, text};
use crate::cluster::support::oci;

const FILE: &str = "
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
nodes:
- role: control-plane
- role: worker
  extraMounts: [{hostPath: ./new, containerPath: /project}]
";

pub fn nodes_and_their_files() {
    let cluster = Cluster::absent();
    fs::write(cluster.scratch("kind.yaml"), FILE).expect("a file");
    fs::create_dir(cluster.scratch("private"))
        .and_then(|()| fs::write(cluster.scratch("private/file"), "host"))
        .expect("a file");
    let mut up =
        cluster.command(&["up", "--config=kind.yaml", "--egress=false", &format!("--port={}", cluster.port)]);
    test_support::run(up.current_dir(cluster.scratch("")));
    images::import(&cluster, &oci::busybox());
    cluster.k_until("get serviceaccount/default", |_| true);
    assert!(cluster.k("get storageclasses").contains("standard (default)"));
    assert!(!cluster.k("get storageclass local-path").contains("(default)"));
    let taints = cluster.field("node/kind-control-plane", ".spec.taints[*].key");
    assert!(taints.contains("node-role.kubernetes.io/control-plane"), "{taints}");

    let append = "echo -n $HOSTNAME, >> /private/file; echo -n $HOSTNAME > /project/file; ! touch /system/file 2>/dev/null && cat /private/file";
    assert_eq!(run(&cluster, "a", None, append), "a,");
    assert_eq!(run(&cluster, "b", Some("kind-control-plane"), append), "b,");
    let read = |name: &str| fs::read_to_string(cluster.scratch(name)).expect("a file");
    assert_eq!([read("private/file"), read("new/file")], ["host", "a"]);

    let local = |verb: &str| {
        test_support::run(
            program()
                .args(["local", verb, "--data-dir"])
                .arg(cluster.host_dir(""))
                .env("TRIREME_CACHE_DIR", cluster.scratch("cache")),
        )
    };
    local("save");
    assert_eq!(run(&cluster, "c", Some("kind-worker"), append), "a,c,");
    local("reset");
    assert_eq!(run(&cluster, "d", Some("kind-worker"), append), "a,d,");

    // A start of release 0.5 makes the cluster use the paths of the host, unless only the nodes have data there.
    let after_earlier_release = |pod: &str| {
        local("down");
        let record = cluster.host_dir("cluster.json");
        let mut fields: Map<String, Value> = serde_json::from_slice(&fs::read(&record).unwrap()).unwrap();
        fields.remove("has_node_files").expect("a field that release 0.5 drops");
        fs::write(record, json!(fields).to_string()).unwrap();
        local("up");
        run(&cluster, pod, Some("kind-worker"), "echo -n $HOSTNAME, >> /private/file; cat /private/file")
    };
    fs::remove_file(cluster.scratch("private/file")).expect("a file");
    assert_eq!(after_earlier_release("e"), "a,d,e,");
    fs::write(cluster.scratch("private/file"), "host,").expect("a file");
    assert_eq!(after_earlier_release("f"), "host,f,");
    cluster.down_leaves_no_trace();
}

/// Runs a script in a pod with paths of its node, and returns the output.
fn run(cluster: &Cluster, name: &str, node: Option<&str>, script: &str) -> String {
    let paths = [
        ("private", cluster.scratch("private")),
        ("project", "/project".into()),
        ("system", "/usr/share".into()),
    ];
    let volumes = paths.each_ref().map(|(name, path)| json!({"name": name, "hostPath": {"path": path}}));
    let mounts = paths.each_ref().map(|(name, _)| json!({"name": name, "mountPath": format!("/{name}")}));
    let container =
        json!({"name": "main", "image": BUSYBOX, "command": ["sh", "-c", script], "volumeMounts": mounts});
    let spec =
        json!({"nodeName": node, "restartPolicy": "Never", "containers": [container], "volumes": volumes});
    cluster.k_create(
        "-n default",
        &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}),
    );
    cluster.k_until(&format!("get pod {name}"), |shown| shown.contains("Completed"));
    text(&cluster.try_k(&format!("logs {name}")))
}
