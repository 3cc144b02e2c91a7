//! A volume of an iSCSI target, tgt, which runs on the machine itself.

use serde_json::{Value, json};

use super::node::Node;
use super::pods::{IDLE, Pod, pod, with_persistent_volume};
use super::qemu::ADDRESS;

const TARGET: &str = "iqn.2001-04.test.storage:disk";

/// Starts the target, which requires CHAP. It does not start at a boot.
pub fn start_target(node: &Node) {
    node.machine.sh(&format!(
        "truncate -s 32M /srv/iscsi
         printf '<target {TARGET}>\nbacking-store /srv/iscsi\nincominguser jane correct-horse\n</target>\n' >/etc/tgt/conf.d/disk.conf
         systemctl start tgt"
    ));
}

/// Starts the pod `iscsi`, which has the target's disk at `/data`.
pub fn start_pod(node: &Node) {
    let credentials =
        json!({"node.session.auth.username": "jane", "node.session.auth.password": "correct-horse"});
    node.create(&[json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "chap"}, "type": "kubernetes.io/iscsi-chap",
        "stringData": credentials,
    })]);
    let source: Value = json!({
        "targetPortal": ADDRESS, "iqn": TARGET, "lun": 1, "chapAuthSession": true, "secretRef": {"name": "chap"},
    });
    node.start(&with_persistent_volume("iscsi", json!({"iscsi": source})));
}

/// The blank disk is formatted once, keeps its files for the next pod, and is logged out without one.
pub fn run(node: &Node) {
    start_target(node);
    start_pod(node);
    node.exec("iscsi", "grep '^/dev/sd. /data ext4 ' /proc/mounts; echo kept >/data/file");
    node.k("delete pod iscsi");
    node.machine.until("test -z \"$(ls /sys/class/iscsi_session)\"");
    node.start(&[pod("next", IDLE).with_claim("iscsi")]);
    assert_eq!(node.exec("next", "cat /data/file"), "kept");
}
