//! Saved states, clones, and directories that were copied by hand.

use std::path::Path;
use std::process::Command;

use crate::cluster::images::{self, BUSYBOX};
use crate::cluster::support::local::{Cluster, free_port, program, text};
use crate::cluster::support::oci;

/// The pod records its starts, and is ready only afterwards. Its restart policy would let it fail after a reboot.
const APPLICATION: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: db}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: IMAGE
    command: [sh, -c, "echo start >> /data/log; echo > /tmp/ready; sleep 1000"]
    readinessProbe: {exec: {command: [cat, /tmp/ready]}, periodSeconds: 1, timeoutSeconds: 60}
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
"#;

pub fn reset_clone_and_copy() {
    let cluster = Cluster::up_with(&["--nodes=1"]);
    images::import(&cluster, &oci::busybox());
    cluster.k_until("get serviceaccount/default storageclass/local-path", |_| true);
    cluster.apply(&APPLICATION.replace("IMAGE", BUSYBOX));
    cluster.k("wait pod/db --for=condition=Ready --timeout=120s");
    succeed(local(&cluster).args(["save", "--data-dir=."]));

    cluster.k("create configmap later");
    let version = cluster.field("configmap/later", ".metadata.resourceVersion");
    std::fs::write(Path::new(&volume(&cluster)).join("log"), "broken").expect("the volume");
    cluster.k("delete pod db");
    succeed(local(&cluster).args(["reset", "--data-dir=."]));
    assert_eq!(starts(&cluster), 2);
    assert_eq!(cluster.field("pod/db", ".status.containerStatuses[0].restartCount"), "0");
    cluster.k_fails("get configmap later");
    let watch = format!("get --raw /api/v1/configmaps?watch=1&timeoutSeconds=5&resourceVersion={version}");
    let refusal = text(&cluster.try_k(&watch));
    assert!(refusal.contains("too old resource version"), "{refusal}");

    let clone = Cluster::absent();
    let port = format!("--port={}", free_port());
    succeed(local(&cluster).args(["clone", "--data-dir=.", &port, "--into"]).arg(clone.host_dir("")));
    assert_eq!((starts(&clone), starts(&cluster)), (3, 2));
    assert_ne!(clone.id(), cluster.id());
    clone.deletion_leaves_no_trace();

    // `cp` fails if a file vanishes, so the hosts come from the state. The records are those of the running processes.
    let copy = Cluster::absent();
    let script = r#"mkdir "$0" && cp -a *.json run members saved-states/default/*-* "$0""#;
    succeed(Command::new("sh").args(["-c", script]).arg(copy.host_dir("")).current_dir(cluster.host_dir("")));
    let output = copy.run_up();
    assert!(output.status.success(), "{}", text(&output));
    copy.k("wait pod/db --for=condition=Ready --timeout=120s");
    assert_ne!(volume(&copy), volume(&cluster));
    assert_eq!(starts(&copy), 2);
    copy.down_leaves_no_trace();
    assert_eq!(starts(&cluster), 2);
    cluster.down_leaves_no_trace();
}

fn local(cluster: &Cluster) -> Command {
    let mut command = program();
    command.arg("local").current_dir(cluster.host_dir("")).env("TRIREME_CACHE_DIR", cluster.scratch("pulls"));
    command
}

fn succeed(command: &mut Command) {
    let output = command.output().expect("the program runs");
    assert!(output.status.success(), "{command:?}: {}", text(&output));
}

fn volume(cluster: &Cluster) -> String {
    cluster.field("pv", ".items[0].spec.local.path")
}

fn starts(cluster: &Cluster) -> usize {
    cluster.k("exec db -- cat /data/log").lines().filter(|line| *line == "start").count()
}
