//! `trireme history` and `trireme undo`, with the examples of docs/workloads/undo.md.

use std::path::Path;
use std::process::Command;

use crate::cluster::images::BUSYBOX;
use crate::cluster::support::local::{Cluster, program, text};
use crate::cluster::support::{examples, tools};

const SHOP: &str = r#"
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {team: sales}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: default, namespace: shop}
imagePullSecrets: [{name: registry}]
---
apiVersion: v1
kind: Secret
metadata: {name: db, namespace: shop}
stringData: {password: swordfish}
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: shop}
spec: {selector: {app: db}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: main, image: IMAGE, command: [sleep, "1000"]}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: migration, namespace: shop}
spec:
  template:
    spec: {restartPolicy: Never, containers: [{name: main, image: IMAGE, command: ["true"]}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: shop}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: IMAGE
        command: [sh, -c, "echo $PASSWORD >> /data/rows; sleep 1000"]
        env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: db, key: password}}}]
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
"#;

/// Runs `trireme`. Returns whether it succeeded, and its output.
fn trireme(cluster: &Cluster, line: &str) -> (bool, String) {
    let output =
        program().args(line.split(' ')).env("KUBECONFIG", cluster.kubeconfig()).output().expect("it runs");
    (output.status.success(), text(&output))
}

/// Runs the shell example with this position in the page, and returns its output.
fn run_example(cluster: &Cluster, position: usize) -> String {
    let script = format!(
        "kubectl() {{ \"$0\" \"$@\"; }}; trireme() {{ \"$TRIREME\" \"$@\"; }}\n{}",
        examples::block("workloads/undo", "sh", position)
    );
    let mut shell = Command::new("sh");
    shell.args(["-ec", &script]).arg(tools::kubectl()).env("TRIREME", program().get_program());
    let output = shell.env("KUBECONFIG", cluster.kubeconfig()).env("HOME", cluster.scratch("home")).output();
    let output = output.expect("sh runs");
    assert!(output.status.success(), "{}", text(&output));
    text(&output)
}

pub fn changes(cluster: &Cluster) {
    let shown = run_example(cluster, 0);
    for part in [
        "updated by",
        "Undo the change of configmaps/shop in the namespace default by kubernetes-admin at ",
        "(kubectl-patch)",
        "-  colour: green\n+  colour: red",
        "-  colour: red\n+  colour: green",
    ] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    assert_eq!(cluster.field("configmap/shop", ".data.colour"), "green");
    for (line, problem) in [
        ("undo cm/shop", "--yes skips the question"),
        ("undo cm/shop --revision 1 --yes", "no revision 1"),
        ("undo cm/missing --yes", "does not exist"),
        ("undo shop", "KIND/NAME"),
        ("history cabbage/shop", "unknown kind"),
    ] {
        let (succeeded, shown) = trireme(cluster, line);
        assert!(!succeeded && shown.contains(problem), "{line}: {shown}");
    }
    assert_eq!(cluster.field("configmap/shop", ".data.colour"), "green");
    cluster.k("delete configmap shop");
}

/// Waits until the database has a row for each of its starts.
fn await_rows(cluster: &Cluster, starts: usize) {
    cluster.k_until("-n shop exec db-0 -- cat /data/rows", |rows| rows == "swordfish\n".repeat(starts));
}

pub fn deletions(cluster: &Cluster) {
    cluster.k_with_input("apply --server-side --force-conflicts -f -", &SHOP.replace("IMAGE", BUSYBOX));
    cluster.k("-n shop rollout status deploy/web --timeout=120s");
    cluster.k("-n shop set env deploy/web VERSION=2");
    cluster.k("-n shop rollout status deploy/web --timeout=120s");
    cluster.k("-n shop wait --for=condition=complete job/migration --timeout=120s");
    await_rows(cluster, 1);
    let backup = save_backup(cluster);
    cluster.k("-n shop delete job migration");
    let addresses =
        || ["db", "web"].map(|name| cluster.field(&format!("-n shop service/{name}"), ".spec.clusterIP"));
    let before = addresses();
    let port = cluster.field("-n shop service/web", ".spec.ports[0].nodePort");

    let shown = run_example(cluster, 1);
    assert!(shown.contains("namespaces/shop") && !shown.contains("migration"), "{shown}");
    await_rows(cluster, 2);
    assert_eq!(
        (addresses(), &port),
        (before.clone(), &cluster.field("-n shop service/web", ".spec.ports[0].nodePort"))
    );
    assert_eq!(cluster.field("namespace/shop", ".metadata.labels.team"), "sales");
    assert_eq!(cluster.field("-n shop serviceaccount/default", ".imagePullSecrets[0].name"), "registry");
    let owners = cluster.field("-n shop replicasets", ".items[*].metadata.ownerReferences[0].uid");
    assert_eq!(owners, [cluster.field("-n shop deploy/web", ".metadata.uid").as_str(); 2].join(" "));
    let managers = cluster.field("-n shop statefulset/db", ".metadata.managedFields[*].manager");
    assert!(managers.contains("kubectl") && !managers.contains("trireme-"), "{managers}");

    // The claim goes with its owner, and comes back with it.
    cluster.k("-n shop delete statefulset db");
    cluster.k_until("-n shop get pvc -o name", |left| !left.contains("data-db-0"));
    let (succeeded, shown) = trireme(cluster, "undo sts/db -n shop --yes");
    assert!(succeeded, "{shown}");
    await_rows(cluster, 3);

    cluster.k("delete namespace shop --timeout=120s");
    cluster.k(&format!("create service clusterip squatter --tcp=80 --clusterip={}", before[0]));
    let (succeeded, shown) =
        trireme(cluster, &format!("undo ns/shop --from-backup {} --yes", backup.display()));
    assert!(succeeded && shown.contains("Skipped:") && shown.contains("jobs.batch/migration"), "{shown}");
    assert!(shown.contains(&format!("cluster IP {} is no longer free", before[0])), "{shown}");
    await_rows(cluster, 4);
    assert_eq!(addresses()[1], before[1]);
    cluster.k("delete service squatter");
    cluster.k("delete namespace shop --wait=false");
}

/// Makes a backup, and returns its path.
fn save_backup(cluster: &Cluster) -> std::path::PathBuf {
    let (succeeded, shown) = trireme(cluster, "admin snapshot save");
    assert!(succeeded, "{shown}");
    let (_, listed) = trireme(cluster, "admin snapshot list -o json");
    let listed: serde_json::Value = serde_json::from_str(&listed).expect("JSON");
    let names = listed.as_array().expect("a list").iter().filter_map(|backup| backup["name"].as_str());
    let name =
        Path::new("backups").join(names.filter(|name| shown.contains(name)).max().expect("the new backup"));
    let mut paths = (1..=3).map(|n| cluster.host_dir(&format!("server-{n}")).join(&name));
    paths.find(|path| path.exists()).expect("a server has it")
}
