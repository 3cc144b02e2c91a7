//! The cluster of a user without root, subordinate IDs or a cgroup. The test itself is root, and changes the user.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use rustix::process::Signal;
use test_support::termination::terminate;
use test_support::wait;

use crate::cluster::images::BUSYBOX;
use crate::cluster::support::local::{Cluster, program, text};
use crate::cluster::support::oci;

const APPLICATION: &str = r#"
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 8080}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: web}
spec:
  serviceName: web
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: main
        image: IMAGE
        command: [sh, -c, "echo > /node/file && echo started >> /data/starts; exec busybox httpd -f -p 8080 -h /data"]
        volumeMounts: [{name: data, mountPath: /data}, {name: node, mountPath: /node}]
      volumes: [{name: node, hostPath: {path: /var/lib/web}}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
"#;
const CALL: &str =
    "exec web-0 -- busybox timeout 2 busybox wget -qO- http://web.default.svc.cluster.local:8080/starts";

pub fn all() {
    // This user has no account, and no processes outside of this test.
    let user = 1_900_000_000 + std::process::id();
    let cluster = Cluster::up_as(user, &["--registry"]);
    oci::busybox().write_archive(&cluster.scratch("image.tar"), BUSYBOX);
    std::os::unix::fs::chown(cluster.scratch("image.tar"), Some(user), None).expect("the test is root");
    test_support::run(&mut cluster.command(&["image", "import", "image.tar"]));
    cluster.apply(&APPLICATION.replace("IMAGE", BUSYBOX));
    cluster.k_until(CALL, |shown| shown == "started\n");
    refusals(&cluster);
    only_the_user_and_root_reach_the_registry(&cluster, user);

    let holder = holder_of(user);
    let namespace = |pid: i32| fs::read_link(format!("/proc/{pid}/ns/mnt")).expect("a process");
    let before = namespace(holder);
    terminate(holder, Signal::KILL).expect("the holder runs");
    cluster.kill("node-1");
    cluster.kill("node-2");
    let output = cluster.run_up();
    assert!(output.status.success() && text(&output).contains("not enforced"), "{}", text(&output));
    assert_eq!(namespace(holder_of(user)), before);
    assert_eq!(namespace(cluster.pid("node-1")), before);
    // A restart of the container would have added a line.
    cluster.k_until(CALL, |shown| shown == "started\n");

    // Only its user namespace shows that this process belongs to the cluster.
    let stray = cluster
        .on("node-1", &["env", "-u", "TRIREME_NODE", "setsid", "sh", "-c", "sleep 600 >/dev/null 2>&1 &"]);
    assert!(stray.status.success(), "{}", text(&stray));
    cluster.down_leaves_no_trace();
    wait::until("the user has no process", || wait::check(processes(user), Vec::is_empty));
}

fn refusals(cluster: &Cluster) {
    let connected = cluster.trireme(&["up", "--connect-host"]);
    let with_sudo = program()
        .args(["local", "down", "--data-dir"])
        .arg(cluster.scratch("cluster"))
        .output()
        .expect("it runs");
    for (output, expected) in [(connected, "--connect-host needs root"), (with_sudo, "without sudo")] {
        assert!(!output.status.success() && text(&output).contains(expected), "{}", text(&output));
    }
}

fn only_the_user_and_root_reach_the_registry(cluster: &Cluster, user: u32) {
    let map = cluster.k("-n kube-public get configmap local-registry-hosting -o yaml");
    let host = map.split('"').find(|part| part.starts_with("localhost:")).expect("an address");
    let address = host.replace("localhost", "127.0.0.1");
    for (client, expected) in [(0, 200), (user, 200), (user + 1, 403)] {
        let request = || {
            let id = rustix::process::Uid::from_raw(client);
            rustix::thread::set_thread_res_uid(id, id, id).expect("the test is root");
            oci::http(&address, "GET", "/v2/", "text/plain", &[]).0
        };
        assert_eq!(
            std::thread::scope(|scope| scope.spawn(request).join()).expect("no panic"),
            expected,
            "{client}"
        );
    }
}

fn holder_of(user: u32) -> i32 {
    let found = processes(user).into_iter().find(|(_, arguments)| arguments.contains("hold-namespaces"));
    found.expect("a holder").0
}

/// Returns the IDs and command lines of a user's processes.
pub fn processes(user: u32) -> Vec<(i32, String)> {
    let describe = |dir: PathBuf| {
        dir.metadata().ok().filter(|found| found.uid() == user)?;
        Some((dir.file_name()?.to_str()?.parse::<i32>().ok()?, fs::read_to_string(dir.join("cmdline")).ok()?))
    };
    fs::read_dir("/proc").expect("/proc").flatten().map(|entry| entry.path()).filter_map(describe).collect()
}
