//! Restrictions of containers that depend on the kernel. Each has a pod without it for comparison.

use serde_json::{Value, json};

use super::node::Node;
use super::pods::{IDLE, Pod, pod};

const PROFILE: &str = "cat /proc/self/attr/current";

fn with_context(name: &str, context: Value) -> Value {
    pod(name, IDLE).with("securityContext", context)
}

pub fn seccomp(node: &Node) {
    let rule = json!({"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"});
    let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]});
    node.machine
        .sh(&format!("cd /var/lib/trireme/agent; mkdir -p seccomp; echo '{profile}' >seccomp/own.json"));
    node.start(&[
        with_context("default", json!({"seccompProfile": {"type": "RuntimeDefault"}})),
        with_context("own", json!({"seccompProfile": {"type": "Localhost", "localhostProfile": "own.json"}})),
    ]);
    node.exec("client", "unshare -U true; mkdir /tmp/new");
    node.refuses("default", "unshare -U true", "Operation not permitted");
    assert_eq!(
        node.exec("default", "mkdir /tmp/new; grep Seccomp: /proc/1/status; wget -qO- web"),
        "Seccomp:\t2\nweb"
    );
    node.refuses("own", "mkdir /tmp/new", "Operation not permitted");
    node.exec("own", "unshare -U true");
}

pub fn apparmor(node: &Node) {
    node.machine.sh("echo 'profile own flags=(attach_disconnected) { file, signal, deny /tmp/denied w, }' | apparmor_parser");
    let admin = |name: &str, profile: Value| {
        with_context(name, json!({"capabilities": {"add": ["SYS_ADMIN"]}, "appArmorProfile": profile}))
    };
    node.start(&[
        admin("default", json!({"type": "RuntimeDefault"})),
        admin("unconfined", json!({"type": "Unconfined"})),
        admin("own", json!({"type": "Localhost", "localhostProfile": "own"})),
    ]);
    let both = node.exec("client", &format!("{PROFILE} /proc/1/attr/current"));
    assert_eq!(both, "trireme-default (enforce)\ntrireme-default (enforce)");
    node.machine.sh("aa-exec -p 'trireme-default//&unconfined' -- sh -c 'sleep 60 & kill -9 $!'");
    node.refuses("default", "mount -t tmpfs none /tmp", "ermission denied");
    assert_eq!(node.exec("unconfined", &format!("mount -t tmpfs none /tmp; {PROFILE}")), "unconfined");
    node.exec("own", "touch /tmp/allowed");
    node.refuses("own", "touch /tmp/denied", "Permission denied");

    node.create(&[admin("missing", json!({"type": "Localhost", "localhostProfile": "missing"}))]);
    node.k_until("get pod missing -o jsonpath={.status}", "is not loaded");
}

/// Only privileged containers read the machine's disk and see its cgroups.
pub fn devices_and_cgroups(node: &Node) {
    node.start(&[with_context("privileged", json!({"privileged": true}))]);
    let read_disk =
        "mknod /dev/root-disk b $(tr : ' ' </sys/block/vda/dev); head -c 512 /dev/root-disk | wc -c";
    assert_eq!(node.exec("privileged", read_disk), "512");
    node.refuses("client", &format!("set -o pipefail; {read_disk}"), "Operation not permitted");
    node.exec("client", "mknod /dev/own-zero c 1 5; head -c 1 /dev/own-zero");

    node.exec(
        "privileged",
        "grep ^0::/trireme/kubepods/ /proc/self/cgroup; test -d /sys/fs/cgroup/system.slice",
    );
    assert_eq!(node.exec("client", "cat /proc/self/cgroup; test ! -e /sys/fs/cgroup/system.slice"), "0::/");
    node.refuses("client", "echo max >/sys/fs/cgroup/memory.max", "Read-only file system");
}

/// Debian 12's kernel has no idmapped mounts of tmpfs, which a token needs.
pub fn user_namespaces(node: &Node) {
    let mapped = |name: &str| pod(name, IDLE).with_spec("hostUsers", json!(false));
    node.start(&[mapped("mapped").with_spec("automountServiceAccountToken", json!(false))]);
    let map = node.exec("mapped", "touch /new; cat /proc/self/uid_map");
    let numbers: Vec<&str> = map.split_whitespace().collect();
    assert!(matches!(numbers[..], ["0", first, "65536"] if first != "0"), "{map}");
    node.create(&[mapped("with-token")]);
    node.k_until("describe pod with-token", "Linux 6.3");
}
