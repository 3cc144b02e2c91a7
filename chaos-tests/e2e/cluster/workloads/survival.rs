//! `kill -9` of a pod's shim: the pod restarts, and its old network interface is removed.

use std::path::PathBuf;

use crate::cluster::images::BUSYBOX;
use crate::cluster::support::local::{Cluster, text};

const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: held, namespace: box}
spec:
  nodeName: node-1
  terminationGracePeriodSeconds: 1
  containers:
  - {name: main, image: IMAGE, command: [sh, -c, "sleep 100000"]}
"#;

pub fn shim(cluster: &Cluster) {
    let idle = links(cluster);
    cluster.apply(&POD.replace("IMAGE", BUSYBOX));
    cluster.k("-n box wait --for=condition=Ready pod/held --timeout=120s");
    assert_eq!(links(cluster), idle + 1, "a pod has one network interface");
    let uid = cluster.field("pod/held -n box", ".metadata.uid");
    let pid = rustix::process::Pid::from_raw(shim_pid(&uid)).expect("a pid");
    rustix::process::kill_process(pid, rustix::process::Signal::KILL).expect("the shim runs");
    cluster.k_until("-n box get pod held --no-headers", |shown| {
        let words: Vec<&str> = shown.split_whitespace().collect();
        words.get(1..4) == Some(&["1/1", "Running", "1"])
    });
    assert_eq!(links(cluster), idle + 1, "the old network interface is removed");
    cluster.k("-n box delete pod held --wait=true --timeout=120s");
    cluster.k_until("get --raw /healthz", |_| links(cluster) == idle);
}

/// Number of network interfaces of the first node.
fn links(cluster: &Cluster) -> usize {
    let shown = text(&cluster.on("node-1", &["cat", "/proc/net/dev"]));
    shown.lines().filter(|line| line.contains(": ")).count()
}

/// Process id of a pod's shim: its working directory is that of the pod's sandbox.
fn shim_pid(uid: &str) -> i32 {
    let wanted: PathBuf = ["sandboxes", uid].iter().collect();
    let processes = std::fs::read_dir("/proc").expect("/proc").flatten();
    let holds = |path: &PathBuf| std::fs::read_link(path.join("cwd")).is_ok_and(|cwd| cwd.ends_with(&wanted));
    let found = processes.map(|entry| entry.path()).find(holds).expect("the pod has a shim");
    found.file_name().and_then(|name| name.to_str()?.parse().ok()).expect("a number")
}
