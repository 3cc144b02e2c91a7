//! Nodes without root. The tests of `any_node`, and some of other files, run again in a user namespace with one ID.

use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::process::{Command, Stdio};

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

/// Two nested namespaces make the machine's root appear as the user 1000, who runs a node with subordinate IDs.
#[test]
fn containers_run_with_subordinate_ids() {
    debian::busybox();
    let pause = r#"echo; read line; exec "$0" "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--user", "sh", "-c", pause, "unshare", "--user", "--mount", "sh", "-c", pause]);
    command.arg(std::env::current_exe().expect("exe")).args(["::any_node::the_user", "::any_node::root"]);
    let mut tests = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("unshare");
    let process = format!("/proc/{}", tests.id());
    let mut writer = Command::new("env");
    let mut namespaces = Vec::new();
    for map in ["0 200000 1\n1000 0 1\n100000 100000 65536", "0 1000 1\n1 100000 65536"] {
        tests.stdout.as_mut().expect("pipe").read_exact(&mut [0]).expect("a new namespace");
        let script = r#"for file in uid_map gid_map; do printf %s "$1" > "$0/$file" || exit; done"#;
        test_support::run(writer.args(["sh", "-c", script, &process, map]));
        let namespace = std::fs::File::open(format!("{process}/ns/user")).expect("the namespace");
        writer = Command::new("nsenter");
        writer.arg(format!("--user=/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd()));
        namespaces.push(namespace);
        tests.stdin.as_mut().expect("pipe").write_all(b"\n").expect("write");
    }
    let output = tests.wait_with_output().expect("the tests end");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains("2 passed"), "{text}");
}

mod any_node {
    use std::os::unix::fs::MetadataExt;
    use std::time::Duration;

    use runtime::{ContainerSpec, Mount, Runtime, SandboxSpec};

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
    async fn the_user_of_the_host_writes_to_own_files_and_to_those_of_its_id() {
        let f = Fixture::with_busybox("any-host-user").await;
        f.runtime()
            .create_sandbox(SandboxSpec { share_pid: true, ..f.sandbox_spec("shared") })
            .await
            .expect("sandbox");
        f.sandbox("p").await;
        // The files of the user who runs a node without root belong to its root.
        let own = if runtime::rootless::is_rootless() { 0 } else { 1000 };
        let of_id = if runtime::rootless::has_one_user() { 0 } else { 1000 };
        let mounts = [("source", own), ("home", of_id)].map(|(name, owner)| {
            let host_path = f.root.join(name);
            std::fs::create_dir(&host_path).expect("mkdir");
            std::os::unix::fs::chown(&host_path, Some(owner), Some(owner)).expect("chown");
            Mount { host_path, container_path: format!("/{name}").into(), ..Mount::default() }
        });
        // `find` calls `access`, which treats capabilities in its own way.
        let write = "chmod 700 /home && busybox find /home -maxdepth 0 -executable | grep -q . && \
            touch /home/$0 /source/$0 && stat -c %u:%g /source/$0";
        for (sandbox, uid, mounts_user_files, is_writable) in [
            ("p", 1000, true, true),
            ("shared", 1000, true, true),
            ("p", 1000, false, own == of_id),
            ("p", 1001, true, runtime::rootless::has_one_user()),
        ] {
            let name = format!("{sandbox}{uid}{mounts_user_files}");
            let script = write.replace("$0", &name);
            let mut spec =
                ContainerSpec { mounts: mounts.to_vec(), no_new_privs: true, ..f.spec(&name, &script) };
            spec.cap_drop = vec!["ALL".into()];
            (spec.user.uid, spec.user.gid, spec.user.mounts_user_files) =
                (Some(uid), Some(1000), mounts_user_files);
            let expected = format!("{uid}:1000\n");
            assert_eq!(f.run(sandbox, spec.clone()).await.0 == expected, is_writable, "{name}");
            let file = std::fs::metadata(f.root.join("source").join(&name)).ok();
            assert_eq!(
                file.map(|file| (file.uid(), file.gid())),
                is_writable.then_some((own, own)),
                "{name}"
            );
            let idle = ContainerSpec { command: f.spec("", "exec sleep 1000").command, attempt: 1, ..spec };
            let id = f.start(sandbox, idle).await;
            assert_eq!(f.exec(&id, &script).await.out == expected, is_writable, "exec in {name}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn root_changes_owners_and_users_unless_an_entrypoint_would_repeat_itself() {
        let f = Fixture::with_busybox("any-root").await;
        f.sandbox("p").await;
        let script = "touch /f; busybox chown 33:34 /f && busybox su web -s /bin/sh -c 'id -u' 2>/dev/null; \
            grep CapBnd /proc/self/status";
        let id = f.start("p", f.spec("c", "exec sleep 1000")).await;
        let before = f.exec(&id, script).await.out;
        f.exec(&id, "touch /bin/gosu; chmod +x /bin/gosu").await;
        let with_gosu = f.exec(&id, script).await.out;
        let expected = match runtime::rootless::has_one_user() {
            true => ["0\nCapBnd:\t00000000a804253b\n", "CapBnd:\t00000000a804253b\n"],
            false => ["33\nCapBnd:\t00000000a80425fb\n"; 2],
        };
        assert_eq!([before, with_gosu], expected);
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
