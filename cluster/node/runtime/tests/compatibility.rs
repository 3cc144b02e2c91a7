//! Behaviour of runc that images and charts rely on.

use crate::support::mounts::with_own_mounts;
use crate::support::*;
use runtime::*;
use rustix::mount::{MountFlags, MountPropagationFlags};
use tar::EntryType::{Regular, Symlink};

/// Returns the mount of a directory with the file `mark`.
fn volume(f: &Fixture, at: &str) -> Mount {
    let host_path = f.root.join("volume");
    std::fs::create_dir_all(&host_path).expect("mkdir");
    std::fs::write(host_path.join("mark"), "x").expect("write");
    Mount { host_path, container_path: at.into(), ..Mount::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn unusual_mount_points_and_programs_are_accepted() {
    let f = Fixture::new("unusual").await;
    let program = std::fs::read(debian::busybox()).expect("busybox");
    let layer = tar_of(&[
        ("var/run", Symlink, 0o777, "/run", b""),
        ("etc/zone", Symlink, 0o777, "../usr/removed/UTC", b""),
        ("sh", Regular, 0o744, "", &program),
    ]);
    let archive = f.root.join("unusual.tar");
    std::fs::write(&archive, docker_archive_of(&[&busybox_layer(), &layer], "unusual")).expect("write");
    let mut spec = f.spec(
        "c",
        "/bin/cat /a/mark /b/mark /run/c/mark /etc/zone; echo $HOME; /bin/grep CapEff /proc/1/status",
    );
    spec.image_id = f.runtime().import_archive(&archive).await.expect("import").remove(0).id;
    spec.mounts = ["a", "/none/../../b", "/var/run/c", "/etc/zone"].map(|at| volume(&f, at)).into();
    spec.mounts[3].host_path.push("mark");
    spec.command[0] = "/sh".into();
    spec.user.uid = Some(33);
    spec.env = vec![("HOME".into(), String::new())].into();
    f.sandbox("p").await;
    assert_eq!(f.run("p", spec).await.0, "xxxx/srv\nCapEff:\t0000000000000000\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_error_names_a_program_of_another_architecture() {
    let f = Fixture::new("architecture").await;
    let archive = f.root.join("foreign.tar");
    let layer = tar_of(&[("bin/sh", Regular, 0o755, "", b"\x7fELF of no known machine")]);
    std::fs::write(&archive, docker_archive(&layer, BUSYBOX)).expect("write");
    f.runtime().import_archive(&archive).await.expect("import");
    f.sandbox("p").await;
    let id = f.runtime().create_container("p", f.spec("c", "")).await.expect("create");
    let error = f.runtime().start_container(&id).await.expect_err("no program").to_string();
    assert!(error.contains("exec format error: the program is for another architecture"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_error_does_not_quote_a_variable() {
    let f = Fixture::with_busybox("nul").await;
    f.sandbox("p").await;
    let env = vec![("KEY".into(), "classified\0".into())].into();
    let id = f
        .runtime()
        .create_container("p", ContainerSpec { env, ..f.spec("c", "true") })
        .await
        .expect("create");
    let error = f.runtime().start_container(&id).await.expect_err("NUL").to_string();
    assert!(error.contains("KEY") && !error.contains("classified"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_has_its_own_keyring_and_all_cgroup_hierarchies() {
    let f = Fixture::with_busybox("hierarchies").await;
    f.sandbox("p").await;
    let mut spec = ContainerSpec { masked_paths: Some(Vec::new()), ..f.spec("c", "sleep 1000") };
    // Another user than root sees the keyring only if it possesses it.
    spec.user.uid = Some(33);
    let id = f.start("p", spec).await;
    let keys = format!("grep _ses.{id} /proc/keys | cut -c-8");
    let first = f.exec(&id, &keys).await;
    assert_eq!(first.out.is_empty(), !std::path::Path::new("/proc/keys").exists());
    assert_eq!(f.exec(&id, &keys).await, first);
    for name in ["cpuset", "devices", "freezer", "blkio", "systemd"] {
        let dir = std::path::Path::new(mounts::CGROUPS).join(name);
        if dir.join("tasks").exists() {
            assert!(dir.join(&f.cgroup).join("podp").join(&id).is_dir(), "{name}");
            assert_eq!(f.exec(&id, &format!("grep -x 1 {}/tasks", dir.display())).await.code, 0, "{name}");
        }
    }
}

#[test]
fn a_volume_does_not_cover_the_shared_memory_of_the_machine() {
    let share = || {
        rustix::mount::mount("tmpfs", "/dev/shm", "tmpfs", MountFlags::empty(), None).expect("mount");
        rustix::mount::mount_change("/dev/shm", MountPropagationFlags::SHARED).expect("share");
    };
    with_own_mounts(share, || async {
        let f = Fixture::with_busybox("host-shm").await;
        f.runtime()
            .create_sandbox(SandboxSpec { host_ipc: true, ..f.sandbox_spec("p") })
            .await
            .expect("sandbox");
        let script = "ls /dev/shm; grep -c ' /dev/shm ' /proc/self/mountinfo";
        let spec = ContainerSpec { mounts: vec![volume(&f, "/dev/shm")], ..f.spec("c", script) };
        assert_eq!(f.run("p", spec).await.0, "mark\n1\n");
        assert_eq!(std::fs::read_dir("/dev/shm").expect("list").count(), 0);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_and_their_children_outlive_the_caller_and_the_agent() {
    let f = Fixture::with_busybox("outlive").await;
    f.sandbox("p").await;
    let id = f.start("p", f.spec("c", "sleep 1000")).await;
    let job = "until [ -e /go ]; do sleep 0.1; done; seq 20000 && touch done-$$";
    // All tasks and descriptors of an agent end with its executor.
    let agent =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("executor");
    for (tty, script) in [(false, job.to_owned()), (true, job.to_owned()), (false, format!("({job}) &"))] {
        let runtime = f.runtime().clone();
        let id = id.clone();
        let spec = ExecSpec { cmd: vec!["sh".into(), "-c".into(), script], tty, ..ExecSpec::default() };
        drop(agent.spawn(async move { runtime.exec(&id, spec).await }).await.expect("task").expect("exec"));
    }
    tokio::task::spawn_blocking(|| drop(agent)).await.expect("end");
    f.exec(&id, &format!("({job}) &")).await;
    f.exec(&id, "touch /go").await;
    wait_for_async(|| async { f.exec(&id, "ls").await.out.lines().count() == 4 }).await;
}
