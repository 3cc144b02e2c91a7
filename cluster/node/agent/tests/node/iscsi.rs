//! iSCSI volumes: real file systems on loop devices, with a script in place of open-iscsi.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::support::disk::{Disk, WAIT, delete, waits};
use crate::support::{Node, eventually, shell};

const IQN: &str = "iqn.2026-01.test:disks";
const IN_USE: &str = "kubernetes.io/iscsi/127.0.0.1:3260:iqn.2026-01.test:disks:1";

/// Target at 127.0.0.1 with a blank logical unit 1.
struct Target {
    root: tempfile::TempDir,
    disk: Disk,
}

impl Target {
    fn new() -> Target {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let disk = Disk::blank();
        for dir in ["bin", "targets/127.0.0.1"] {
            fs::create_dir_all(path(dir)).unwrap();
        }
        fs::write(path("targets/127.0.0.1/1"), disk.device.file_name().unwrap().as_encoded_bytes()).unwrap();
        std::os::unix::fs::symlink("/dev", path("dev")).unwrap();
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/node/support/iscsiadm.sh");
        std::os::unix::fs::symlink(script, path("bin/iscsiadm")).unwrap();
        Target { root, disk }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    async fn start_node(&self, name: &str) -> Node {
        let search_path = format!("{}:{}", self.path("bin").display(), std::env::var("PATH").unwrap());
        let host = agent::IscsiHost { root: self.path(""), search_path: Some(search_path.into()) };
        Node::start_tuned(name, None, move |cfg| cfg.iscsi = host.clone()).await
    }

    /// Returns the number of calls of `iscsiadm` that contain `text`.
    fn calls(&self, text: &str) -> usize {
        fs::read_to_string(self.path("calls"))
            .unwrap_or_default()
            .lines()
            .filter(|call| call.contains(text))
            .count()
    }

    fn has_session(&self) -> bool {
        self.path("sys/class/iscsi_host/host1").exists()
    }
}

/// Returns a pod with the logical unit at `/v`. `source` has more fields of the volume.
fn user(script: &str, mut source: Value) -> Value {
    (source["targetPortal"], source["iqn"], source["lun"]) = (json!("127.0.0.1"), json!(IQN), json!(1));
    let mut main = shell("a", script);
    main["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    json!({"containers": [main], "volumes": [{"name": "v", "iscsi": source}], "terminationGracePeriodSeconds": 0,
        "securityContext": {"runAsUser": 1000, "fsGroup": 2000}})
}

async fn reports_in_use(node: &Node, names: Value) {
    node.api.wait("/api/v1/nodes/n1", |n| n.is_some_and(|n| n["status"]["volumesInUse"] == names)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_share_a_disk_until_the_last_one_logs_out() {
    let target = Target::new();
    let mut node = target.start_node("iscsi").await;
    fs::write(target.path("password"), "open sesame").unwrap();
    let secret = |password: &str| {
        let data = json!({"node.session.auth.username": "dQ==", "node.session.auth.password": password,
            "discovery.sendtargets.auth.username": "dQ==", "discovery.sendtargets.auth.password": "b3BlbiBzZXNhbWU="});
        node.api
            .put("/api/v1/namespaces/ns/secrets/chap", json!({"metadata": {"name": "chap"}, "data": data}));
    };
    secret("d3Jvbmc=");
    // The other portal does not respond.
    let mut source = json!({"chapAuthDiscovery": true, "chapAuthSession": true, "secretRef": {"name": "chap"},
        "portals": ["127.0.0.0"], "initiatorName": "iqn.2026-01.test:pod"});
    let writer = node.bind("writer", user(WAIT, source.clone()));
    waits(&node, &writer, "authorization failure").await;
    secret("b3BlbiBzZXNhbWU=");
    assert_eq!(
        node.exec(&node.ready(&writer).await, "echo kept > /v/file; stat -c %g /v/file").await,
        "2000\n"
    );
    reports_in_use(&node, json!([IN_USE])).await;
    assert_eq!(fs::read_to_string(target.path("sys/class/scsi_host/host1/scan")).unwrap(), "0 0 1");
    assert!(target.calls("-n iface.initiatorname -v iqn.2026-01.test:pod") > 0);
    let calls = target.calls("");

    source["readOnly"] = json!(true);
    let reader = node.bind("reader", user(WAIT, source.clone()));
    let read = "cat /v/file; touch /v/other";
    let expected = "kept\ntouch: /v/other: Read-only file system\n";
    assert_eq!(node.exec(&node.ready(&reader).await, read).await, expected);
    let other = node.bind("other", user(WAIT, json!({})));
    waits(&node, &other, "uses the volume with other portals").await;
    delete(&node, &other).await;
    node.restart().await;
    delete(&node, &writer).await;
    assert_eq!(node.exec(&node.ready(&reader).await, read).await, expected);
    assert_eq!((target.calls(""), target.has_session()), (calls, true));

    delete(&node, &reader).await;
    assert_eq!((target.has_session(), target.disk.is_mounted()), (false, false));
    let records = fs::read_dir(target.path("records")).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(records.filter(|name| !name.to_string_lossy().starts_with("discoverydb")).count(), 0);
    reports_in_use(&node, Value::Null).await;
    let later = node.bind("later", user(WAIT, source));
    assert_eq!(node.exec(&node.ready(&later).await, read).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_waits_for_other_nodes_and_is_mounted_again_after_a_reboot() {
    let target = Target::new();
    let mut node = target.start_node("iscsi-nodes").await;
    let other_node = |taints: Value| {
        let object = json!({"metadata": {"name": "n2"}, "spec": {"taints": taints}, "status": {"volumesInUse": [IN_USE]}});
        node.api.put("/api/v1/nodes/n2", object);
    };
    other_node(json!([]));
    let path = node.bind("p", user(&format!("echo start >> /v/file; {WAIT}"), json!({})));
    waits(&node, &path, "the volume is in use on node n2").await;
    assert_eq!(target.calls(""), 0);
    other_node(json!([{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}]));
    node.ready(&path).await;
    let file = node.dir.join("agent/pods/uid-p/volumes/kubernetes.io~iscsi/v/file");
    let has = |text: &str| fs::read_to_string(&file).is_ok_and(|found| found == text);
    eventually("the first start is recorded", || has("start\n")).await;

    fs::remove_dir_all(target.path("sys")).unwrap();
    node.reboot().await;
    eventually("the second start is recorded", || has("start\nstart\n")).await;
    assert!(target.calls("--login") > 1);

    // The pod stays while its file system is mounted anywhere.
    let held = fs::File::open(&file).unwrap();
    node.delete(&path);
    let is_busy = |event: &Value| event["reason"] == "FailedKillPod";
    eventually("the removal fails", || node.api.list("/api/v1/events").iter().any(is_busy)).await;
    assert!(target.has_session() && node.api.get(&path).is_some());
    drop(held);
    node.api.wait(&path, |pod| pod.is_none()).await;
    assert!(!target.has_session());
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_data_is_not_formatted_and_sessions_of_other_devices_remain() {
    let target = Target::new();
    let mut node = target.start_node("iscsi-data").await;
    let disk = fs::File::options().write(true).open(&target.disk.device).unwrap();
    disk.write_all_at(b"precious", 0).and_then(|()| disk.sync_all()).unwrap();
    let path = node.bind("mounts", user(WAIT, json!({})));
    waits(&node, &path, "it contains data of an unknown format").await;
    delete(&node, &path).await;
    assert!(!target.has_session());

    fs::write(target.path("targets/127.0.0.1/2"), "sdz").unwrap();
    // Only the resolver turns this into 127.0.0.1. Unlike `localhost`, it needs no /etc/hosts.
    let volume = json!({"iscsi": {"targetPortal": "127.1", "iqn": IQN, "lun": 1}, "volumeMode": "Block",
        "accessModes": ["ReadWriteOnce"], "claimRef": {"namespace": "ns", "name": "c", "uid": "c-uid"}});
    node.api.put("/api/v1/persistentvolumes/v", json!({"metadata": {"name": "v"}, "spec": volume}));
    let metadata =
        json!({"name": "c", "uid": "c-uid", "annotations": {"pv.kubernetes.io/bind-completed": "yes"}});
    let claim = json!({"metadata": metadata, "spec": {"volumeName": "v"}, "status": {"phase": "Bound"}});
    node.api.put("/api/v1/namespaces/ns/persistentvolumeclaims/c", claim);
    let mut main = shell("a", WAIT);
    main["volumeDevices"] = json!([{"name": "v", "devicePath": "/dev/own"}]);
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
    let path = node.bind("raw", json!({"containers": [main], "volumes": volumes}));
    assert_eq!(node.exec(&node.ready(&path).await, "busybox head -c 8 /dev/own").await, "precious");
    // A new agent that does not find the device leaves the session of the running pod alone.
    let sys = target.path("sys");
    let hidden = target.path("hidden");
    let calls = target.calls("");
    fs::rename(&sys, &hidden).unwrap();
    node.restart().await;
    let pod = node.ready(&path).await;
    node.kill(&pod);
    let is_restarted = |pod: &Value| pod["status"]["containerStatuses"][0]["restartCount"] == 1;
    node.api.wait(&path, |pod| pod.is_some_and(is_restarted)).await;
    assert_eq!(target.calls(""), calls);
    fs::rename(&hidden, &sys).unwrap();
    delete(&node, &path).await;
    let units = target.path("sys/class/iscsi_host/host1/device/session1/target1:0:0");
    assert_eq!(["1:0:0:1", "1:0:0:2"].map(|unit| units.join(unit).join("delete").exists()), [true, false]);
}
