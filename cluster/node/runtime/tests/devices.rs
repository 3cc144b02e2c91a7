//! The list of devices that a container may open. The major number 60 has no driver: opening such a device fails with
//! ENXIO if it is allowed.

use crate::support::mounts::{CGROUPS, hide_cgroups, with_only_cgroup_v2, with_own_mounts};
use crate::support::*;
use runtime::*;
use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};

const ALLOWED: &str = "No such device or address";
const DENIED: &str = "Operation not permitted";

/// Returns a container that is given two devices, and has a volume with these and others.
fn with_devices(f: &Fixture) -> ContainerSpec {
    let dir = f.root.join("nodes");
    std::fs::create_dir(&dir).expect("mkdir");
    for (name, major, minor) in
        [("gpu", 60, 1), ("disk", 60, 2), ("other", 60, 2), ("zero", 1, 5), ("tun", 10, 200)]
    {
        let kind = if name == "disk" { FileType::BlockDevice } else { FileType::CharacterDevice };
        mknodat(CWD, dir.join(name), kind, Mode::RWXU, makedev(major, minor)).expect("mknod");
        rustix::fs::chmod(dir.join(name), Mode::from_raw_mode(0o666)).expect("chmod");
    }
    let device = |name: &str, permissions: &str| Device {
        host_path: dir.join(name),
        container_path: format!("/dev/{name}").into(),
        permissions: permissions.into(),
    };
    let devices = vec![device("gpu", "rwm"), device("disk", "r")];
    let mounts = vec![Mount { host_path: dir, container_path: "/v".into(), ..Mount::default() }];
    ContainerSpec { devices, mounts, ..f.spec("c", "sleep 1000") }
}

/// Changes the mode of an allocated device in a container.
async fn check_own_mode(f: &Fixture, id: &str) {
    let script =
        "busybox stat -c %a /dev/gpu; busybox chmod 600 /dev/gpu; busybox stat -c %a /dev/gpu /v/gpu";
    assert_eq!(f.exec(id, script).await.out, "666\n600\n666\n");
    assert_eq!(f.exec(id, "grep -c ' /dev ' /proc/self/mountinfo").await.out, "1\n");
}

async fn check_list(name: &str) {
    let f = Fixture::with_busybox(name).await;
    let spec = with_devices(&f);
    for (pod, private_users) in [("p", false), ("users", true)] {
        f.runtime()
            .create_sandbox(SandboxSpec { private_users, ..f.sandbox_spec(pod) })
            .await
            .expect("sandbox");
        let id = f.start(pod, spec.clone()).await;
        for (script, expected) in [
            (": <>/dev/gpu", ALLOWED),
            (": </dev/disk", ALLOWED),
            (": >/dev/disk", DENIED),
            (": </v/other", DENIED),
        ] {
            let error = f.exec(&id, script).await.err;
            assert!(error.contains(expected), "{pod}: {script}: {error}");
        }
        let error = f.exec(&id, ": <>/v/zero; : <>/v/tun").await.err;
        assert!(error.is_empty() || error.contains("tun: No such device"), "{error}");
    }
    let script = "for d in /tmp /dev; do mknod $d/n c 1 3; : >$d/n; cp /bin/true $d; $d/true; done";
    assert_eq!(f.run("p", f.spec("builder", script)).await, (String::new(), 0));
    check_own_mode(&f, &f.start("p", spec.clone()).await).await;
    let id = f.start("p", ContainerSpec { privileged: true, ..spec }).await;
    check_own_mode(&f, &id).await;
    assert!(f.exec(&id, ": </v/other").await.err.contains(ALLOWED));
}

#[test]
fn cgroup_v2_enforces_the_list() {
    with_only_cgroup_v2(|| check_list("list-v2"));
}

/// A machine without cgroup v1 tests cgroup v2 again.
#[test]
fn cgroup_v1_enforces_the_list() {
    let hide_v2 = || {
        while rustix::mount::unmount(format!("{CGROUPS}/unified"), rustix::mount::UnmountFlags::DETACH)
            .is_ok()
        {}
    };
    with_own_mounts(hide_v2, || check_list("list-v1"));
}

#[test]
fn mounts_are_nodev_without_a_list() {
    with_own_mounts(hide_cgroups, || async {
        let f = Fixture::with_busybox("no-list").await;
        f.sandbox("p").await;
        let spec = with_devices(&f);
        let id = f.start("p", spec.clone()).await;
        for dir in ["/tmp", "/dev", "/dev/shm", "/v"] {
            let error = f.exec(&id, &format!("mknod {dir}/n c 60 0; : <{dir}/n")).await.err;
            assert!(error.contains("Permission denied"), "{dir}: {error}");
        }
        assert!(f.exec(&id, ": </dev/zero && : </dev/gpu").await.err.contains(ALLOWED));
        check_own_mode(&f, &id).await;
        let admin = ContainerSpec { cap_add: vec!["SYS_ADMIN".into()], ..spec };
        let id = f.runtime().create_container("p", admin).await.expect("create");
        let error = f.runtime().start_container(&id).await.expect_err("it can mount").to_string();
        assert!(error.contains("restrict devices"), "{error}");
    });
}
