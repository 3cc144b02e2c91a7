//! Shutdowns, boots and a power cut.

use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};
use test_support::wait;

use super::node::Node;
use super::pods::{IDLE, Pod, claim, pod, with_persistent_volume};
use super::qemu::ADDRESS;
use super::{iscsi, nfs};

/// Returns a pod that needs 8 s after SIGTERM, and then runs `last_command`.
fn slow_to_stop(last_command: &str) -> Value {
    pod(
        "slow",
        &format!(
            "trap 'sleep 8; {last_command}; exit' TERM; touch /tmp/started; while :; do sleep 1000 & wait; done"
        ),
    )
}

/// Containers get their grace period, and start again once, with their volumes and their AppArmor profile.
pub fn default_settings(node: &Node) {
    node.start(&[claim("data", "local-path"), slow_to_stop("echo stopped >>/data/log").with_claim("data")]);
    node.exec_until("slow", "test -e /tmp/started");
    node.machine.shut_down();
    node.machine.boot();
    node.wait_until_served();
    assert_eq!(node.exec_until("slow", "ls /data >/dev/null; cat /data/log || true"), "stopped");
    assert_eq!(node.exec("slow", "cat /proc/1/attr/current"), "trireme-default (enforce)");
    node.k_until("get pods -o jsonpath={..restartCount}", "1 1 1");
}

/// With `shutdownGracePeriod`, preStop hooks run, and the network works until the containers have ended.
pub fn grace_period(node: &Node) {
    node.restart_with("machine: {shutdownGracePeriod: 60s}");
    node.machine.until("systemd-inhibit --list | grep trireme");
    let report = r#"echo "<2>hook: $(cat /tmp/hook), API: $(nc -w 10 kubernetes 443 -e true && echo reached)" >/dev/kmsg"#;
    let hook = json!({"preStop": {"exec": {"command": ["sh", "-c", "echo ran >/tmp/hook"]}}});
    node.start(&[slow_to_stop(report)
        .with("lifecycle", hook)
        .with("securityContext", json!({"privileged": true}))]);
    node.exec_until("slow", "test -e /tmp/started");
    node.machine.shut_down();
    let console = node.machine.console();
    assert!(console.contains("hook: ran, API: reached"), "{console}");
}

/// Sets up a loop device at each boot, as a second disk.
const SECOND_DISK: &str = "
    truncate -s 32M /srv/disk
    printf '[Service]\nType=oneshot\nExecStart=losetup /dev/loop7 /srv/disk\n[Install]\nWantedBy=multi-user.target\n' \
        >/etc/systemd/system/second-disk.service
    systemctl enable --now second-disk";

/// After a power cut, no container starts without its volume while storage servers are missing.
pub fn late_servers(node: &Node) {
    node.machine.sh(SECOND_DISK);
    node.machine.sh(nfs::START_SERVER);
    iscsi::start_target(node);
    iscsi::start_pod(node);
    node.start(&with_persistent_volume("nfs", nfs::export(ADDRESS)));
    node.start(&with_persistent_volume("disk", json!({"local": {"path": "/dev/loop7"}})));
    for pod in ["iscsi", "nfs", "disk"] {
        node.exec(pod, &format!("echo {pod} >/data/file; sync /data/file /data"));
    }
    node.k("delete events --all");
    node.machine.sh("sync");
    node.machine.cut_power();
    node.machine.boot();

    assert_eq!(node.exec_until("disk", "cat /data/file || true"), "disk");
    for pod in ["iscsi", "nfs"] {
        node.event(pod, "FailedMount");
        assert!(node.try_exec(pod, "true").is_err(), "{pod} runs without its volume");
    }
    node.machine.sh("systemctl start nfs-server tgt");
    for pod in ["iscsi", "nfs"] {
        assert_eq!(node.exec_until(pod, "cat /data/file || true"), pod);
    }
}

/// Acknowledged writes, an imported image and the synced files of pods survive.
pub fn power_cut(node: &Node) {
    node.start(&[claim("data", "local-path"), pod("database", IDLE).with_claim("data")]);
    let acknowledged = AtomicUsize::new(0);
    let count = || acknowledged.load(Ordering::SeqCst);
    std::thread::scope(|scope| {
        // Also ends the writer after a failure.
        let _cut = CutPower(node);
        scope.spawn(|| {
            while node.try_k(&format!("create configmap write-{}", count())).is_ok() {
                acknowledged.fetch_add(1, Ordering::SeqCst);
            }
        });
        wait::until_emulated("20 writes are acknowledged", || count() >= 20);
        node.exec("database", "echo synced >/data/file; sync /data/file /data");
        node.machine.sh("sh busybox.sh 2; echo lost >unsynced");
    });
    node.machine.boot();
    node.machine.sh("test ! -s unsynced");

    node.wait_until_served();
    let stored = node.k("get configmaps -o name");
    for name in (0..count()).map(|number| format!("configmap/write-{number}")) {
        assert!(stored.lines().any(|line| line == name), "{name} is lost:\n{stored}");
    }
    assert_eq!(node.exec_until("database", "cat /data/file || true"), "synced");
    let (log, _) = node.complete(pod("new", "cat /tag").with("image", json!("localhost/busybox:2")));
    assert_eq!(log, "2");
}

/// Cuts the power when it is dropped.
struct CutPower<'n>(&'n Node);

impl Drop for CutPower<'_> {
    fn drop(&mut self) {
        self.0.machine.cut_power();
    }
}
