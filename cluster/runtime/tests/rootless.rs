//! Nodes without root. The tests of `any_node`, and some of other files, run again in a user namespace with one ID.

use std::process::Command;

use crate::support::debian;

/// Runs the tests whose names contain one of `filters`, after the shell command `setup`.
fn run_in_user_namespace(setup: &str, filters: &[&str]) {
    debian::busybox();
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", &format!(r#"{setup} && exec "$0" "$@""#)]);
    let output = command.arg(std::env::current_exe().expect("exe")).args(filters).output().expect("unshare");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    assert!(filters.iter().all(|filter| text.contains(filter)), "{text}");
}

#[test]
fn containers_run_with_one_id_and_without_cgroups() {
    let tests = [
        "::any_node::",
        "namespaces_are_shared_as_specified",
        "volumes_and_read_only_roots",
        "volumes_of_the_image_are_writable",
        "exec_with_a_terminal",
    ];
    run_in_user_namespace("mount -t tmpfs tmpfs /sys/fs/cgroup", &tests);
}

/// If root runs the tests, the namespace owns the machine's cgroup v2.
#[test]
fn containers_run_with_one_id_and_the_available_cgroups() {
    run_in_user_namespace("true", &["::any_node::"]);
}

mod any_node {
    use std::time::Duration;

    use runtime::{ContainerSpec, Runtime, SandboxSpec};

    use crate::support::{Fixture, busybox_layer, docker_archive_of, tar_of, wait_for};

    fn runs(pid: &str) -> bool {
        std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_container_has_its_user_and_its_layers() {
        let f = Fixture::new("any-user").await;
        let file = |path| (path, tar::EntryType::Regular, 0o644, "", &b""[..]);
        let upper = tar_of(&["etc/.wh..wh..opq", "etc/new", "bin/.wh.wget"].map(file));
        let archive = f.root.join("image.tar");
        std::fs::write(&archive, docker_archive_of(&[&busybox_layer(), &upper], "busybox:latest"))
            .expect("write");
        f.runtime().import_archive(&archive).await.expect("import");
        f.sandbox("p").await;
        for privileged in [false, true] {
            let mut spec = ContainerSpec { privileged, ..f.spec("c", "exec sleep 1000") };
            (spec.user.uid, spec.user.gid) = (Some(33), Some(34));
            let id = f.start("p", spec).await;
            let script = "id -u; id -g; ls /etc /bin/wget 2>/dev/null; grep Uid /proc/1/status >/dev/stdout";
            assert_eq!(f.exec(&id, script).await.out, "33\n34\n/etc:\nnew\nUid:\t33\t33\t33\t33\n");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn orphans_are_measured_and_end_with_their_container() {
        let f = Fixture::with_busybox("any-orphans").await;
        f.runtime()
            .create_sandbox(SandboxSpec { host_pid: true, ..f.sandbox_spec("p") })
            .await
            .expect("sandbox");
        let first = f.start("p", f.spec("a", "exec sleep 1000")).await;
        let second = f.start("p", f.spec("b", "exec sleep 1000")).await;
        let script = "sleep 1000 >/dev/null 2>&1 & echo -n $!";
        let orphans = [f.exec(&first, script).await.out, f.exec(&second, script).await.out];
        wait_for(|| f.runtime().sandbox_stats("p").expect("stats").pids == 4).await;
        let stats = f.runtime().stats(&first).expect("stats");
        assert!(stats.pids == 2 && stats.cpu_ns > 0 && stats.memory_working_set > 0, "{stats:?}");
        f.runtime().stop_container(&first, libc::SIGKILL, Duration::ZERO).await.expect("stop");
        wait_for(|| !runs(&orphans[0])).await;
        assert!(runs(&orphans[1]));
        Runtime::purge(&f.root, &f.cgroup).expect("purge");
        wait_for(|| !runs(&orphans[1])).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn user_namespaces_of_pods_need_root() {
        let f = Fixture::new("any-refusal").await;
        let created =
            f.runtime().create_sandbox(SandboxSpec { private_users: true, ..f.sandbox_spec("p") }).await;
        let is_refused =
            created.is_err_and(|error| error.to_string().starts_with("hostUsers: false cannot work"));
        assert_eq!(is_refused, runtime::rootless::is_rootless());
    }
}
