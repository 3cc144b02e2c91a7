//! Guards of fenced pods: they keep a deadline without the agent and without the shim.

use std::time::Duration;

use base::clock::raw_time;
use fencing::{Deadline, Fence};
use runtime::{DirectSandbox, GuardOrder, RuntimeError, SandboxSpec, ShimRelease};

use super::processes_named;
use crate::support::*;

const IDLE: &str = "exec sleep 1000";
/// The change of the user clears the signal that a process gets at the death of its shim.
const IDLE_AS_OTHER_USER: &str = "exec busybox su web -c 'exec sleep 1000'";
/// Seconds until a deadline that a test waits for, and until one that no test reaches.
const SOON: u64 = 2;
const NEVER: u64 = 3600;

/// Returns an order whose times count from now, in seconds.
fn order(stop_after: u64, kill_after: u64) -> GuardOrder {
    let now = raw_time();
    let [stop_at, kill_at] = [stop_after, kill_after].map(|seconds| now + Duration::from_secs(seconds));
    let fence = Fence { deadline: Some(Deadline { stop_at, kill_at }), ..Fence::default() };
    GuardOrder { fence, is_stopping: false }
}

/// Orders that the pod is killed after `seconds`, without a graceful termination.
async fn kill_after(f: &Fixture, sandbox: &str, seconds: u64) -> Fence {
    let order = order(seconds, seconds);
    f.runtime().set_guard_order(sandbox, order.clone()).await.expect("a guard");
    order.fence
}

fn has_passed(fence: &Fence) -> bool {
    fence.deadline.expect("a deadline").has_passed(raw_time())
}

/// The processes of a pod with one container.
struct Pod {
    shim: u32,
    container: u32,
}

/// Starts a pod with a guard and a distant deadline.
async fn start_guarded(f: &Fixture, sandbox: &str, script: &str) -> Pod {
    let shim = f.sandbox(sandbox).await.pid;
    let id = f.start(sandbox, f.spec(sandbox, script)).await;
    kill_after(f, sandbox, NEVER).await;
    Pod { shim, container: f.runtime().container(&id).expect("known").pid }
}

async fn start_as_other_user(f: &Fixture, sandbox: &str) -> Pod {
    let pod = start_guarded(f, sandbox, IDLE_AS_OTHER_USER).await;
    wait_for(|| status(pod.container).contains("Uid:\t33")).await;
    pod
}

/// Returns an empty text if the process is gone.
fn status(pid: u32) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default()
}

fn runs(pid: u32) -> bool {
    let status = status(pid);
    !status.is_empty() && !status.contains("State:\tZ")
}

fn guards(f: &Fixture) -> Vec<u32> {
    processes_named(&f.root, "trireme-guard")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_is_killed_at_its_deadline_without_its_agent_and_its_shim() {
    let mut f = Fixture::with_busybox("guard-kills").await;
    let frozen = start_guarded(&f, "frozen", IDLE).await;
    signal(frozen.shim, libc::SIGSTOP);
    let due = [frozen, start_guarded(&f, "plain", IDLE).await, start_as_other_user(&f, "user").await];
    let other = start_guarded(&f, "other", IDLE).await;
    let earliest = kill_after(&f, "frozen", SOON).await;
    kill_after(&f, "plain", SOON).await;
    kill_after(&f, "user", SOON).await;
    f.drop_runtime().await;
    wait_for(|| due.iter().any(|pod| !runs(pod.container))).await;
    assert!(has_passed(&earliest), "a pod was killed before its deadline");
    wait_for(|| due.iter().all(|pod| !runs(pod.container) && !runs(pod.shim))).await;
    assert!(runs(other.container));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_sends_sigterm_first_unless_the_agent_stops_the_pod() {
    let f = Fixture::with_busybox("guard-sigterm").await;
    let script = "trap 'echo bye; exit' TERM; echo ready; sleep 1000 & wait";
    let by_agent = GuardOrder { is_stopping: true, ..order(0, NEVER) };
    let log = |name: &str| log_text(&f.root.join(format!("logs/{name}.log")));
    let left = start_guarded(&f, "left", script).await;
    let stopped = start_guarded(&f, "stopped", script).await;
    wait_for(|| log("left") == "ready\n" && log("stopped") == "ready\n").await;
    f.runtime().set_guard_order("left", by_agent).await.expect("a guard");
    f.runtime().set_guard_order("stopped", order(0, NEVER)).await.expect("a guard");
    wait_for(|| !runs(stopped.shim)).await;
    assert_eq!(log("stopped"), "ready\nbye\n");
    assert!(runs(left.container));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deadline_can_be_renewed_and_withdrawn() {
    let f = Fixture::with_busybox("guard-renewal").await;
    let withdrawn = start_guarded(&f, "withdrawn", IDLE).await;
    let renewed = start_guarded(&f, "renewed", IDLE).await;
    kill_after(&f, "withdrawn", SOON).await;
    f.runtime().set_guard_order("withdrawn", GuardOrder::default()).await.expect("a guard");
    kill_after(&f, "renewed", SOON).await;
    let later = kill_after(&f, "renewed", SOON + 1).await;
    wait_for(|| !runs(renewed.container)).await;
    assert!(has_passed(&later), "the pod was killed at its first deadline");
    assert!(runs(withdrawn.container));
    assert_eq!(f.runtime().guarded_fence("withdrawn").await.expect("a reply"), None);
}

/// After a suspension of the machine, the guard finds its expired timer and a renewal at once.
#[tokio::test(flavor = "multi_thread")]
async fn a_passed_deadline_is_final() {
    let f = Fixture::with_busybox("guard-final").await;
    let pod = start_guarded(&f, "p", IDLE).await;
    let guard = guards(&f)[0];
    let fence = kill_after(&f, "p", SOON).await;
    signal(guard, libc::SIGSTOP);
    wait_for(|| has_passed(&fence)).await;
    let renewal = f.runtime().set_guard_order("p", order(NEVER, NEVER));
    // The guard may exit without a reply.
    let (_reply, ()) = tokio::join!(renewal, async { signal(guard, libc::SIGCONT) });
    wait_for(|| !runs(pod.container)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_agent_recovers_the_fence_and_uses_the_same_guard() {
    let mut f = Fixture::with_busybox("guard-recovery").await;
    let pod = start_guarded(&f, "p", IDLE).await;
    f.sandbox("unfenced").await;
    let fence = kill_after(&f, "p", NEVER).await;
    let guard = guards(&f)[0];
    f.drop_runtime().await;
    f.reopen().await;
    assert_eq!(f.runtime().guarded_fence("p").await.expect("a reply"), Some(fence));
    assert_eq!(f.runtime().guarded_fence("unfenced").await.expect("no guard"), None);
    kill_after(&f, "p", NEVER).await;
    assert_eq!(guards(&f), [guard]);
    kill_after(&f, "p", 0).await;
    wait_for(|| !runs(pod.container)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_new_sandbox_gets_a_guard_and_starts_nothing_after_the_deadline() {
    let f = Fixture::with_busybox("guard-sandboxes").await;
    let create = |attempt| f.runtime().create_sandbox(SandboxSpec { attempt, ..f.sandbox_spec("p") });
    let fence = kill_after(&f, "p", NEVER).await;
    for attempt in 0..2 {
        let shim = create(attempt).await.expect("a sandbox").pid;
        f.start("p", f.spec(&format!("c{attempt}"), IDLE)).await;
        assert_eq!(f.runtime().guarded_fence("p").await.expect("a reply").as_ref(), Some(&fence));
        kill(shim);
        wait_for(|| !f.runtime().sandboxes()[0].ready && guards(&f).is_empty()).await;
    }
    kill_after(&f, "p", 0).await;
    create(2).await.expect("a sandbox");
    let id = f.runtime().create_container("p", f.spec("late", IDLE)).await.expect("a container");
    let error = f.runtime().start_container(&id).await.expect_err("the deadline has passed");
    assert!(matches!(&error, RuntimeError::WrongState { state, .. } if state == "fenced"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_guard_is_replaced_with_the_next_order() {
    let f = Fixture::with_busybox("guard-killed").await;
    let pod = start_guarded(&f, "p", IDLE).await;
    let first = guards(&f)[0];
    kill(first);
    wait_for(|| !runs(first)).await;
    kill_after(&f, "p", NEVER).await;
    assert_eq!(guards(&f).len(), 1);
    assert!(runs(pod.container));
    kill_after(&f, "p", 0).await;
    wait_for(|| !runs(pod.container)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_exits_with_its_shim_and_leaves_no_process_of_the_pod() {
    let mut f = Fixture::with_busybox("guard-exits").await;
    start_guarded(&f, "removed", IDLE).await;
    let orphaned = start_as_other_user(&f, "orphaned").await;
    assert_eq!(guards(&f).len(), 2);
    f.runtime().remove_sandbox("removed").await.expect("remove");
    wait_for(|| guards(&f).len() == 1).await;
    f.drop_runtime().await;
    kill(orphaned.shim);
    wait_for(|| guards(&f).is_empty() && !runs(orphaned.container)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shim_and_guard_report_their_release() {
    let f = Fixture::with_busybox("guard-release").await;
    start_guarded(&f, "p", IDLE).await;
    let sandboxes = DirectSandbox::list(&f.root).await.expect("a list");
    assert_eq!(sandboxes[0].release().await, ShimRelease::Reported(base::Version::current()));
}
