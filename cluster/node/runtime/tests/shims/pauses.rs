//! Pauses of pods: their extent, and all ways in which they end.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use runtime::Pause;

use super::processes_named;
use crate::support::*;

const NEVER: Duration = Duration::from_secs(3600);

fn is_paused(pid: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default().contains("State:\tt")
}

async fn pause(f: &Fixture, limit: Duration) -> Pause {
    wait_for(|| processes_named(&f.root, "trireme-pause").is_empty()).await;
    f.runtime().pause(vec!["p".into(), "later".into()], limit).await.expect("paused")
}

/// Starts a container that forks all the time. Returns its id and PID.
async fn start(f: &Fixture) -> (String, u32) {
    f.sandbox("p").await;
    let id = f.start("p", f.spec("c", "while true; do sleep 0.01; done")).await;
    let pid = f.runtime().container(&id).expect("known").pid;
    (id, pid)
}

#[tokio::test(flavor = "multi_thread")]
async fn starts_and_probes_wait_for_a_pause() {
    let f = Fixture::with_busybox("pausewait").await;
    let (id, pid) = start(&f).await;
    let is_first = &AtomicBool::new(true);
    let mut probe = Box::pin(f.runtime().between_pauses(&id, move || async move {
        tokio::task::yield_now().await;
        if is_first.swap(false, Ordering::Relaxed) { Err(()) } else { Ok(()) }
    }));
    assert!(futures::poll!(probe.as_mut()).is_pending());
    let held = pause(&f, NEVER).await;
    assert!(is_paused(pid));
    f.sandbox("later").await;
    let new = f.runtime().create_container("later", f.spec("new", "sleep 1000")).await.expect("created");
    let mut started = Box::pin(f.runtime().start_container(&new));
    assert!(tokio::time::timeout(Duration::from_millis(100), &mut started).await.is_err());
    assert!(held.end().await.expect("held throughout") >= Duration::from_millis(100));
    started.await.expect("started");
    assert_eq!(probe.await, Ok(()));
    wait_for(|| !is_paused(pid)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_or_a_kill_ends_a_pause() {
    let f = Fixture::with_busybox("pausestop").await;
    let (id, pid) = start(&f).await;
    let other = f.start("p", f.spec("other", "sleep 1000")).await;
    let held = pause(&f, NEVER).await;
    f.runtime().stop_container(&other, libc::SIGTERM, Duration::ZERO).await.expect("stopped");
    assert!(held.end().await.is_err());
    let held = pause(&f, NEVER).await;
    kill(pid);
    assert_eq!(f.wait_for_exit(&id).await.exit_code, Some(137));
    assert!(held.end().await.is_err());
}

/// The test has a single thread, so the agent's side hangs while it blocks.
#[tokio::test]
async fn a_pause_ends_although_the_agent_hangs() {
    let f = Fixture::with_busybox("pausehang").await;
    let (_, pid) = start(&f).await;
    let held = pause(&f, Duration::from_millis(3900)).await;
    test_support::wait::until("the container continues", || !is_paused(pid));
    assert!(held.end().await.is_err());
}
