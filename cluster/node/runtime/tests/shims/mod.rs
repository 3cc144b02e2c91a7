//! Template process from which shims are forked: its death and end, the memory use of shims, and leaked processes.
//! `guards.rs` tests the guards, which are forked from it, too. Needs root and Debian's busybox-static.

mod guards;
mod handlers;
mod pauses;

use std::path::Path;
use std::task::Poll;

use crate::support::*;

/// Returns the processes of this root by name: `trireme-shims` is the template, `trireme-shim` are its forks.
fn processes_named(root: &Path, name: &str) -> Vec<u32> {
    let root = root.to_string_lossy().into_owned();
    let is_meant = |pid: &u32| {
        let read = |file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
        read("comm").trim() == name && read("cmdline").contains(&root)
    };
    let pids = std::fs::read_dir("/proc").expect("proc").flatten();
    pids.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(is_meant).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_template_is_replaced() {
    let f = Fixture::with_busybox("template").await;
    let first = f.sandbox("first").await;
    let id = f.start("first", f.spec("c", "sleep 1000")).await;
    let templates = processes_named(&f.root, "trireme-shims");
    assert_eq!(templates.len(), 1);
    kill(templates[0]);
    // Many concurrent requests, all of which need the next template.
    let mut creations = tokio::task::JoinSet::new();
    for n in 0..8 {
        let runtime = f.runtime().clone();
        let spec = f.sandbox_spec(&format!("p{n}"));
        creations.spawn(async move { runtime.create_sandbox(spec).await });
    }
    for created in creations.join_all().await {
        assert!(created.expect("sandbox").ready);
    }
    let again = processes_named(&f.root, "trireme-shims");
    assert!(again.len() == 1 && again != templates, "{again:?}");
    assert_eq!(processes_named(&f.root, "trireme-shim").len(), 9);
    assert_eq!(f.runtime().sandbox("first"), Some(first));
    assert_eq!(f.exec(&id, "echo alive").await.out, "alive\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_template_exits_with_its_agent_but_shims_do_not() {
    let mut f = Fixture::with_busybox("leave").await;
    let sandbox = f.sandbox("p").await;
    assert_eq!(processes_named(&f.root, "trireme-shims").len(), 1);
    f.drop_runtime().await;
    wait_for(|| processes_named(&f.root, "trireme-shims").is_empty()).await;
    assert_eq!(processes_named(&f.root, "trireme-shim"), [sandbox.pid]);
    f.reopen().await;
    assert_eq!(f.runtime().sandbox("p").expect("adopted").pid, sandbox.pid);
    // The shim is not a child of this template, but must be reaped, too.
    f.runtime().remove_sandbox("p").await.expect("remove");
    wait_for(|| !Path::new(&format!("/proc/{}", sandbox.pid)).exists()).await;
}

/// The agent dies while a sandbox is created, and has not recorded the shim yet.
#[tokio::test(flavor = "multi_thread")]
async fn a_shim_exits_if_its_request_was_cancelled() {
    let f = Fixture::new("unasked").await;
    let mut given_up = 0;
    for n in 0.. {
        let id = format!("p{n}");
        let mut creation = std::pin::pin!(f.runtime().create_sandbox(f.sandbox_spec(&id)));
        // The request is started and immediately cancelled.
        match futures::poll!(creation.as_mut()) {
            Poll::Pending => given_up += 1,
            // On a busy machine the request can complete before this thread continues.
            Poll::Ready(made) => {
                made.expect("a sandbox");
                f.runtime().remove_sandbox(&id).await.expect("remove");
            }
        }
        if given_up == 10 {
            break;
        }
    }
    f.sandbox("last").await;
    wait_for(|| processes_named(&f.root, "trireme-shim").len() == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_directories_are_deleted_in_the_background() {
    let mut f = Fixture::with_busybox("waste").await;
    f.sandbox("p").await;
    let count = |name: &str| std::fs::read_dir(f.root.join(name)).expect(name).count();
    for _ in 0..5 {
        f.run("p", f.spec("c", "true")).await;
        assert_eq!(count("containers"), 0);
    }
    f.runtime().remove_sandbox("p").await.expect("remove");
    assert_eq!(count("sandboxes"), 0);
    wait_for(|| count("removed") == 0).await;
    // Also removes what an agent left that died during the creation.
    f.drop_runtime().await;
    let left = f.root.join("removed/left");
    std::fs::create_dir_all(left.join("u")).expect("mkdir");
    f.reopen().await;
    wait_for(|| !left.exists()).await;
}

/// Returns the memory of a process in bytes, for the given fields of the kernel.
fn memory(pid: u32, kinds: &[&str]) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).expect("smaps_rollup");
    let of = |kind: &&str| -> u64 {
        let line = text.lines().find_map(|line| line.strip_prefix(*kind)?.strip_prefix(':'));
        line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).expect("a number")
    };
    kinds.iter().map(of).sum::<u64>() * 1024
}

#[tokio::test(flavor = "multi_thread")]
async fn shims_use_little_memory() {
    let f = Fixture::with_busybox("weight").await;
    let mut pids = Vec::new();
    for n in 0..10 {
        let id = format!("p{n}");
        pids.push(f.sandbox(&id).await.pid);
        f.start(&id, f.spec(&id, "echo hello; sleep 1000")).await;
    }
    for pid in pids {
        let own = memory(pid, &["Private_Dirty", "Private_Clean"]);
        assert!(own < 1_000_000, "{own} bytes of private memory");
        println!("own {own}, proportional {}, resident {}", memory(pid, &["Pss"]), memory(pid, &["Rss"]));
    }
}
