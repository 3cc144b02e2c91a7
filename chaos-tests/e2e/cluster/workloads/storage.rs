//! Persistent volumes: provisioned for the claims of a StatefulSet, reused by its pods, deleted with the claims.

use serde_json::json;

use crate::cluster::images::BUSYBOX;
use crate::cluster::support::local::Cluster;

const SET: &str = r#"
apiVersion: v1
kind: Namespace
metadata: {name: disks}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: disks}
spec:
  serviceName: db
  replicas: 2
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: IMAGE
        command: [sh, -c, "echo $HOSTNAME >> /data/starts; sleep 1000"]
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
"#;

pub fn keeps_data(cluster: &Cluster) {
    cluster.apply(&SET.replace("IMAGE", BUSYBOX));
    cluster.k("-n disks rollout status statefulset/db --timeout=120s");
    let volume = cluster.field("pvc/data-db-0 -n disks", ".spec.volumeName");
    assert_eq!(cluster.field(&format!("pv/{volume}"), ".status.phase"), "Bound");
    let node = cluster.field("pod/db-0 -n disks", ".spec.nodeName");
    cluster.k("-n disks delete pod db-0 --wait=true --timeout=120s");
    cluster.k("-n disks rollout status statefulset/db --timeout=120s");
    assert_eq!(
        cluster.field("pod/db-0 -n disks", ".spec.nodeName"),
        node,
        "the pod must run on the node of its volume"
    );
    cluster.k_until("-n disks exec db-0 -- cat /data/starts", |starts| starts == "db-0\ndb-0\n");
    assert_backup_programs_find(cluster, &node, &volume);
    assert_grows_within_its_node(cluster);

    // A claim in use is not deleted before its pod. Its volume is deleted with it.
    cluster.k("-n disks delete pvc data-db-0 --wait=false");
    assert_eq!(cluster.field("pvc/data-db-0 -n disks", ".status.phase"), "Bound");
    let dir = cluster.field(&format!("pv/{volume}"), ".spec.local.path");
    assert!(std::path::Path::new(&dir).exists(), "{dir}");
    cluster.k("delete namespace disks --wait=true --timeout=120s");
    cluster.k_until("get pv -o name", |left| !left.contains(&volume));
    assert!(!std::path::Path::new(&dir).exists(), "{dir}");
}

fn assert_grows_within_its_node(cluster: &Cluster) {
    const DESCRIBE: &str = "-n disks describe pvc data-db-0";
    cluster.k_until(DESCRIBE, |text| text.contains("of 1Gi used (0%)"));
    for (size, expected, capacity) in
        [("1Ei", "not enough free storage", "1Gi"), ("1536Mi", "of 1.5Gi used", "1536Mi")]
    {
        let patch = json!({"spec": {"resources": {"requests": {"storage": size}}}});
        cluster.k(&format!("-n disks patch pvc data-db-0 -p {patch}"));
        cluster.k_until(DESCRIBE, |text| text.contains(expected));
        cluster.k_until("-n disks get pvc data-db-0", |text| text.contains(capacity));
    }
    assert!(!cluster.k(DESCRIBE).contains("ControllerResizeError"));
}

/// Velero mounts the node's directory `pods`, and looks for `UID/volumes/*/PERSISTENT-VOLUME`.
fn assert_backup_programs_find(cluster: &Cluster, node: &str, volume: &str) {
    let uid = cluster.field("pod/db-0 -n disks", ".metadata.uid");
    let pods = cluster.host_dir(node).join("pods");
    let container = json!({
        "name": "main", "image": BUSYBOX, "command": ["sh", "-c", format!("cat /host_pods/{uid}/volumes/*/{volume}/starts")],
        "volumeMounts": [{"name": "pods", "mountPath": "/host_pods", "mountPropagation": "HostToContainer"}],
    });
    let volumes = json!([{"name": "pods", "hostPath": {"path": pods}}]);
    let spec =
        json!({"nodeName": node, "restartPolicy": "Never", "containers": [container], "volumes": volumes});
    cluster.k_create(
        "-n disks",
        &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "backup"}, "spec": spec}),
    );
    cluster.k_until("-n disks logs backup", |starts| starts == "db-0\ndb-0\n");
}
