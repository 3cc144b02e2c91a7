//! Volumes whose mount is lost, or whose server is away. A script replaces `mount` for NFS.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags};
use serde_json::{Value, json};

use crate::support::disk::{Disk, WAIT, delete};
use crate::support::{Node, container_id, eventually, is_true, shell};

/// NFS server with the exports `a` and `b`. It answers no call.
struct Server {
    root: tempfile::TempDir,
    listener: TcpListener,
}

impl Server {
    fn new() -> Server {
        let root = tempfile::tempdir().unwrap();
        for dir in ["bin", "a", "b"] {
            fs::create_dir(root.path().join(dir)).unwrap();
        }
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/node/support/mount.sh");
        std::os::unix::fs::symlink(script, root.path().join("bin/mount")).unwrap();
        Server { root, listener: TcpListener::bind("127.0.0.1:0").unwrap() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    async fn start_node(&self, name: &str) -> Node {
        let search_path = format!("{}:{}", self.path("bin").display(), std::env::var("PATH").unwrap());
        Node::start_tuned(name, None, move |cfg| cfg.iscsi.search_path = Some(search_path.clone().into()))
            .await
    }

    fn volume(&self, export: &str) -> Value {
        let port = self.listener.local_addr().unwrap().port();
        json!({"nfs": {"server": "127.0.0.1", "path": format!("/{export}")}, "mountOptions": [format!("port={port}")]})
    }
}

/// Binds a pod that appends a line to `dir/starts` on `volume` at each start, and has a Secret.
fn bind_user(node: &Node, name: &str, mut volume: Value) -> String {
    volume["claimRef"] = json!({"namespace": "ns", "name": name, "uid": name});
    node.api.put(
        &format!("/api/v1/persistentvolumes/{name}"),
        json!({"metadata": {"name": name}, "spec": volume}),
    );
    let metadata =
        json!({"name": name, "uid": name, "annotations": {"pv.kubernetes.io/bind-completed": "yes"}});
    let claim = json!({"metadata": metadata, "spec": {"volumeName": name}, "status": {"phase": "Bound"}});
    node.api.put(&format!("/api/v1/namespaces/ns/persistentvolumeclaims/{name}"), claim);
    node.api.put(
        "/api/v1/namespaces/ns/secrets/s",
        json!({"metadata": {"name": "s"}, "data": {"k": "b25lCg=="}}),
    );
    let mut main = shell("a", &format!("cat /s/k >> /v/starts; echo up; {WAIT}"));
    main["volumeMounts"] =
        json!([{"name": "v", "mountPath": "/v", "subPath": "dir"}, {"name": "s", "mountPath": "/s"}]);
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": name}},
        {"name": "s", "secret": {"secretName": "s"}}]);
    node.bind(name, json!({"containers": [main], "volumes": volumes}))
}

/// Waits until the pod runs after so many restarts, and checks that all its starts have reached its volume.
async fn has_all_starts(node: &Node, name: &str, restarts: u32) -> Value {
    let is_running = |pod: &Value| {
        is_true(pod, "Ready")
            && pod["status"]["containerStatuses"][0]["restartCount"].as_u64() >= Some(restarts.into())
    };
    let pod = node
        .api
        .wait(&format!("/api/v1/namespaces/ns/pods/{name}"), |pod| pod.is_some_and(is_running))
        .await
        .unwrap();
    assert_eq!(pod["status"]["containerStatuses"][0]["restartCount"], restarts, "{name}");
    node.script_is_up(name, "a", restarts).await;
    assert_eq!(node.exec(&pod, "cat /v/starts").await, "one\n".repeat(restarts as usize + 1), "{name}");
    pod
}

async fn reports_failed_mount(node: &Node, name: &str, reason: &str) {
    let is_expected = |event: &Value| {
        let has_reason = event["message"].as_str().is_some_and(|message| message.contains(reason));
        event["involvedObject"]["name"] == name && event["reason"] == "FailedMount" && has_reason
    };
    eventually(reason, || node.api.list("/api/v1/events").iter().any(is_expected)).await;
}

fn unmount(path: &Path) {
    rustix::mount::unmount(path, UnmountFlags::DETACH).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_is_set_up_only_when_a_container_uses_it() {
    let node = Node::start("unused").await;
    let late = node.dir.join("late");
    let volumes = json!([
        {"name": "driver", "csi": {"driver": "absent.example.com"}},
        {"name": "secret", "secret": {"secretName": "absent"}},
        {"name": "late", "hostPath": {"path": late, "type": "DirectoryOrCreate"}},
    ]);
    let path = node.bind("p", json!({"containers": [shell("a", WAIT)], "volumes": volumes}));
    let mut pod = node.ready(&path).await;
    assert!(!late.exists());

    let mut debugger = shell("debugger", "echo > /late/written");
    debugger["volumeMounts"] = json!([{"name": "late", "mountPath": "/late"}]);
    pod["spec"]["ephemeralContainers"] = json!([debugger]);
    pod["metadata"]["generation"] = json!(2);
    node.api.put(&path, pod);
    eventually("the ephemeral container has its volume", || late.join("written").exists()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_reboot_pods_wait_for_late_servers_and_disks() {
    let server = Server::new();
    let disk = Disk::blank();
    let mut node = server.start_node("late-volumes").await;
    let mounted = node.dir.join("mnt");
    fs::create_dir(&mounted).unwrap();
    rustix::mount::mount_bind(server.path("b"), &mounted).unwrap();
    bind_user(&node, "nfs", server.volume("a"));
    bind_user(&node, "device", json!({"local": {"path": disk.device}}));
    bind_user(&node, "directory", json!({"local": {"path": mounted}}));
    let names = ["nfs", "device", "directory"];
    for name in names {
        has_all_starts(&node, name, 0).await;
    }
    let pods = node.dir.join("agent/cluster/pods.json");
    let is_saved =
        || fs::read_to_string(&pods).is_ok_and(|text| text.matches("containerID").count() == names.len());
    eventually("the pods are saved", is_saved).await;

    fs::write(server.path("a.down"), "").unwrap();
    node.api.set_down(true);
    node.reboot().await;
    let ready = |node: &Node| node.runtime.as_ref().unwrap().sandboxes().iter().filter(|s| s.ready).count();
    eventually("the pods have new sandboxes", || ready(&node) == names.len()).await;
    // The next agent finds ready sandboxes, and records of volumes.
    node.restart().await;
    node.api.set_down(false);
    has_all_starts(&node, "device", 1).await;
    reports_failed_mount(&node, "nfs", "Connection refused").await;
    reports_failed_mount(&node, "directory", "which is not mounted").await;
    assert_eq!(node.runtime.as_ref().unwrap().containers().len(), 1);
    fs::remove_file(server.path("a.down")).unwrap();
    rustix::mount::mount_bind(server.path("b"), &mounted).unwrap();
    for name in names {
        has_all_starts(&node, name, 1).await;
    }
    unmount(&mounted);
    bind_user(&node, "new", json!({"local": {"path": mounted}}));
    reports_failed_mount(&node, "new", "which is not mounted").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_mounts_are_restored_before_a_container_restarts() {
    let server = Server::new();
    let mut node = server.start_node("lost-mounts").await;
    let path = bind_user(&node, "p", server.volume("a"));
    let pod = has_all_starts(&node, "p", 0).await;
    let point = node.dir.join("agent/pods/uid-p/volumes/kubernetes.io~nfs/v");
    let memory = node.dir.join("agent/memory");
    let series = r#"kubelet_volume_stats_used_bytes{namespace="ns",persistentvolumeclaim="p"}"#;
    crate::serving::get_with(&node, "/metrics", series).await;

    unmount(&point);
    unmount(&memory);
    node.kill(&pod);
    let pod = has_all_starts(&node, "p", 1).await;
    assert_eq!(rustix::fs::statfs(&memory).unwrap().f_type, libc::TMPFS_MAGIC, "Secrets are not on the disk");

    fs::write(server.path("a.down"), "").unwrap();
    node.restart_after(|| unmount(&point)).await;
    reports_failed_mount(&node, "p", "Connection refused").await;
    assert_eq!(
        container_id(&node.ready(&path).await),
        container_id(&pod),
        "it keeps running on its own mount"
    );

    // As an earlier release could leave it.
    fs::write(point.join("database"), "meant for the volume").unwrap();
    rustix::mount::mount("other", &point, "tmpfs", MountFlags::empty(), None).unwrap();
    delete(&node, &path).await;
    let kept = fs::read_dir(node.dir.join("agent/pods/lost+found")).unwrap().next().unwrap().unwrap().path();
    assert_eq!(fs::read_to_string(kept.join("database")).unwrap(), "meant for the volume");
    assert!(server.path("a/dir/starts").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_server_blocks_only_its_own_pods() {
    let server = Server::new();
    let node = server.start_node("hung-server").await;
    fs::write(server.path("a.hung"), "").unwrap();
    let paths: Vec<String> = (0..5).map(|n| bind_user(&node, &format!("p{n}"), server.volume("a"))).collect();
    let mounts = || fs::read_to_string(server.path("a.hung")).unwrap();
    eventually("all mounts hang", || mounts().lines().count() >= paths.len()).await;
    bind_user(&node, "other", server.volume("b"));
    has_all_starts(&node, "other", 0).await;
    for path in &paths {
        node.delete(path);
    }
    reports_failed_mount(&node, "p0", "NFS server 127.0.0.1 does not respond").await;
    for path in &paths {
        node.api.wait(path, |pod| pod.is_none()).await;
    }
    eventually("no mount runs", || mounts().lines().all(|pid| !Path::new("/proc").join(pid).exists())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn propagation_needs_a_shared_mount_outside_of_the_data_directory() {
    let node = Node::start("propagation").await;
    let dir = tempfile::tempdir().unwrap();
    rustix::mount::mount("tmpfs", dir.path(), "tmpfs", MountFlags::empty(), None).unwrap();
    rustix::mount::mount_change(dir.path(), MountPropagationFlags::PRIVATE).unwrap();
    let pod = |path: &Path, propagation: &str| {
        let mut container = shell("main", "sleep 1000");
        container["securityContext"] = json!({"privileged": propagation == "Bidirectional"});
        container["volumeMounts"] =
            json!([{"name": "v", "mountPath": "/v", "mountPropagation": propagation}]);
        json!({"containers": [container], "volumes": [{"name": "v", "hostPath": {"path": path}}]})
    };
    let refused = node.bind("private", pod(dir.path(), "Bidirectional"));
    node.api
        .wait(&refused, |p| p.is_some_and(|p| p["status"].to_string().contains("mount --make-rshared /")))
        .await;
    node.ready(&node.bind("exporter", pod(dir.path(), "HostToContainer"))).await;
    let warns = |event: &Value| {
        event["reason"] == "FailedMountPropagation" && event.to_string().contains("mount --make-rshared /")
    };
    eventually("the warning", || node.api.list("/api/v1/namespaces/ns/events").iter().any(warns)).await;
    node.ready(&node.bind("driver", pod(&node.dir.join("agent"), "Bidirectional"))).await;
    rustix::mount::mount_change(dir.path(), MountPropagationFlags::SHARED).unwrap();
    node.ready(&node.bind("shared", pod(dir.path(), "Bidirectional"))).await;
    rustix::mount::unmount(dir.path(), UnmountFlags::DETACH).unwrap();
}
