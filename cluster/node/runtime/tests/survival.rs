//! Unexpected deaths of agents, shims and containers. Needs root and Debian's busybox-static.

use std::time::Duration;

use crate::support::*;
use runtime::*;

#[tokio::test(flavor = "multi_thread")]
async fn containers_outlive_the_agent() {
    let mut f = Fixture::with_busybox("adopt").await;
    let sandbox = f.sandbox("p").await;
    let flag = f.root.join("flag");
    std::fs::create_dir(&flag).expect("mkdir");
    let mut spec = f.spec("c", "echo one; until test -e /v/go; do sleep 0.02; done; echo two; exit 9");
    spec.mounts = vec![Mount { host_path: flag.clone(), container_path: "/v".into(), ..Mount::default() }];
    let log = spec.log_path.clone();
    let waits = f.start("p", spec).await;
    let stays = f.start("p", f.spec("stays", "sleep 1000")).await;
    let busy = Runtime::open(config(&f.root, &f.cgroup)).await;
    assert!(matches!(busy.err(), Some(OpenError::Busy(_))));
    f.drop_runtime().await;
    std::fs::write(flag.join("go"), "").expect("write");
    wait_for(|| log_text(&log).contains("two")).await;
    f.reopen().await;
    let again = f.runtime().sandboxes();
    assert_eq!((again.len(), again[0].pid, again[0].ready), (1, sandbox.pid, true));
    let status = f.wait_for_exit(&waits).await;
    assert_eq!((status.exit_code, status.name.as_str()), (Some(9), "c"));
    assert_eq!(f.runtime().container(&stays).expect("known").state, ContainerState::Running);
    assert_eq!(f.exec(&stays, "echo alive").await.out, "alive\n");
    f.runtime().stop_sandbox("p").await.expect("stop");
    let status = f.runtime().container(&stays).expect("known");
    assert_eq!((status.state, status.exit_code), (ContainerState::Exited, Some(137)));
    f.drop_runtime().await;
    f.reopen().await;
    assert_eq!(f.runtime().container(&waits).expect("loaded from disk").exit_code, Some(9));
    assert!(!f.runtime().sandboxes()[0].ready);
    f.runtime().remove_sandbox("p").await.expect("remove");
    assert!(f.runtime().containers().is_empty());
    assert_eq!(std::fs::read_dir(f.root.join("containers")).expect("dir").count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_all_respects_grace_periods() {
    let mut f = Fixture::with_busybox("stop-all").await;
    let script = |end: &str| format!("trap '{end}' TERM; echo ready; while :; do sleep 0.02; done");
    for (sandbox, name, end) in
        [("p", "first", "echo bye; exit 0"), ("q", "second", "echo bye; exit 0"), ("q", "stubborn", "")]
    {
        if f.runtime().sandbox(sandbox).is_none() {
            f.sandbox(sandbox).await;
        }
        f.start(sandbox, f.spec(name, &script(end))).await;
        let log = f.root.join(format!("logs/{name}.log"));
        wait_for(|| log_text(&log).contains("ready")).await;
    }
    f.drop_runtime().await;
    let left = std::sync::Mutex::new(Vec::new());
    let how = |sandbox: &SandboxSpec, container: &ContainerStatus| {
        let seconds = if container.name == "stubborn" { 1 } else { 60 };
        assert_eq!(sandbox.id == "p", container.name == "first");
        StopRequest { signal: libc::SIGTERM, grace: Duration::from_secs(seconds) }
    };
    stop_all(&f.root, how, |count| left.lock().expect("lock").push(count)).await.expect("stop");
    assert_eq!(left.into_inner().expect("lock"), [3, 2, 1, 0]);
    for name in ["first", "second"] {
        assert!(log_text(&f.root.join(format!("logs/{name}.log"))).ends_with("bye\n"), "{name}");
    }
    f.reopen().await;
    assert!(f.runtime().containers().iter().all(|c| c.state == ContainerState::Exited));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shim_gives_containers_their_grace_period_after_sigterm() {
    let f = Fixture::with_busybox("shim-sigterm").await;
    let sandbox = f.sandbox("p").await;
    let mut ids = Vec::new();
    for (name, on_signal, grace_s) in [("polite", "sleep 0.5; exit 7", 600), ("stubborn", "", 1)] {
        let script = format!("trap '{on_signal}' USR1; echo ready; while :; do sleep 0.02; done");
        let stop = StopRequest { signal: libc::SIGUSR1, grace: Duration::from_secs(grace_s) };
        ids.push(f.start("p", ContainerSpec { stop, ..f.spec(name, &script) }).await);
        wait_for(|| log_text(&f.root.join(format!("logs/{name}.log"))).contains("ready")).await;
    }
    signal(sandbox.pid, libc::SIGTERM);
    assert_eq!(f.wait_for_exit(&ids[0]).await.exit_code, Some(7));
    assert_eq!(f.wait_for_exit(&ids[1]).await.exit_code, Some(137));
    wait_for(|| !f.runtime().sandboxes()[0].ready).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shim_that_stalls_while_the_agent_starts_keeps_its_containers() {
    let mut f = Fixture::with_busybox("shim-stall").await;
    let sandbox = f.sandbox("p").await;
    let stays = f.start("p", f.spec("stays", "sleep 1000")).await;
    let ends = f.start("p", f.spec("ends", "sleep 1000")).await;
    f.drop_runtime().await;
    signal(sandbox.pid, libc::SIGSTOP);
    f.reopen().await;
    assert!(f.runtime().sandboxes()[0].ready);
    kill(f.runtime().container(&ends).expect("known").pid);
    signal(sandbox.pid, libc::SIGCONT);
    assert_eq!(f.wait_for_exit(&ends).await.exit_code, Some(137));
    assert_eq!(f.exec(&stays, "echo alive").await.out, "alive\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_is_stopped_although_its_shim_is_frozen() {
    let f = Fixture::with_busybox("frozenshim").await;
    let sandbox = f.sandbox("p").await;
    let [ends, stays] =
        [f.start("p", f.spec("a", "sleep 1000")).await, f.start("p", f.spec("b", "sleep 1000")).await];
    let stat = format!("/proc/{}/stat", f.runtime().container(&ends).expect("known").pid);
    signal(sandbox.pid, libc::SIGSTOP);
    let (stopped, ()) =
        tokio::join!(f.runtime().stop_container(&ends, libc::SIGTERM, Duration::ZERO), async {
            wait_for(|| std::fs::read_to_string(&stat).expect("its parent is frozen").contains(") Z ")).await;
            signal(sandbox.pid, libc::SIGCONT);
        });
    stopped.expect("stopped");
    assert_eq!(f.exec(&stays, "echo alive").await.out, "alive\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_are_killed_with_their_shim() {
    let f = Fixture::with_busybox("shimdeath").await;
    let sandbox = f.sandbox("p").await;
    let mut events = f.runtime().events();
    let id = f.start("p", f.spec("c", "sleep 1000 & sleep 1000")).await;
    let pid = f.runtime().container(&id).expect("known").pid;
    kill(sandbox.pid);
    let mut kinds = Vec::new();
    while kinds.last() != Some(&EventKind::SandboxLost) {
        let event = tokio::time::timeout(Duration::from_secs(60), events.recv()).await.expect("in time");
        kinds.push(event.expect("event").kind);
    }
    assert_eq!(kinds, [EventKind::Started, EventKind::Exited, EventKind::SandboxLost]);
    let status = f.runtime().container(&id).expect("known");
    assert_eq!((status.state, status.exit_code), (ContainerState::Exited, Some(137)));
    wait_for(|| !std::path::Path::new(&format!("/proc/{pid}")).exists()).await;
    let mut spec = f.sandbox_spec("p");
    spec.attempt = 1;
    let again = f.runtime().create_sandbox(spec).await.expect("a new attempt");
    assert!(again.ready && again.pid != sandbox.pid);
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_removes_everything_without_an_agent() {
    let mut f = Fixture::with_busybox("purge").await;
    let sandbox = f.sandbox("p").await;
    let id = f.start("p", f.spec("c", "sleep 1000 & sleep 1000")).await;
    let pid = f.runtime().container(&id).expect("known").pid;
    f.drop_runtime().await;
    Runtime::purge(&f.root, &f.cgroup).expect("purge");
    for pid in [pid, sandbox.pid] {
        wait_for(|| !std::path::Path::new(&format!("/proc/{pid}/exe")).exists()).await;
    }
    for hierarchy in ["", "cpu", "memory", "pids", "unified", "cpuacct"] {
        assert!(!std::path::Path::new("/sys/fs/cgroup").join(hierarchy).join(&f.cgroup).exists());
    }
    assert!(!f.root.join("sandboxes").exists() && f.root.join("images").exists());
    Runtime::purge(&f.root, &f.cgroup).expect("idempotent");
    f.reopen().await;
    assert!(f.runtime().containers().is_empty() && f.runtime().image(BUSYBOX).is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_sandboxes_are_rejected_without_leftovers() {
    let f = Fixture::new("badbox").await;
    let mut spec = f.sandbox_spec("p");
    spec.sysctls = [("net.no.such".to_owned(), "1".to_owned())].into();
    let error = f.runtime().create_sandbox(spec).await.expect_err("no such sysctl").to_string();
    assert!(error.contains("sysctl net.no.such=1: no such file or directory"), "{error}");
    assert_eq!(std::fs::read_dir(f.root.join("sandboxes")).expect("dir").count(), 0);
    assert!(f.runtime().create_sandbox(f.sandbox_spec("../x")).await.is_err());
    let long = "x".repeat(120);
    let mut spec = f.sandbox_spec(&long);
    spec.hostname = "h".into();
    let first = f.runtime().create_sandbox(spec.clone()).await.expect("a long id");
    let again = f.runtime().create_sandbox(spec).await.expect("again");
    assert_eq!(first, again, "creating the same sandbox again returns it");
}

/// Returns the resources of a runtime that had a sandbox before, and has none now.
async fn idle_traces(f: &Fixture) -> traces::Traces {
    f.sandbox("first").await;
    f.runtime().remove_sandbox("first").await.expect("remove");
    f.traces()
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_processes_leave_no_resources_behind() {
    let f = Fixture::with_busybox("kills").await;
    let empty = idle_traces(&f).await;
    f.sandbox("p").await;
    let before = f.traces();
    let stays = f.start("p", f.spec("stays", "sleep 1000")).await;
    let alone = f.traces();
    // The first process of a container, which has left others in the background.
    let id = f.start("p", f.spec("c", "(sleep 1000 &) ; sleep 1000 & sleep 1000")).await;
    wait_for(|| f.traces().processes.len() >= alone.processes.len() + 3).await;
    kill(f.runtime().container(&id).expect("known").pid);
    let ended = f.wait_for_exit(&id).await;
    assert_eq!((ended.exit_code, ended.signal), (Some(137), Some(libc::SIGKILL)));
    assert_eq!(f.traces(), alone, "the other container is still running");
    // The shim and all its resources.
    let mut events = f.runtime().events();
    kill(f.runtime().sandboxes()[0].pid);
    let lost = async { while events.recv().await.expect("event").kind != EventKind::SandboxLost {} };
    tokio::time::timeout(Duration::from_secs(60), lost).await.expect("in time");
    assert_eq!(f.runtime().container(&stays).expect("known").state, ContainerState::Exited);
    // A dying process closes its files first, which reveals its end, and then releases its other resources.
    wait_for(|| f.traces().counts() == empty.counts()).await;
    f.runtime().create_sandbox(SandboxSpec { attempt: 1, ..f.sandbox_spec("p") }).await.expect("again");
    assert_eq!(f.traces().counts(), before.counts());
    f.runtime().remove_sandbox("p").await.expect("remove");
    wait_for(|| f.traces().counts() == empty.counts()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sandboxes_can_be_recreated_after_a_power_failure() {
    let mut f = Fixture::with_busybox("power").await;
    let empty = idle_traces(&f).await;
    let private = SandboxSpec { private_users: true, ..f.sandbox_spec("q") };
    f.runtime().create_sandbox(private.clone()).await.expect("sandbox");
    f.sandbox("p").await;
    let id = f.start("p", f.spec("c", "echo kept > /tmp/file; sleep 1000")).await;
    let running = f.traces();
    f.drop_runtime().await;
    traces::Traces::power_failure(&f.root, &f.cgroup);
    std::fs::write(f.root.join("images/boot"), "another\n").expect("write");
    f.reopen().await;
    let status = f.runtime().container(&id).expect("loaded from disk");
    assert_eq!((status.state, status.exit_code), (ContainerState::Exited, Some(137)));
    assert!(f.runtime().sandboxes().iter().all(|sandbox| !sandbox.ready));
    assert!(f.traces().processes.len() <= empty.processes.len(), "only the template process is left");
    f.runtime().create_sandbox(SandboxSpec { attempt: 1, ..private }).await.expect("again");
    f.runtime().create_sandbox(SandboxSpec { attempt: 1, ..f.sandbox_spec("p") }).await.expect("again");
    f.start("p", f.spec("c", "sleep 1000")).await;
    assert_eq!(f.traces().counts(), running.counts());
    for id in ["p", "q"] {
        f.runtime().remove_sandbox(id).await.expect("remove");
    }
    wait_for(|| f.traces().counts() == empty.counts()).await;
}
