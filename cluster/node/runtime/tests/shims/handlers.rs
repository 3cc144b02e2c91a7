//! Containers of runtime handlers. Needs Debian's runsc and runc.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use runtime::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::*;

/// Debian's runsc cannot set up its own network stack on recent kernels, so it uses that of the pod's namespace.
fn gvisor() -> Handler {
    load(&format!("gvisor={},--network=host", debian::program("runsc", "runsc").display()))
}

fn runc() -> Handler {
    load(&format!("external={}", debian::program("runc", "runc").display()))
}

fn load(definition: &str) -> Handler {
    Handler::load_all(&[definition.to_owned()]).expect("handler").remove(0)
}

async fn start_sandbox(f: &Fixture, spec: SandboxSpec, handler: Handler) -> Sandbox {
    let sandbox =
        f.runtime().create_sandbox(SandboxSpec { handler: Some(handler), ..spec }).await.expect("sandbox");
    f.runtime().start_handler(&sandbox.id).await.expect("handler");
    sandbox
}

async fn wait_for_log(spec: &ContainerSpec, text: &str) {
    wait_for(|| std::fs::read_to_string(&spec.log_path).is_ok_and(|log| log.contains(text))).await;
}

/// Checks settings, volumes, logs and exit codes, with two containers that share loopback and `/dev/shm`.
async fn check_containers(f: &Fixture) {
    let volume = f.root.join("volume");
    std::fs::create_dir_all(volume.join("part")).expect("mkdir");
    std::fs::set_permissions(volume.join("part"), Permissions::from_mode(0o777)).expect("chmod");
    std::fs::write(volume.join("part/file"), "from the volume\n").expect("write");
    let mount = |path: &str, sub_path: Option<&str>| Mount {
        host_path: volume.clone(),
        container_path: path.into(),
        read_only: sub_path.is_some(),
        sub_path: sub_path.map(Into::into),
        ..Mount::default()
    };
    let script = "echo shared >/dev/shm/file; echo written >/rw/new; busybox httpd -p 8080 -h /dev/shm; \
                  trap 'exit 3' TERM; echo up; sleep 1000 & wait";
    let server = ContainerSpec { mounts: vec![mount("/rw", None)], ..f.spec("server", script) };
    let id = f.start("p", server.clone()).await;
    wait_for_log(&server, "up").await;
    assert_eq!(std::fs::read_to_string(volume.join("new")).expect("read"), "written\n");
    let script = "hostname; id -u; id -G; echo $$ $FROM_IMAGE $HOME $PWD; cat /dev/shm/file /ro/file; \
                  nc 127.0.0.1 8080 -e /bin/true && echo connected; touch /ro/x 2>&1; \
                  grep -c ' / [^ ]* ro[, ]' /proc/mounts; ls /image; exit 7";
    let client = ContainerSpec {
        user: UserSpec { uid: Some(33), ..UserSpec::default() },
        read_only_root: true,
        seccomp: Seccomp::RuntimeDefault,
        mounts: vec![
            mount("/ro", Some("part")),
            Mount { image: BUSYBOX.into(), ..mount("/image", Some("etc")) },
        ],
        ..f.spec("client", script)
    };
    let expected = "p-host\n33\n34 40\n1 yes /srv /tmp\nshared\nfrom the volume\nconnected\n\
                    touch: /ro/x: Read-only file system\n1\ngroup\npasswd\n";
    assert_eq!(f.run("p", client).await, (expected.to_owned(), 7));
    f.runtime().stop_container(&id, libc::SIGTERM, Duration::from_secs(60)).await.expect("stop");
    assert_eq!(f.wait_for_exit(&id).await.exit_code, Some(3));
    let missing = ContainerSpec { command: vec!["missing".into()], ..f.spec("missing", "") };
    let id = f.runtime().create_container("p", missing).await.expect("create");
    let error = f.runtime().start_container(&id).await.expect_err("no program").to_string();
    assert!(error.starts_with("runtime handler") && error.contains("\"missing\""), "{error}");
}

/// Checks additional processes in a running container.
async fn check_exec(f: &Fixture, id: &str) {
    let done = f.exec(id, "echo $FROM_IMAGE; echo err >&2; exit 5").await;
    assert_eq!(done, ExecOut { code: 5, out: "yes\n".into(), err: "err\n".into() });
    let missing = f.runtime().exec_sync(id, vec!["missing".into()], Duration::from_secs(60), 0).await;
    assert!(
        matches!(&missing, Err(ExecError::Start { message, .. }) if message.contains("missing")),
        "{missing:?}"
    );
    let cmd = ["sh", "-c", "read line; test -t 0 && stty size && echo got $line"].map(str::to_owned).to_vec();
    let spec = ExecSpec { cmd, tty: true, stdin: true, ..ExecSpec::default() };
    let mut session = f.runtime().exec(id, spec).await.expect("exec");
    session.resize(30, 90).await.expect("resize");
    session.stdin.as_mut().expect("stdin").write_all(b"input\n").await.expect("write");
    let mut output = String::new();
    session.stdout.take().expect("stdout").read_to_string(&mut output).await.expect("read");
    assert!(output.contains("30 90") && output.contains("got input"), "{output}");
    assert_eq!(session.wait().await.expect("wait"), 0);
    // Cancelling a probe kills its process.
    let probe = f.runtime().exec_sync(id, vec!["sleep".into(), "4321".into()], Duration::from_secs(600), 0);
    let is_running = || async { f.exec(id, "ps").await.out.contains("sleep 4321") };
    tokio::select! {
        ended = probe => panic!("{ended:?}"),
        () = wait_for_async(is_running) => {}
    }
    wait_for_async(|| async { !is_running().await }).await;
}

/// Runs a pod from start to end. Returns the output of `probe` in one of its containers.
async fn check_pod(name: &str, handler: Handler, probe: &str) -> String {
    let mut f = Fixture::with_busybox(name).await;
    start_sandbox(&f, f.sandbox_spec("p"), handler).await;
    let script = "trap '' TERM; test -t 1 && echo terminal; sleep 1000";
    let main = ContainerSpec { tty: true, seccomp: Seccomp::RuntimeDefault, ..f.spec("main", script) };
    let id = f.start("p", main.clone()).await;
    wait_for_log(&main, "terminal").await;
    f.drop_runtime().await;
    f.reopen().await;
    f.runtime().start_handler("p").await.expect("idempotent");
    check_containers(&f).await;
    check_exec(&f, &id).await;
    let output = f.exec(&id, probe).await.out;
    f.runtime().stop_container(&id, libc::SIGTERM, Duration::from_millis(50)).await.expect("stop");
    let status = f.wait_for_exit(&id).await;
    assert_eq!((status.exit_code, status.oom_killed), (Some(137), false));
    f.start("p", f.spec("last", "sleep 1000")).await;
    f.runtime().stop_sandbox("p").await.expect("stop");
    // runc keeps a directory for each container, runsc a state file.
    let state = std::fs::read_dir(f.root.join("sandboxes/p/handler")).expect("state").flatten();
    let left: Vec<_> =
        state.map(|entry| entry.path()).filter(|p| p.extension() != Some("lock".as_ref())).collect();
    assert!(left.is_empty(), "{left:?}");
    f.runtime().remove_sandbox("p").await.expect("remove");
    let traces = f.traces();
    assert!(
        traces.mounts.is_empty() && !traces.cgroups.iter().any(|dir| dir.ends_with("podp")),
        "{traces:?}"
    );
    output
}

#[tokio::test(flavor = "multi_thread")]
async fn gvisor_runs_a_pod_on_its_own_kernel() {
    let null_changed_at = || std::os::unix::fs::MetadataExt::ctime(&std::fs::metadata("/dev/null").unwrap());
    let before = null_changed_at();
    let log = check_pod("gvisor", gvisor(), "busybox dmesg").await;
    assert_eq!(null_changed_at(), before, "the machine's /dev/null was changed");
    assert!(log.contains("Starting gVisor"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn runc_runs_a_pod() {
    let status = check_pod("runc", runc(), "grep -E 'Seccomp:|CapEff' /proc/1/status").await;
    assert_eq!(status, "CapEff:\t00000000a80425fb\nSeccomp:\t2\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_of_handlers_share_processes_and_have_memory_limits() {
    let f = Fixture::with_busybox("handler-limits").await;
    let limit = |mib: u64| Resources { memory_limit: Some(mib << 20), ..Resources::default() };
    // With gVisor only the limit of the pod applies.
    for (pod, handler, resources) in [("a", runc(), limit(16)), ("b", gvisor(), Resources::default())] {
        let cgroup = CgroupSpec { resources: limit(192), ..CgroupSpec::default() };
        start_sandbox(&f, SandboxSpec { share_pid: true, cgroup, ..f.sandbox_spec(pod) }, handler).await;
        let first = f.start(pod, f.spec("first", "exec sleep 4321")).await;
        let debug =
            ContainerSpec { target_container: Some(first), privileged: true, ..f.spec("debug", "ps") };
        let (processes, _) = f.run(pod, debug).await;
        assert!(processes.contains("sleep 4321"), "{processes}");
        let greedy = f.spec("greedy", "exec dd if=/dev/zero of=/dev/null bs=400M");
        let id = f.start(pod, ContainerSpec { resources, oom_score_adj: 1000, ..greedy }).await;
        let status = f.wait_for_exit(&id).await;
        assert_eq!((status.exit_code, status.oom_killed), (Some(137), true), "{pod}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_handler_is_reported_and_never_replaced() {
    let f = Fixture::with_busybox("handler-failure").await;
    let broken =
        |kind| Handler { name: "broken".into(), program: "/bin/false".into(), args: Vec::new(), kind };
    let message = "runtime handler \"broken\": create failed: exit status: 1";
    start_sandbox(&f, f.sandbox_spec("p"), broken(HandlerKind::Runc)).await;
    let id = f.runtime().create_container("p", f.spec("c", "true")).await.expect("create");
    assert_eq!(f.runtime().start_container(&id).await.expect_err("broken").to_string(), message);
    let spec = SandboxSpec { handler: Some(broken(HandlerKind::Gvisor)), ..f.sandbox_spec("q") };
    let refused = f.runtime().create_sandbox(SandboxSpec { host_network: true, ..spec.clone() }).await;
    assert_eq!(
        refused.expect_err("refused").to_string(),
        "runtime handler \"broken\" does not support hostNetwork"
    );
    f.runtime().create_sandbox(spec).await.expect("sandbox");
    let id = f.runtime().create_container("q", f.spec("c", "true")).await.expect("create");
    let error = f.runtime().start_container(&id).await.expect_err("too early");
    assert_eq!(error.to_string(), "the sandbox of gVisor is not running");
    let error = f.runtime().start_handler("q").await.expect_err("broken").to_string();
    assert!(error.ends_with(message), "{error}");
    assert!(!f.runtime().sandbox("q").expect("sandbox").ready);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_handler_does_not_block_the_shim() {
    let mut f = Fixture::with_busybox("handler-slow").await;
    let [script, entered, go] = ["slow.sh", "entered", "go"].map(|name| f.root.join(name));
    let text = format!(
        "case \"$*\" in *' create '*) touch {}; until [ -e {} ]; do sleep 0.01; done; esac; exec {} \"$@\"",
        entered.display(),
        go.display(),
        runc().program.display()
    );
    std::fs::write(&script, text).expect("write");
    let shim = start_sandbox(
        &f,
        f.sandbox_spec("p"),
        Handler { program: "/bin/sh".into(), args: vec![script.display().to_string()], ..runc() },
    )
    .await
    .pid;
    let id = f.runtime().create_container("p", f.spec("c", "sleep 1000")).await.expect("create");
    tokio::select! {
        started = f.runtime().start_container(&id) => panic!("{started:?}"),
        () = wait_for(|| entered.exists()) => {}
    }
    // A restarted agent finds the shim alive, and removes the container that is still starting.
    f.drop_runtime().await;
    f.reopen().await;
    assert_eq!(f.runtime().sandbox("p").expect("sandbox").pid, shim);
    let descriptors = || std::fs::read_dir(format!("/proc/{shim}/fd")).expect("descriptors").count();
    let before = descriptors();
    let release = async {
        wait_for(|| descriptors() > before).await;
        // Answered after the removal, whose connection is older, was read.
        f.runtime().resize(&id, 1, 1).await.expect("resize");
        std::fs::write(&go, "").expect("write");
    };
    let (removed, ()) = tokio::join!(f.runtime().remove_container(&id), release);
    removed.expect("remove");
    wait_for(|| !f.traces().cgroups.iter().any(|dir| dir.ends_with(Path::new(&id)))).await;
}
