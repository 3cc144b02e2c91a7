//! Node pressure: disk, process IDs, and pods that can be evicted.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use agent::{Eviction, EvictionOptions};
use observe::logs::retention::Retention;
use serde_json::{Value, json};

use crate::support::{Node, eventually, is_true, phase, shell};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const NODE: &str = "/api/v1/nodes/n1";

/// Evicts pods below `threshold`. Pressure conditions last for a second after the pressure.
fn below(threshold: &str) -> Eviction {
    let options = EvictionOptions { hard: vec![threshold.to_owned()], ..EvictionOptions::default() };
    let eviction = options.read().expect("a threshold");
    Eviction { check_interval: CHECK_INTERVAL, transition: Duration::from_secs(1), ..eviction }
}

/// Returns count and message of the event EvictionThresholdMet.
fn threshold_events(node: &Node) -> (u64, String) {
    let events = node.api.list("/api/v1/namespaces/default/events");
    let found = events.iter().find(|e| e["reason"] == "EvictionThresholdMet");
    let text = found.and_then(|e| e["message"].as_str()).unwrap_or_default().to_owned();
    (found.and_then(|e| e["count"].as_u64()).unwrap_or(0), text)
}

async fn recovers(node: &Node, condition: &str) {
    node.api.wait(NODE, |n| n.is_some_and(|n| !is_true(n, condition) && is_true(n, "Ready"))).await;
}

fn restarts(pod: &Value) -> (&str, &Value) {
    (phase(Some(pod)), &pod["status"]["containerStatuses"][0]["restartCount"])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_evicts_only_the_pod_that_filled_it() {
    let node =
        Node::start_tuned("disk", Some(160), |cfg| cfg.eviction = below("nodefs.available<64Mi")).await;
    let small = node.bind("small", json!({"containers": [shell("a", "sleep 1000")]}));
    node.ready(&small).await;
    // The terminated container keeps its written data. Unless that is deleted, too, the other pod would be evicted
    // next.
    let large = shell("a", "busybox head -c 110000000 /dev/zero > /file; sleep 1000");
    let large = node.bind("large", json!({"containers": [large]}));
    node.api.wait(NODE, |n| n.is_some_and(|n| is_true(n, "DiskPressure"))).await;
    let pod = node.api.wait(&large, |p| phase(p) == "Failed").await.unwrap();
    let message = pod["status"]["message"].as_str().unwrap();
    let low = "The node was low on resource: ephemeral-storage. Threshold quantity: 64Mi, available: ";
    let blamed = ", request is 0, has larger consumption of ephemeral-storage. ";
    assert!(message.starts_with(low) && message.ends_with(blamed), "{message}");
    assert!(message.contains("Container a was using ") && pod["status"]["reason"] == "Evicted", "{pod}");
    let conditions = pod["status"]["conditions"].as_array().unwrap();
    let target = conditions.iter().find(|c| c["type"] == "DisruptionTarget").expect("it was disrupted");
    assert_eq!((&target["reason"], &target["message"]), (&json!("TerminationByKubelet"), &json!(message)));
    recovers(&node, "DiskPressure").await;
    assert_eq!(threshold_events(&node).1, "Attempting to reclaim ephemeral-storage");
    assert_eq!(restarts(&node.api.get(&small).unwrap()), ("Running", &json!(0)));
    // The status still shows how the evicted pod's container terminated.
    assert!(
        node.api.get(&large).unwrap()["status"]["containerStatuses"][0]["state"]["terminated"].is_object()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn unused_images_are_removed_before_any_pod_is_evicted() {
    let node =
        Node::start_tuned("images", Some(320), |cfg| cfg.eviction = below("imagefs.available<120Mi")).await;
    let small = node.bind("small", json!({"containers": [shell("a", "sleep 1000")]}));
    node.ready(&small).await;
    let large = crate::images::add_unpinned(&node, 60_000_000).await;
    // Above the threshold with the image, below it without.
    let mib = 1 << 20;
    let free = || rustix::fs::statvfs(&node.dir).map(|disk| disk.f_bavail * disk.f_frsize).unwrap();
    std::fs::write(node.dir.join("ballast"), vec![1; (free() - 90 * mib) as usize]).unwrap();
    let runtime = node.runtime.clone().unwrap();
    eventually("the image is gone", || runtime.image(&large).is_none()).await;
    recovers(&node, "DiskPressure").await;
    assert!(runtime.image("busybox").is_some(), "an image that is used stays");
    assert!(runtime.image("replaced").is_some(), "an imported image stays");
    assert_eq!(restarts(&node.api.get(&small).unwrap()), ("Running", &json!(0)));
}

/// Starts a node that retains logs. Also returns the directory for those of a deleted pod's container.
async fn with_retention(name: &str) -> (Node, PathBuf) {
    let node = Node::start_tuned(name, Some(160), |cfg| {
        (cfg.eviction, cfg.log_retention) = (below("nodefs.available<64Mi"), Retention::DEFAULT);
    })
    .await;
    let dir = node.dir.join("logs/.retained/default_gone_1/a");
    (node, dir)
}

/// Moves a new file into `dir`, unless the last one is still there.
fn retain(node: &Node, dir: &Path, bytes: usize) -> bool {
    let new = node.dir.join("new.log");
    let log = dir.join("0.log");
    let write = || std::fs::write(&new, vec![1; bytes]).and_then(|()| std::fs::create_dir_all(dir));
    !log.exists() && write().and_then(|()| std::fs::rename(&new, &log)).is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn retained_logs_are_removed_before_any_pod_is_evicted() {
    let (node, dir) = with_retention("retained").await;
    let small = node.bind("small", json!({"containers": [shell("a", "sleep 1000")]}));
    node.ready(&small).await;
    // Below the threshold with the log, above it without.
    eventually("a log is retained", || retain(&node, &dir, 30 << 20)).await;
    let free = rustix::fs::statvfs(&node.dir).map(|disk| disk.f_bavail * disk.f_frsize).unwrap();
    std::fs::write(node.dir.join("ballast"), vec![1; free as usize - (56 << 20)]).unwrap();
    eventually("the log is gone", || !dir.join("0.log").exists()).await;
    eventually("the pressure is reported", || threshold_events(&node).0 > 0).await;
    recovers(&node, "DiskPressure").await;
    assert_eq!(restarts(&node.api.get(&small).unwrap()), ("Running", &json!(0)));
}

/// On a node whose containers restart all the time, each check finds another retained log.
#[tokio::test(flavor = "multi_thread")]
async fn retained_logs_delay_no_eviction() {
    let (node, dir) = with_retention("restarts").await;
    let large = shell("a", "busybox head -c 110000000 /dev/zero > /file; sleep 1000");
    let large = node.bind("large", json!({"containers": [large]}));
    let checks = Cell::new(0);
    eventually("the pod is evicted", || {
        checks.update(|count| count + u32::from(retain(&node, &dir, 1)));
        assert!(checks.get() <= 10, "the removal of logs delays the eviction");
        phase(node.api.get(&large).as_ref()) == "Failed"
    })
    .await;
    let status = &node.api.get(&large).unwrap()["status"];
    assert!(status["message"].as_str().unwrap().starts_with("The node was low on resource"), "{status}");
}

/// Available process IDs as the agent counts them: the kernel's limit minus existing processes.
fn free_processes() -> u64 {
    let read = |path: &str| std::fs::read_to_string(path).unwrap();
    let most = ["pid_max", "threads-max"].map(|name| read(&format!("/proc/sys/kernel/{name}")));
    let most = most.iter().map(|text| text.trim().parse::<u64>().unwrap()).min().unwrap();
    let load = read("/proc/loadavg");
    most - load.split(' ').nth(3).unwrap().split_once('/').unwrap().1.parse::<u64>().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_with_too_many_processes_is_evicted() {
    // Process IDs are shared by the whole machine: concurrent runs of this test would affect each other.
    let _turn = test_support::lock_cache("processes");
    // Margin for several hundred processes that others start and end meanwhile.
    let threshold = format!("pid.available<{}", free_processes() - 1000);
    let node = Node::start_tuned("pids", None, move |cfg| cfg.eviction = below(&threshold)).await;
    let small = node.bind("small", json!({"containers": [shell("a", "sleep 1000")]}));
    node.ready(&small).await;
    let forks = "i=0; while [ $i -lt 1800 ]; do sleep 1000 & i=$((i+1)); done; wait";
    let large = node.bind("large", json!({"containers": [shell("a", forks)]}));
    let pod = node.api.wait(&large, |p| phase(p) == "Failed").await.unwrap();
    let message = pod["status"]["message"].as_str().unwrap();
    assert!(message.starts_with("The node was low on resource: pids. Threshold quantity: "), "{message}");
    recovers(&node, "PIDPressure").await;
    assert_eq!(restarts(&node.api.get(&small).unwrap()), ("Running", &json!(0)));
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_are_less_frequent_when_no_pod_can_be_evicted() {
    let node = Node::start_tuned("vital", None, |cfg| cfg.eviction = below("memory.available<99.9%")).await;
    let vital = json!({"priority": 2_000_000_000, "containers": [shell("a", "sleep 1000")]});
    let vital = node.bind("vital", vital);
    node.ready(&vital).await;
    node.api.wait(NODE, |n| n.is_some_and(|n| is_true(n, "MemoryPressure"))).await;
    eventually("it looked", || threshold_events(&node).0 > 0).await;
    let begun = Instant::now();
    let before = threshold_events(&node).0;
    eventually("it looked again and again", || threshold_events(&node).0 >= before + 6).await;
    // Observations made while the first event was written do not count: five intervals remain.
    assert!(begun.elapsed() >= CHECK_INTERVAL * 4, "six looks in {:?}", begun.elapsed());
    assert_eq!(restarts(&node.api.get(&vital).unwrap()), ("Running", &json!(0)));
    let refused = node.bind("other", json!({"containers": [shell("a", "sleep 1000")]}));
    let pod = node.api.wait(&refused, |p| phase(p) == "Failed").await.unwrap();
    let message = "Pod was rejected: The node had condition: [MemoryPressure]. ";
    assert_eq!((&pod["status"]["reason"], &pod["status"]["message"]), (&json!("Evicted"), &json!(message)));
}
