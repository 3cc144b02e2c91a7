//! Volumes of the kernel's NFS server, which runs on the machine itself.

use serde_json::{Value, json};

use super::node::Node;
use super::pods::{IDLE, Pod, pod, with_persistent_volume};
use super::qemu::ADDRESS;

/// Starts the server. It does not start at a boot.
pub const START_SERVER: &str = "
    mkdir -p /srv/nfs
    echo '/srv/nfs *(rw,no_root_squash,no_subtree_check)' >/etc/exports
    systemctl start nfs-server";

/// Returns the source of a volume.
pub fn export(server: &str) -> Value {
    json!({"nfs": {"server": server, "path": "/srv/nfs"}})
}

/// Pods share files with NFS 3 and 4, and the node reports the usage of a claim.
pub fn versions(node: &Node) {
    node.machine.sh(START_SERVER);
    let mut volume = export(ADDRESS);
    volume["mountOptions"] = json!(["nfsvers=3"]);
    node.start(&with_persistent_volume("three", volume));
    let mut four = pod("four", IDLE).with_volume("data", export(ADDRESS));
    four["spec"]["containers"][0]["volumeMounts"][0]["subPath"] = json!("part");
    let mut read_only = export(ADDRESS);
    read_only["nfs"]["readOnly"] = json!(true);
    node.start(&[four, pod("reader", IDLE).with_volume("data", read_only)]);

    node.exec("four", "grep ' /data nfs4 ' /proc/mounts; echo four >/data/file");
    node.exec("three", "grep ' /data nfs .*vers=3' /proc/mounts; echo three >>/data/part/file");
    assert_eq!(node.exec("reader", "cat /data/part/file"), "four\nthree");
    node.refuses("reader", "touch /data/other", "Read-only file system");
    node.report(
        "metrics",
        r#"kubelet_volume_stats_used_bytes{namespace="default",persistentvolumeclaim="three"}"#,
    );

    node.k("delete pods three four reader");
    node.machine.until("! grep /srv/nfs /proc/mounts");
    assert_eq!(node.machine.sh("cat /srv/nfs/part/file"), "four\nthree");
}

/// A server that does not respond delays only its own pods, and they continue when it is back.
pub fn hanging_server(node: &Node) {
    let hang = |address: &str| {
        node.machine.sh(&format!(
            "nft 'add table ip hang; add chain ip hang input {{ type filter hook input priority 0; }}
                  add rule ip hang input ip daddr {address} tcp dport 2049 drop'"
        ))
    };
    node.machine.sh(START_SERVER);
    node.machine.sh("ip address add 192.0.2.9/32 dev lo");
    hang("192.0.2.9");
    let waiting =
        ["a", "b", "c", "d", "e"].map(|name| pod(name, IDLE).with_volume("data", export("192.0.2.9")));
    node.create(&waiting);
    node.start(&[pod("writer", IDLE).with_volume("data", export(ADDRESS))]);
    let warning = node.event("a", "FailedMount");
    assert!(warning.contains("192.0.2.9 does not respond"), "{warning}");
    node.k("delete pods b c d e");

    hang(ADDRESS);
    node.exec("writer", "(echo late >/data/file; touch /tmp/written) >/dev/null 2>&1 &");
    node.restart_with("{}");
    node.start(&[pod("other", IDLE)]);
    node.report("stats/summary", r#""other""#);
    node.exec("writer", "test ! -e /tmp/written");

    node.machine.sh("nft delete table ip hang");
    assert_eq!(node.exec_until("a", "grep late /data/file"), "late");
    node.k("delete pods a writer");
    node.machine.until("! grep /srv/nfs /proc/mounts");
}
