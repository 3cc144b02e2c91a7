//! A node whose file system is frozen. It has its own cluster, because the node needs its own disk.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;
use test_support::{debian, wait};

use crate::cluster::images::{self, BUSYBOX};
use crate::cluster::local::{Cluster, text};
use crate::cluster::why::why;

const READY: &str = r#".status.conditions[?(@.type=="Ready")]"#;

/// The node gets no new pods, only its healthy pod stays ready, and everything recovers with the disk.
pub fn run() {
    let cluster = Cluster::up_after(&["--servers=1", "--nodes=1"], mount_disk);
    let disk = Disk { cluster: &cluster, dir: cluster.host_dir("node-1") };
    images::import(&cluster, &crate::cluster::oci::busybox());
    let shared = cluster.scratch("shared");
    std::fs::create_dir(&shared).expect("a directory");
    for name in ["healthy", "fails", "dies"] {
        cluster.apply(&pod(name, &shared));
    }
    cluster.k("wait --for=condition=Ready pods --all --timeout=120s");
    let ready = |object: &str, field: &str| cluster.field(object, &format!("{READY}.{field}"));
    let ready_since = || ["pod/healthy", "node/node-1"].map(|object| ready(object, "lastTransitionTime"));
    let before = ready_since();

    succeed(&mut disk.fsfreeze("--freeze"));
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
    succeed(&mut disk.fsfreeze("--unfreeze"));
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

fn mount_disk(cluster: &Cluster) {
    let image = cluster.scratch("disk.img");
    let dir = cluster.host_dir("node-1");
    std::fs::File::create(&image).and_then(|file| file.set_len(4 << 30)).expect("a sparse file");
    std::fs::create_dir_all(&dir).expect("a directory");
    succeed(Command::new(debian::program("mkfs.ext4", "e2fsprogs")).arg("-q").arg(&image));
    succeed(Command::new("mount").args(["-o", "loop"]).arg(image).arg(dir));
}

fn succeed(command: &mut Command) {
    let output = command.output().expect("the program runs");
    assert!(output.status.success(), "{command:?}: {}", text(&output));
}

/// The node's disk. Dropping it stops the cluster and unmounts it.
struct Disk<'a> {
    cluster: &'a Cluster,
    dir: PathBuf,
}

impl Disk<'_> {
    fn fsfreeze(&self, action: &str) -> Command {
        // On any other directory, the command would freeze the machine's own file system.
        let mut command = Command::new("sh");
        command.args(["-c", r#"mountpoint "$1" && fsfreeze "$0" "$1""#, action]).arg(&self.dir);
        command
    }
}

impl Drop for Disk<'_> {
    fn drop(&mut self) {
        // It is still frozen only if the test has failed.
        let _ = self.fsfreeze("--unfreeze").output();
        self.cluster.trireme(&["down", "--grace-period=0"]);
        // The sandbox removes a mount that is left.
        let _ = Command::new("umount").arg("--lazy").arg(&self.dir).output();
    }
}
