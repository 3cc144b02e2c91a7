//! Persistent volumes.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};

use serde_json::{Value, json};

use crate::serving::ask;
use crate::support::disk::{Disk, WAIT, delete, waits};
use crate::support::{Node, eventually, shell};

/// Creates the claim `ns/c`, bound to the local volume at `path`.
pub fn claim(node: &Node, path: &std::path::Path, mode: &str) {
    claim_volume(node, json!({"local": {"path": path}, "volumeMode": mode}));
}

fn claim_volume(node: &Node, mut spec: Value) {
    spec["claimRef"] =
        json!({"kind": "PersistentVolumeClaim", "namespace": "ns", "name": "c", "uid": "c-uid"});
    node.api.put(
        "/api/v1/persistentvolumes/v",
        json!({"kind": "PersistentVolume", "apiVersion": "v1", "metadata": {"name": "v"},
            "spec": spec}),
    );
    node.api.put(
        "/api/v1/namespaces/ns/persistentvolumeclaims/c",
        json!({"kind": "PersistentVolumeClaim", "apiVersion": "v1", "status": {"phase": "Bound"},
            "metadata": {"name": "c", "uid": "c-uid", "annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
            "spec": {"volumeName": "v"}}),
    );
}

pub fn user(script: &str, read_only: bool) -> Value {
    let mut main = shell("a", script);
    main["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    json!({"containers": [main], "securityContext": {"fsGroup": 4242}, "restartPolicy": "Never",
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c", "readOnly": read_only}}]})
}

#[tokio::test(flavor = "multi_thread")]
async fn claimed_volumes_keep_their_files() {
    let node = Node::start("claims").await;
    let dir = node.dir.join("disk");
    claim(&node, &dir, "Filesystem");
    let path = node.bind("early", user("echo kept > /v/file", false));
    let is_expected = |event: &Value| {
        event["message"].as_str().is_some_and(|m| m.contains("disk: No such file or directory"))
    };
    eventually("an event for the missing directory", || {
        node.api.list("/api/v1/events").iter().any(is_expected)
    })
    .await;
    assert!(!dir.exists(), "an empty directory must not replace lost data");
    fs::create_dir(&dir).unwrap();
    node.api.wait(&path, |p| crate::support::phase(p) == "Succeeded").await;
    let file = fs::metadata(dir.join("file")).unwrap();
    let group = if runtime::rootless::has_one_user() { 0 } else { 4242 };
    assert_eq!((file.gid(), fs::read_to_string(dir.join("file")).unwrap().as_str()), (group, "kept\n"));
    node.delete(&path);
    node.api.wait(&path, |p| p.is_none()).await;

    let path = node.bind("late", user("cat /v/file && ! touch /v/other", true));
    node.api.wait(&path, |p| crate::support::phase(p) == "Succeeded").await;
    assert!(!dir.join("other").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn mapped_paths_lead_to_the_host_and_keep_their_owners() {
    let host = tempfile::tempdir().unwrap();
    let at = |name: &str| host.path().join(name);
    ["rw", "ro"].iter().for_each(|name| fs::create_dir(at(name)).unwrap());
    fs::write(at("file"), "x").unwrap();
    let map =
        ["rw", "ro:ro", "file"].map(|to| format!("/mapped/{}={}", to.replace(":ro", ""), at(to).display()));
    let map = agent::HostPathMap::parse(&map).unwrap();
    let node = Node::start_tuned("mapped", None, move |cfg| cfg.host_path_map = map.clone()).await;
    let owner = || fs::metadata(at("rw")).map(|dir| (dir.gid(), dir.mode())).unwrap();
    let before = owner();
    claim(&node, "/mapped/rw".as_ref(), "Filesystem");
    let mut pod = user("cp /file /v/claimed && cp /file /new/copy && ! touch /ro/file", false);
    for (name, path) in [("new", "/mapped/rw/new"), ("ro", "/mapped/ro"), ("file", "/mapped/file")] {
        pod["volumes"].as_array_mut().unwrap().push(json!({"name": name, "hostPath": {"path": path}}));
        let mounts = pod["containers"][0]["volumeMounts"].as_array_mut().unwrap();
        mounts.push(json!({"name": name, "mountPath": format!("/{name}")}));
    }
    node.api.wait(&node.bind("writer", pod.clone()), |p| crate::support::phase(p) == "Succeeded").await;
    assert!(at("rw/claimed").exists() && at("rw/new/copy").exists());
    assert_eq!(owner(), before);

    let mut sub_path = pod.clone();
    sub_path["containers"][0]["volumeMounts"][2]["subPath"] = "absent".into();
    pod["volumes"][2]["hostPath"]["path"] = "/mapped/ro/absent".into();
    for (name, pod, expected) in
        [("a", pod, "is mounted read-only"), ("b", sub_path, "in the read-only directory")]
    {
        node.bind(name, pod);
        let is_expected =
            |event: &Value| event["message"].as_str().is_some_and(|text| text.contains(expected));
        eventually(expected, || node.api.list("/api/v1/events").iter().any(is_expected)).await;
    }
    assert_eq!(fs::read_dir(at("ro")).unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn volumes_and_logs_are_not_readable_for_users_of_the_machine() {
    use std::os::unix::fs::PermissionsExt;
    let mut node = Node::start("closed").await;
    let secret =
        json!({"kind": "Secret", "apiVersion": "v1", "metadata": {"name": "s"}, "data": {"k": "b25l"}});
    node.api.put("/api/v1/namespaces/ns/secrets/s", secret);
    let mut main = shell("a", "sleep 1000");
    main["volumeMounts"] = json!([{"name": "s", "mountPath": "/s"}, {"name": "e", "mountPath": "/e"}]);
    let volumes = json!([{"name": "s", "secret": {"secretName": "s"}}, {"name": "e", "emptyDir": {}}]);
    let user = json!({"runAsUser": 1000});
    let path = node.bind("p", json!({"containers": [main], "volumes": volumes, "securityContext": user}));
    let pod = node.ready(&path).await;
    assert_eq!(node.exec(&pod, "cat /s/k; echo x > /e/f; cat /e/f /etc/hostname").await, "onex\np\n");
    let dirs = ["agent/pods", "agent/memory", "agent/local-volumes", "logs"].map(|dir| node.dir.join(dir));
    let are_private =
        || dirs.iter().all(|dir| fs::metadata(dir).unwrap().permissions().mode() & 0o7777 == 0o750);
    assert!(are_private());
    // Permissions as set by earlier releases.
    dirs.iter().for_each(|dir| fs::set_permissions(dir, fs::Permissions::from_mode(0o755)).unwrap());
    node.restart().await;
    eventually("permissions corrected by the restarted agent", are_private).await;
    assert_eq!(node.exec(&pod, "cat /s/k").await, "one");
}

#[tokio::test(flavor = "multi_thread")]
async fn local_volumes_are_not_removed_while_in_use() {
    let node = Node::start("local").await;
    const PATH: &str = "/localVolumes/pvc-1-x";
    let (status, created) = ask(&node, "PUT", PATH, true).await;
    let created: Value = serde_json::from_str(&created).unwrap();
    let dir = std::path::PathBuf::from(created["path"].as_str().unwrap());
    assert!(status == 200 && dir.is_dir());
    claim(&node, &dir, "Filesystem");
    let path = node.bind("user", user("echo kept > /v/file; sleep 1000", false));
    node.ready(&path).await;
    let (status, why) = ask(&node, "DELETE", PATH, true).await;
    assert!(status == 409 && why.contains("is in use by the pod"), "{status} {why}");
    let series = r#"kubelet_volume_stats_capacity_bytes{namespace="ns",persistentvolumeclaim="c"}"#;
    crate::serving::get_with(&node, "/metrics", series).await;
    let (_, summary) = ask(&node, "GET", "/stats/summary", true).await;
    let summary: Value = serde_json::from_str(&summary).unwrap();
    let volume = &summary["pods"][0]["volume"][0];
    assert_eq!(volume["pvcRef"], json!({"name": "c", "namespace": "ns"}), "{summary}");
    assert!(volume["capacityBytes"].as_u64() > Some(0), "{volume}");
    // The pod's object can be removed before its containers.
    node.delete(&path);
    node.api.wait(&path, |p| p.is_none()).await;
    assert!(dir.join("file").exists());
    assert_eq!(ask(&node, "DELETE", PATH, true).await.0, 200);
    assert!(!dir.exists());
}

/// Creates a volume with a file of `mib` MiB, and deletes it so that its data is kept. Returns the path of the file.
async fn keep_volume(node: &Node, name: &str, mib: usize) -> std::path::PathBuf {
    assert_eq!(ask(node, "PUT", &format!("/localVolumes/{name}"), true).await.0, 200);
    let file = node.dir.join(format!("agent/local-volumes/{name}/rows"));
    fs::write(&file, vec![1; mib << 20]).unwrap();
    assert_eq!(ask(node, "DELETE", &format!("/localVolumes/{name}?keep=true"), true).await.0, 200);
    assert!(!file.exists());
    file
}

async fn restore(node: &Node, name: &str) -> Value {
    let (status, answer) = ask(node, "PUT", &format!("/localVolumes/{name}/restore"), true).await;
    assert_eq!(status, 200, "{answer}");
    serde_json::from_str::<Value>(&answer).unwrap()["missing"].take()
}

fn free_mib(node: &Node) -> usize {
    rustix::fs::statvfs(&node.dir).map(|disk| (disk.f_bavail * disk.f_frsize) >> 20).unwrap() as usize
}

/// Fills the disk until `mib` MiB are free, in one step.
fn fill_disk(node: &Node, mib: usize) {
    let file = fs::File::create(node.dir.join("ballast")).unwrap();
    let bytes = (free_mib(node) - mib) << 20;
    rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, bytes as u64).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_oldest_kept_data_makes_room_before_any_pressure() {
    let node = Node::start_tuned("kept", Some(160), |cfg| {
        let hard = vec!["nodefs.available<64Mi".to_owned()];
        let eviction = agent::EvictionOptions { hard, ..Default::default() }.read().unwrap();
        cfg.eviction.thresholds = eviction.thresholds;
    })
    .await;
    let pod = node.bind("small", json!({"containers": [shell("a", "sleep 1000")]}));
    node.ready(&pod).await;
    keep_volume(&node, "first", 20).await;
    let newer = keep_volume(&node, "second", 20).await;
    fill_disk(&node, 56);
    eventually("there is room again", || free_mib(&node) > 64).await;
    assert_eq!(restore(&node, "first").await, "the data was removed because the disk needed the space");
    assert_eq!(restore(&node, "second").await, Value::Null);
    assert_eq!(fs::metadata(newer).unwrap().len(), 20 << 20);
    // A node with DiskPressure would reject this pod, for five minutes.
    node.ready(&node.bind("late", json!({"containers": [shell("a", "sleep 1000")]}))).await;
    assert_eq!(crate::support::phase(node.api.get(&pod).as_ref()), "Running");
}

#[tokio::test(flavor = "multi_thread")]
async fn kept_data_survives_a_restart_and_goes_before_images() {
    let mut node = Node::start_tuned("kept-images", Some(160), |cfg| {
        cfg.images.gc.minimum_age = std::time::Duration::ZERO;
    })
    .await;
    node.ready(&node.bind("small", json!({"containers": [shell("a", "sleep 1000")]}))).await;
    let unused = crate::images::add_unpinned(&node, 1_000_000).await;
    keep_volume(&node, "first", 40).await;
    let newer = keep_volume(&node, "second", 1).await;
    fill_disk(&node, 16);
    // Image garbage collection runs when the agent starts.
    node.restart().await;
    eventually("there is room again", || free_mib(&node) > 40).await;
    node.ready(&node.bind("late", json!({"containers": [shell("a", "sleep 1000")]}))).await;
    assert!(node.runtime.as_ref().unwrap().image(&unused).is_some());
    assert!(restore(&node, "second").await.is_null() && newer.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn block_volumes_are_devices_in_the_container() {
    use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
    let node = Node::start("devices").await;
    let device = node.dir.join("disk");
    // A loop device without a backing file: it is not opened.
    mknodat(CWD, &device, FileType::BlockDevice, Mode::from_raw_mode(0o600), makedev(7, 77)).unwrap();
    claim(&node, &device, "Block");
    let mut main = shell("a", "test -b /dev/own");
    main["volumeDevices"] = json!([{"name": "v", "devicePath": "/dev/own"}]);
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
    let path = node.bind("p", json!({"containers": [main], "restartPolicy": "Never", "volumes": volumes}));
    node.api.wait(&path, |p| crate::support::phase(p) == "Succeeded").await;

    let path = node.bind("mounts", user("true", false));
    let is_expected = |event: &Value| {
        let message = event["message"].as_str().unwrap_or_default();
        message.contains("volume v has volumeMode Block, but is specified in volumeMounts")
    };
    eventually("an event for the device in volumeMounts", || {
        node.api.list("/api/v1/events").iter().any(is_expected)
    })
    .await;
    node.delete(&path);
}

#[tokio::test(flavor = "multi_thread")]
async fn blank_local_devices_are_formatted_and_shared() {
    let disk = Disk::blank();
    let mut node = Node::start("local-device").await;
    let link = node.dir.join("by-id");
    std::os::unix::fs::symlink(&disk.device, &link).unwrap();
    claim_volume(&node, json!({"local": {"path": link, "fsType": "ext3"}, "mountOptions": ["noatime"]}));
    let first = node.bind("first", user(WAIT, false));
    let second = node.bind("second", user(WAIT, false));
    let mount = node.exec(&node.ready(&second).await, "grep ' /v ' /proc/mounts").await;
    assert!(mount.contains(" ext3 rw,") && mount.contains("noatime"), "{mount}");
    node.exec(&node.ready(&first).await, "echo kept > /v/file; chmod 600 /v/file").await;

    node.restart().await;
    let reader = node.bind("reader", user(WAIT, true));
    let read = "cat /v/file; stat -c '%g %a' /v/file; touch /v/other";
    let expected = "kept\n4242 600\ntouch: /v/other: Read-only file system\n";
    assert_eq!(node.exec(&node.ready(&reader).await, read).await, expected);
    delete(&node, &first).await;
    delete(&node, &second).await;
    assert_eq!(node.exec(&node.ready(&reader).await, read).await, expected, "adoption keeps the modes");
    delete(&node, &reader).await;
    eventually("the device is unmounted", || !disk.is_mounted()).await;

    let reader = node.bind("later-reader", user(WAIT, true));
    assert_eq!(node.exec(&node.ready(&reader).await, read).await, expected);
    let writer = node.bind("later-writer", user("grep kept /v/file && touch /v/other", false));
    waits(&node, &writer, "it is in use as a read-only file system").await;
    delete(&node, &reader).await;
    node.api.wait(&writer, |p| crate::support::phase(p) == "Succeeded").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn local_devices_in_use_by_a_hidden_mount_are_shared() {
    let disk = Disk::blank();
    let node = Node::start("local-hidden").await;
    claim(&node, &disk.device, "Filesystem");
    let dir = tempfile::tempdir().unwrap();
    test_support::run(std::process::Command::new("mkfs.ext4").arg("-q").arg(&disk.device));
    test_support::run(std::process::Command::new("mount").arg(&disk.device).arg(dir.path()));
    let open = fs::File::create(dir.path().join("file")).unwrap();
    test_support::run(std::process::Command::new("umount").arg("--lazy").arg(dir.path()));
    let path = node.bind("p", user(WAIT, false));
    assert_eq!(node.exec(&node.ready(&path).await, "echo new > /v/file; cat /v/file").await, "new\n");
    assert_eq!(open.metadata().unwrap().len(), 4);
    delete(&node, &path).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn local_devices_in_use_or_with_data_are_not_formatted() {
    let disk = Disk::blank();
    let node = Node::start("local-data").await;
    claim(&node, &disk.device, "Filesystem");
    let held = disk.hold().unwrap();
    let path = node.bind("p", user("true", false));
    waits(&node, &path, "it is in use, for example by LVM").await;
    fs::File::options().write(true).open(&disk.device).unwrap().write_all_at(b"data", 1 << 20).unwrap();
    let before = fs::read(&disk.device).unwrap();
    drop(held);
    waits(&node, &path, "it contains data of an unknown format").await;
    delete(&node, &path).await;
    assert!(fs::read(&disk.device).unwrap() == before);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_node_completes_the_expansion_of_local_volumes() {
    const CLAIM: &str = "/api/v1/namespaces/ns/persistentvolumeclaims/c";
    let node = Node::start("local-expansion").await;
    let dir = tempfile::tempdir().unwrap();
    claim_volume(&node, json!({"local": {"path": dir.path()}, "capacity": {"storage": "2Gi"}}));
    let mut claim = node.api.get(CLAIM).unwrap();
    claim["status"] = json!({"phase": "Bound", "capacity": {"storage": "1Gi"}, "allocatedResources": {"storage": "2Gi"},
        "allocatedResourceStatuses": {"storage": "NodeResizePending"}});
    node.api.put(CLAIM, claim);
    node.bind("p", user(WAIT, false));
    let has_grown = |claim: &Value| claim["status"]["capacity"]["storage"] == "2Gi";
    let claim = node.api.wait(CLAIM, |claim| claim.is_some_and(has_grown)).await.unwrap();
    assert_eq!(claim["status"]["allocatedResourceStatuses"]["storage"], Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn updates_keep_nested_mounts_and_continue_after_a_failed_volume() {
    let node = Node::start("nested").await;
    let put = |key: &str| {
        let map =
            json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": {"name": "c"}, "data": {key: key}});
        node.api.put("/api/v1/namespaces/ns/configmaps/c", map);
    };
    put("old");
    let mut main = shell("a", "sleep 1000");
    main["volumeMounts"] =
        json!([{"name": "one", "mountPath": "/all/one"}, {"name": "all", "mountPath": "/all"}]);
    let volumes = json!([{"name": "one", "configMap": {"name": "c", "items": [{"key": "old", "path": "./file"}]}},
        {"name": "all", "configMap": {"name": "c"}}]);
    let pod = node.ready(&node.bind("p", json!({"containers": [main], "volumes": volumes}))).await;
    put("new");
    let file = node.dir.join("agent/pods/uid-p/volumes/kubernetes.io~configmap/all/new");
    eventually("the second volume is updated", || file.exists()).await;
    assert_eq!(node.exec(&pod, "cat /all/one/file /all/new").await, "oldnew");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sub_path_may_lead_through_an_absolute_link() {
    let node = Node::start("absolute-link").await;
    let volume = node.dir.join("volume");
    std::fs::create_dir_all(volume.join("run")).unwrap();
    std::fs::write(volume.join("run/file"), "inside").unwrap();
    std::os::unix::fs::symlink(volume.join("run"), volume.join("link")).unwrap();
    let mut container = shell("a", "sleep 1000");
    container["volumeMounts"] = json!([{"name": "v", "mountPath": "/v", "subPath": "link"}]);
    let spec = json!({"containers": [container], "volumes": [{"name": "v", "hostPath": {"path": volume}}]});
    assert_eq!(node.exec(&node.ready(&node.bind("p", spec)).await, "cat /v/file").await, "inside");
}
